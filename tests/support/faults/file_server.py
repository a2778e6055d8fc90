"""bindfs as a stand-in for the mount of a file server."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.testing import until


@contextlib.contextmanager
def mounted(share: Path, place: Path, *options: str) -> Iterator[Path]:
    """Mount a directory at a new place, with options of bindfs. Skip the test if that is impossible."""
    if not shutil.which("bindfs"):
        pytest.skip("bindfs is not installed")
    place.mkdir()
    command = ["bindfs", "-f", "--no-allow-other", "--multithreaded", "--enable-lock-forwarding", *options]
    with subprocess.Popen([*command, share, place], stderr=subprocess.PIPE, text=True) as server:
        try:
            until(lambda: place.is_mount() or server.poll() is not None, f"{place} is mounted", pause=0.01)
            if not place.is_mount():
                pytest.skip(f"not permitted here: FUSE: {server.communicate()[1]}")
            yield place
        finally:
            # It unmounts before it exits.
            server.terminate()
