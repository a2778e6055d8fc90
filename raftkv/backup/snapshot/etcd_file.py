"""Reading snapshots of etcd 3: the buckets and their contents.

    key      main u64 · `_` · sub u64, big endian, and `t` for a deletion -> mvccpb.KeyValue (then the key alone)
    lease    id i64, big endian -> leasepb.Lease
    meta     scheduledCompactRev, finishedCompactRev -> main u64 · `_` · sub u64; storageVersion -> text;
             raftkvRevisionGaps -> `encode_gaps`, which etcd keeps and ignores
    auth     authEnabled -> 1 byte, authRevision -> u64
    authUsers, authRoles  name -> authpb.User, authpb.Role
    members  id in hexadecimal -> JSON

A file written by `etcdctl snapshot save` ends with its SHA-256. A copy from a data directory does not, and can only be
read if the check is skipped; a changed bit in a value then goes unnoticed.
"""

import contextlib
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple, cast

from google.protobuf.message import DecodeError

from raftkv.backup.snapshot.bbolt import DamagedFile
from raftkv.backup.snapshot.bbolt.database import Database
from raftkv.backup.snapshot.snapshot_file import (
    LEASE_ID,
    LEASE_REMAINING_TTL,
    LEASE_TTL,
    META_GAPS,
    OfflineError,
    Progress,
    Summary,
    content_bytes,
    no_progress,
    unpacked,
    unreadable,
)
from raftkv.pb import auth_pb2, kv_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.wire import VARINT, decode_varint, split_tag
from raftkv.store.lease import MAX_TTL_SECONDS
from raftkv.store.mvcc.gaps import Gap, decode_gaps

_REVISION: Final = struct.Struct(">Q1sQ")
_REVISION_BYTES: Final = _REVISION.size
_TOMBSTONE: Final = b"t"
_KEY, _LEASE, _META = b"key", b"lease", b"meta"
_COMPACTIONS = (b"scheduledCompactRev", b"finishedCompactRev")
_ID = struct.Struct(">q")
_INT64_MAX: Final = (1 << 63) - 1
_SUB_MAX: Final = (1 << 32) - 1
_PROGRESS_RECORDS: Final = 1000
_decode_kv: Final = kv_pb2.KeyValue.FromString

type EtcdRecord = tuple[int, int, bool, kv_pb2.KeyValue]
"""One change of one key: main and sub revision, whether it is a deletion, and the new version or only the deleted key.

It is a plain tuple, because compiled code would call the interpreter to create each named one."""


class LeaseRecord(NamedTuple):
    """A lease. `remaining` is the time left at the last checkpoint, 0 for the full TTL (seconds)."""

    id: int
    ttl: int
    remaining: int


class EtcdFile:
    """An open snapshot of etcd.

    Every method raises OfflineError if the file is damaged or not an etcd snapshot.
    """

    def __init__(self, path: str, *, skip_hash_check: bool | None = False, progress: Progress = no_progress) -> None:
        """Open a file, which may be in gzip or zip, and verify the hash at its end. That takes as long as reading it.

        If `skip_hash_check` is None, only a file without a hash is not verified.
        """
        self.path = path
        with contextlib.ExitStack() as failing:
            with unpacked(path, progress) as file, self._reading("is not an etcd snapshot"):
                verify = None if skip_hash_check is None else not skip_hash_check
                self._database = Database(file.fileno(), content_bytes(file, path, verify=verify, progress=progress))
            failing.callback(self._database.close)
            with self._reading():
                self._buckets = dict(self._database.root.buckets())
                self._load()
            failing.pop_all()

    def _load(self) -> None:
        if not {_KEY, _META} <= self._buckets.keys():
            raise DamagedFile("the buckets `key` and `meta` are missing")
        meta = self._small(_META)
        # etcd accepts `compact 0`, and records it.
        compacted = [_revision(meta[name], lowest=0) for name in _COMPACTIONS if name in meta]
        self.compacted_revision = max((main for main, _ in compacted), default=-1)
        """Oldest revision with a history; -1: nothing was compacted."""
        self.gaps = _gaps(meta.get(META_GAPS, b""))
        """The revisions that restores and forced starts have skipped."""
        self.applied_index = int.from_bytes(meta.get(b"consistent_index", b""), "big")
        """Index of the last log entry whose effects the file has."""
        self._version = meta.get(b"storageVersion", b"").decode("ascii", "replace")
        self.leases = [_lease(key, value) for key, value in self._small(_LEASE).items()]
        """The leases, ordered by ID with positive IDs first."""
        auth = self._small(b"auth")
        self.auth_enabled = auth.get(b"authEnabled") == b"\1"
        self.auth_revision = int.from_bytes(auth.get(b"authRevision", b"\1")[:8], "big")
        self.users = [_named(auth_pb2.User, name, value) for name, value in self._small(b"authUsers").items()]
        """The users, with their password hashes."""
        self.roles = [_named(auth_pb2.Role, name, value) for name, value in self._small(b"authRoles").items()]

    def _small(self, name: bytes) -> dict[bytes, bytes]:
        bucket = self._buckets.get(name)
        return {} if bucket is None else dict(bucket.items())

    @property
    def size_bytes(self) -> int:
        """Size of all allocated pages."""
        return self._database.size_bytes

    def close(self) -> None:
        """Close the file."""
        self._database.close()

    def __enter__(self) -> EtcdFile:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @contextlib.contextmanager
    def _reading(self, problem: str = "is damaged") -> Iterator[None]:
        try:
            yield
        except DamagedFile as error:
            raise OfflineError(f"{self.path} {problem}: {error}") from error
        except OSError as error:
            raise unreadable(self.path, error) from error

    def records(self, progress: Progress = no_progress) -> Iterator[EtcdRecord]:
        """Iterate over all changes in the file, by revision."""
        last_main, last_sub, done = 0, -1, 0
        with self._reading():
            for number, (key, value) in enumerate(self._buckets[_KEY].items()):
                main, sub, deleted, kv = _record(key, value)
                if main < last_main or (main == last_main and sub <= last_sub):
                    raise DamagedFile(f"revision {main}.{sub} appears twice")
                last_main, last_sub, done = main, sub, done + len(value)
                if number % _PROGRESS_RECORDS == 0:
                    progress(done, self.size_bytes)
                yield main, sub, deleted, kv

    def version(self, main: int, sub: int) -> kv_pb2.KeyValue:
        """Read a version of a key again, which `records` has returned with this revision."""
        packed = _REVISION.pack(main, b"_", sub)
        with self._reading():
            if (encoded := self._buckets[_KEY].get(packed)) is None:
                raise DamagedFile(f"revision {main}.{sub} is not where the branch pages say")
            _, _, _, kv = _record(packed, encoded)
        return kv

    def summary(self) -> Summary:
        """Return what `etcdutl snapshot status` prints. The hash is a CRC-32C over all buckets.

        As in etcdutl, the empty record of a bumped revision counts as a key. The one at the end of a gap does not.
        """
        crc = revision = 0
        keys: set[bytes] = set()
        with self._reading():
            for name, bucket in self._buckets.items():
                crc = crc32c(name, crc)
                for key, value in bucket.items():
                    crc = crc32c(value, crc32c(key, crc))
                    if name == _KEY:
                        revision, _, deleted, kv = _record(key, value)
                        if kv.key or all(revision != gap.after for gap in self.gaps):
                            (keys.discard if deleted else keys.add)(kv.key)
        return Summary(crc, revision, len(keys), self.size_bytes, self._version)


def _revision(packed: bytes, lowest: int = 1) -> tuple[int, int]:
    if len(packed) < _REVISION_BYTES:
        raise DamagedFile(f"{packed!r} is not a revision")
    main, separator, sub = _REVISION.unpack_from(packed)
    if separator != b"_" or not lowest <= main <= _INT64_MAX or sub > _SUB_MAX:
        raise DamagedFile(f"{packed!r} is not a revision")
    return main, sub


def _gaps(encoded: bytes) -> list[Gap]:
    with contextlib.suppress(struct.error):
        gaps = decode_gaps(encoded)
        bounds = [1, *(revision for gap in gaps for revision in gap)]
        if bounds == sorted(bounds):
            return gaps
    raise DamagedFile("the list of skipped revisions is malformed")


def _record(packed: bytes, encoded: bytes) -> EtcdRecord:
    main, sub = _revision(packed)
    mark = packed[_REVISION_BYTES:]
    if mark not in (b"", _TOMBSTONE):
        raise DamagedFile(f"{packed!r} is not a revision")
    try:
        kv = _decode_kv(encoded)
    except DecodeError:
        raise DamagedFile(f"revision {main}.{sub} is not a key-value pair") from None
    # `etcdutl` leaves a revision without a key when it bumps revisions.
    sound = bool(kv.key) if mark else not encoded or _is_version(kv, main)
    if not sound:
        raise DamagedFile(f"revision {main}.{sub} is not a valid version of a key")
    return main, sub, bool(mark), kv


def _is_version(kv: kv_pb2.KeyValue, main: int) -> bool:
    return bool(kv.key) and kv.mod_revision == main and 0 < kv.create_revision <= main and kv.version > 0


def _named[N: auth_pb2.User | auth_pb2.Role](kind: type[N], name: bytes, encoded: bytes) -> N:
    try:
        found = cast(N, kind.FromString(encoded))
        name.decode()
    except DecodeError, UnicodeDecodeError:
        raise DamagedFile(f"{kind.__name__.lower()} {name!r} is malformed") from None
    if not name or found.name != name:
        raise DamagedFile(f"{kind.__name__.lower()} {name!r} is malformed")
    return found


def _lease(packed: bytes, encoded: bytes) -> LeaseRecord:
    fields = {LEASE_ID: 0, LEASE_TTL: 0, LEASE_REMAINING_TTL: 0}
    offset = 0
    try:
        while offset < len(encoded):
            tag, offset = decode_varint(encoded, offset)
            value, offset = decode_varint(encoded, offset)
            number, wire_type = split_tag(tag)
            # Leases contain only varints, which hold signed 64-bit numbers.
            if wire_type != VARINT or not 0 <= value < 1 << 64:
                raise DamagedFile(f"lease {packed.hex()} is malformed")
            fields[number] = value - (1 << 64) if value > _INT64_MAX else value
    except IndexError:
        raise DamagedFile(f"lease {packed.hex()} is malformed") from None
    found = LeaseRecord(fields[LEASE_ID], fields[LEASE_TTL], fields[LEASE_REMAINING_TTL])
    in_bounds = 0 < found.ttl <= MAX_TTL_SECONDS and 0 <= found.remaining <= found.ttl
    if not found.id or packed != _ID.pack(found.id) or not in_bounds:
        raise DamagedFile(f"lease {packed.hex()} is malformed")
    return found
