"""Builds data directories from proposals, without a process, and reads the files that a salvage writes."""

import hashlib
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.load.tasks import finish
from raftkv.pb import kv_pb2, log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.membership import Membership, encode_conf_state
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.server.datadir.identity import Identity
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk

MEMBER = 1
LOG_SEGMENT_BYTES = 4 << 10


def new_state(backend: Backend, voters: int) -> ReplicatedState:
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([pb.Member(ID=number, peerURLs=[f"http://m{number}:1"]) for number in range(1, voters + 1)])
    return ReplicatedState(store, membership)


class Source:
    """A data directory. Its store has the entries before the last `flush`, and `close` writes its log."""

    def __init__(self, root: Path, voters: int = 1) -> None:
        self.root = root
        self.entries: list[Entry] = []
        self.term = 1
        self.state = new_state(Backend(str(root / "member/store")), voters)
        self.state.store.backend.tidy()
        self.state.store.flush()
        self._conf_state = encode_conf_state(self.state.membership.conf_state)

    def add(self, *proposals: log_pb2.Proposal, **operation: Any) -> int:
        """Append an entry with some proposals, or with one operation. Return its index."""
        batch = log_pb2.Batch(proposals=proposals or [log_pb2.Proposal(**operation)])
        self.entries.append(Entry(self.term, len(self.entries) + 1, EntryKind.NORMAL, batch.SerializeToString()))
        return len(self.entries)

    def put(self, key: bytes, value: bytes, **fields: Any) -> int:
        return self.add(put=pb.PutRequest(key=key, value=value, **fields))

    def change_members(self, change: log_pb2.ConfChange) -> int:
        self.entries.append(Entry(self.term, len(self.entries) + 1, EntryKind.CONF_CHANGE, change.SerializeToString()))
        return len(self.entries)

    def flush(self) -> int:
        """Apply all entries, and write their records as a segment. Return the last index."""
        for entry in self.entries[self.state.index :]:
            finish(self.state.apply(entry))
        self.state.store.flush()
        return self.state.index

    def close(self, *, log_after: int | None = None, commit: int = 0, member: int = MEMBER) -> None:
        """Write a log with the entries after `log_after`, by default those that the store lacks, one per group."""
        start = self.state.index if log_after is None else log_after
        identity = Identity(cluster_id=1, member_id=member, cluster_token="").encode()
        with closing(Wal.create(OsDisk(), str(self.root / "member/wal"), identity, LOG_SEGMENT_BYTES)) as wal:
            if start:
                term = self.entries[start - 1].term
                wal.write([wal.encode((term, MEMBER, start), (), snapshot=(start, term, self._conf_state))])
            for entry in self.entries[start:]:
                known = max(start, min(commit, entry.index))
                wal.write([wal.encode((entry.term, MEMBER, known), [entry])])
        self.state.store.backend.close()

    def segments(self) -> list[Path]:
        return sorted(self.root.glob("member/store/*.seg"))

    def flip(self, pattern: str, text: bytes) -> None:
        """Flip a bit of the first occurrence of `text` in the files below `member/` that match `pattern`."""
        path = next(path for path in sorted(self.root.glob(f"member/{pattern}")) if text in path.read_bytes())
        data = bytearray(path.read_bytes())
        data[data.index(text)] ^= 1
        path.write_bytes(data)

    def damage(self, value: bytes) -> None:
        """Damage a value in the store."""
        self.flip("store/*.seg", value)


def load(file: Path) -> Store:
    """Return the store in a snapshot file."""
    backend = Backend()
    with EtcdFile(str(file)) as opened:
        convert(opened, backend)
    return Store(backend)


def keys_at(store: Store, revision: int = 0) -> dict[bytes, kv_pb2.KeyValue]:
    body = store.range(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision))
    return {kv.key: kv for kv in pb.RangeResponse.FromString(b"".join(body)).kvs}


def fingerprint(root: Path) -> Sequence[object]:
    """Return the name, mode, times of change and hash of everything in a directory."""
    return [
        (path, found.st_mode, found.st_mtime_ns, found.st_ctime_ns, path.is_file() and _digest(path))
        for path in [root, *sorted(root.rglob("*"))]
        for found in [path.stat()]
    ]


def _digest(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
