"""A snapshot of etcd with flipped bits or a missing end is rejected with a clear error, or read correctly.

Guarantees: exact-restores.
"""

import struct
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.backup.snapshot.etcd_file import EtcdFile, EtcdRecord, LeaseRecord
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.pb import kv_pb2, rpc_pb2
from tests.support.builders.etcd_files import database, range_of_file, revision, signed

type State = tuple[list[EtcdRecord], list[LeaseRecord], int]
SETTINGS = settings(
    deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.data_too_large]
)


def state(path: Path, data: bytes, *, skip_hash_check: bool = False) -> State:
    path.write_bytes(data)
    with EtcdFile(str(path), skip_hash_check=skip_hash_check) as file:
        return list(file.records()), file.leases, file.compacted_revision


VALID = database()


def test_a_valid_file(tmp_path: Path) -> None:
    records, leases, compacted = state(tmp_path / "s", signed(VALID))
    assert len(records) == 120
    assert leases == [LeaseRecord(id=7, ttl=500, remaining=5)]
    assert compacted == 5


def test_a_compaction_at_revision_0(tmp_path: Path) -> None:
    data = VALID
    for name, main in ((b"finishedCompactRev", 3), (b"scheduledCompactRev", 5)):
        data = data.replace(name + revision(main, 0), name + revision(0, 0))
    records, _, compacted = state(tmp_path / "s", signed(data))
    assert (len(records), compacted) == (120, 0)


places = st.lists(st.tuples(st.integers(0, len(VALID) + 31), st.integers(0, 7)), min_size=1, max_size=4, unique=True)


def flipped(data: bytes, bits: list[tuple[int, int]]) -> bytes:
    damaged = bytearray(data)
    for place, bit in bits:
        damaged[place % len(data)] ^= 1 << bit
    return bytes(damaged)


@pytest.mark.slow
@SETTINGS
@given(places)
def test_a_flipped_bit_is_detected(tmp_path: Path, bits: list[tuple[int, int]]) -> None:
    with pytest.raises(OfflineError):
        state(tmp_path / "s", flipped(signed(VALID), bits))


@pytest.mark.slow
@SETTINGS
@given(st.integers(0, len(VALID) + 31), st.booleans())
def test_a_truncated_file_is_detected(tmp_path: Path, length: int, skip_hash_check: bool) -> None:
    if skip_hash_check:
        length = min(length, len(VALID) - 1)
    with pytest.raises(OfflineError):
        state(tmp_path / "s", signed(VALID)[:length], skip_hash_check=skip_hash_check)


def result_or_none[T](work: Callable[[], T]) -> T | None:
    try:
        return work()
    except OfflineError:
        return None


@pytest.mark.slow
@settings(SETTINGS, max_examples=150)
@given(st.lists(st.tuples(st.integers(0, len(VALID) - 1), st.integers(0, 7)), min_size=1, max_size=8))
def test_a_damaged_file_without_a_hash_is_rejected_or_well_formed(tmp_path: Path, bits: list[tuple[int, int]]) -> None:
    """Without a checksum, values may be wrong, but the result must consist of revisions of keys, in order."""
    path = tmp_path / "s"
    found = result_or_none(lambda: state(path, flipped(VALID, bits), skip_hash_check=True))
    if found is None:
        return
    records, _, _ = found
    places = [(main, sub) for main, sub, _, _ in records]
    assert places == sorted(set(places))
    assert all(kv.key for _, _, _, kv in records)
    with EtcdFile(str(path), skip_hash_check=True) as file:
        all_keys = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        result_or_none(lambda: range_of_file(file, all_keys))
        result_or_none(file.summary)


@pytest.mark.slow
@settings(SETTINGS, max_examples=200)
@given(st.integers(3, len(VALID) // 4096 - 1), st.data())
def test_damaged_page_headers(tmp_path: Path, page: int, data: st.DataObject) -> None:
    """Replaces numbers that refer to other places, such as sizes, offsets and page IDs, with extreme values."""
    offset = page * 4096 + data.draw(st.integers(0, 30)) * 4
    number = data.draw(st.sampled_from([0, 1, 2, page, page + 1, 0x7FFF, 0xFFFF, 0x7FFFFFFF, 0xFFFFFFFF]))
    damaged = VALID[:offset] + struct.pack("<I", number) + VALID[offset + 4 :]
    result_or_none(lambda: state(tmp_path / "s", signed(damaged)))


INVALID_RECORDS: dict[str, tuple[bytes, bytes]] = {
    "no separator": (struct.pack(">Q1sQ", 200, b"-", 0), b""),
    "too short": (b"\0\0\0\0\0\0\0\xff", b""),
    "unknown mark": (revision(200, 0, b"x"), b""),
    "negative": (struct.pack(">Q1sQ", 1 << 63, b"_", 0), b""),
    "sub beyond bounds": (revision(200, 1 << 32), b""),
    "largest numbers": (revision((1 << 64) - 1, (1 << 64) - 1), b""),
    "negative version": (
        revision(200, 0),
        kv_pb2.KeyValue(key=b"a", create_revision=20, mod_revision=200, version=-(1 << 63)).SerializeToString(),
    ),
    "invalid protobuf message": (revision(200, 0), b"\xff\xff"),
    "mod revision of another record": (
        revision(200, 0),
        kv_pb2.KeyValue(key=b"a", create_revision=3, mod_revision=199, version=1).SerializeToString(),
    ),
    "create revision after mod revision": (
        revision(200, 0),
        kv_pb2.KeyValue(key=b"a", create_revision=201, mod_revision=200, version=1).SerializeToString(),
    ),
    "no version": (
        revision(200, 0),
        kv_pb2.KeyValue(key=b"a", create_revision=20, mod_revision=200).SerializeToString(),
    ),
    "tombstone without a key": (revision(200, 0, b"t"), b""),
}


@pytest.mark.parametrize("name", INVALID_RECORDS)
def test_an_invalid_record_is_reported(tmp_path: Path, name: str) -> None:
    with pytest.raises(OfflineError, match="is damaged: "):
        state(tmp_path / "s", signed(database([INVALID_RECORDS[name]])))


def test_a_repeated_revision_is_reported(tmp_path: Path) -> None:
    kv = kv_pb2.KeyValue(key=b"a", create_revision=200, mod_revision=200, version=1).SerializeToString()
    repeated = [(revision(200, 0), kv), (revision(200, 0, b"t"), kv_pb2.KeyValue(key=b"a").SerializeToString())]
    with pytest.raises(OfflineError, match="appears twice"):
        state(tmp_path / "s", signed(database(repeated)))


def test_a_bumped_file_has_a_revision_without_a_key(tmp_path: Path) -> None:
    """etcdutl writes an empty record at the bumped revision."""
    path = tmp_path / "s"
    path.write_bytes(signed(database([(revision(1_000_000, 0), b"")])))
    with EtcdFile(str(path)) as file:
        answer = range_of_file(file, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True))
    assert answer.header.revision == 1_000_000
    assert answer.count > 30
