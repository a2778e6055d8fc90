"""A write of the known peers that fails after its caller has left."""

import asyncio
import gc
from pathlib import Path

import pytest

from raftkv.server.datadir.known_peers import FILE, KnownPeers
from raftkv.system.disk import OsDisk


async def test_the_next_caller_gets_the_error_of_an_abandoned_write(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    peers = KnownPeers(OsDisk(), str(tmp_path))
    (tmp_path / f"{FILE}.tmp").mkdir()
    abandoned = asyncio.create_task(peers.remember(1))
    await asyncio.sleep(0)
    abandoned.cancel()
    del abandoned
    with pytest.raises(OSError, match=FILE):
        await peers.remember(1)
    gc.collect()
    assert not [record for record in caplog.records if record.name == "asyncio"]
