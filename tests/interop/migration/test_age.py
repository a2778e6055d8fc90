"""Encrypted archives and the programs of age."""

import random
import shutil
import subprocess
from compression import zstd
from pathlib import Path

import pytest

from raftkv.backup.archive.block_codec import BlockDecoder, BlockEncoder, read_identities
from tests.support.builders.blocks import chunks, framed


@pytest.mark.skipif(not shutil.which("age"), reason="needs age")
def test_the_age_program_uses_the_same_keys_and_format(tmp_path: Path) -> None:
    def run(*command: str | Path, stdin: bytes = b"") -> bytes:
        return subprocess.run(command, input=stdin, capture_output=True, check=True, timeout=60).stdout

    large = random.Random(1).randbytes(5 << 19)
    key = tmp_path / "key.txt"
    run("age-keygen", "-o", key)
    public = run("age-keygen", "-y", key).decode().strip()
    decrypted = [run("age", "-d", "-i", key, stdin=file) for file in chunks(BlockEncoder([public]).encode(large))]
    assert [len(chunk) for chunk in decrypted[:-1]] == [1 << 20] * 2
    assert zstd.decompress(b"".join(decrypted)) == large
    written = framed(run("age", "-r", public, stdin=zstd.compress(b"x")))
    assert list(BlockDecoder(read_identities(key)).decode("object", written)) == [b"x"]
