"""An embedded member takes a long data directory on macOS, which has no /proc."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.packaging.platforms.site import emulating

WORKER = """
import os, subprocess, sys
from pathlib import Path
from raftkv.embed import EmbeddedMember
from raftkv.testing import until

with EmbeddedMember("a", sys.argv[1], grace=0, attach_only=not sys.argv[2:], client_options={"timeout": 60}) as client:
    socket = Path(client.endpoints[0].removeprefix("unix:"))
    links = socket.parents[1]
    assert links.name == ".raftkv-links", links
    # Repeat it, because the first connection to the supervisor also restores the link.
    for number in range(2):
        links.rename(links.with_name(f"cleaned-{os.getpid()}-{number}"))
        until(socket.exists, "the link is back")
    print(client.update("workers", lambda seen: seen + b"x", default=b"").decode(), flush=True)
    if sys.argv[2:]:
        subprocess.run([sys.executable, __file__, sys.argv[2]], env=os.environ | {"TMPDIR": sys.argv[2]}, check=True)
"""


def test_workers_share_a_long_path_although_their_links_are_deleted(tmp_path: Path) -> None:
    (tmp_path / "worker.py").write_text(WORKER)
    with tempfile.TemporaryDirectory(dir="/tmp") as root:
        data = Path(root, "long" * 50, "long" * 50)
        # Another spelling gives the second worker a link that the supervisor does not restore.
        alias = Path(root, "alias" * 30)
        alias.symlink_to(data)
        command = [sys.executable, str(tmp_path / "worker.py"), str(data), str(alias)]
        variables = os.environ | emulating("darwin") | {"HOME": root}
        assert subprocess.check_output(command, env=variables, text=True, timeout=300).split() == ["x", "xx"]
        assert (data / "embed").stat().st_mode & 0o077 == 0
