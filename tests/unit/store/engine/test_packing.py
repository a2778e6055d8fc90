"""A damaged store can be sent with copies of its damaged values."""

import contextlib

import pytest

from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Packer, StoreDamaged
from tests.unit.store.engine import stores


@pytest.mark.parametrize("length", [1, 7, 1 << 20])
def test_the_stream_is_complete_although_every_segment_is_lost(length: int) -> None:
    disk = FaultyDisk()
    damaged, lender = stores.small_store(disk).backend, stores.small_store(FaultyDisk()).backend
    expected = stores.packed(damaged)
    for path, image in stores.files(disk).items():
        if path.endswith(".seg"):
            disk.damage(path, bytes(len(image)))
    packer, stream, fetched = Packer(damaged), b"", 0
    while len(stream) < packer.size_bytes:
        if (missing := packer.missing) is not None:
            with pytest.raises(StoreDamaged, match="checksum"):
                packer.read(length)
            found = lender.history.locate(missing.revision, missing.sub_revision)
            assert found is not None
            value = found[0].read(found[1])
            assert missing.matches(value)
            assert not missing.matches(value[:-1] + b"?")
            packer.supply(value)
            fetched += 1
        with contextlib.suppress(StoreDamaged):
            stream += packer.read(length)
    assert stream == expected
    assert fetched == sum(bool(value) for *_, value in lender.view().records())


def test_a_compacted_value_is_not_lent() -> None:
    """A snapshot may have replaced it with zeros, which would look like damage."""
    history = stores.small_store(FaultyDisk()).backend.history
    assert history.locate(2, 0) is None
    assert history.locate(4, 0) is not None
    assert history.locate(4, 1) is None
