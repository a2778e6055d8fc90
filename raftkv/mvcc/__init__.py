"""The multi-version key-value store: revisions, ranges, transactions, compaction and the backend on disk.

It does not depend on Raft or on an event loop: the replica calls `Store` in log order.
"""

from raftkv.mvcc.backend import AUTH, LEASES, META, REVISIONS, Backend, Flush, Tables, View
from raftkv.mvcc.hashing import EtcdHash, HistoryHash, etcd_history, hash_as_etcd, hash_history
from raftkv.mvcc.keyspace import Event, RevisionRegression
from raftkv.mvcc.lmdb_backend import LmdbBackend
from raftkv.mvcc.ranges import RangePart, RangeStream
from raftkv.mvcc.records import load_bump, load_revision, load_tombstone, load_version, stored_compaction
from raftkv.mvcc.store import Store
from raftkv.mvcc.txn import Txn
from raftkv.mvcc.view import StoreReplacedError

__all__ = [
    "AUTH",
    "LEASES",
    "META",
    "REVISIONS",
    "Backend",
    "EtcdHash",
    "Event",
    "Flush",
    "HistoryHash",
    "LmdbBackend",
    "RangePart",
    "RangeStream",
    "RevisionRegression",
    "Store",
    "StoreReplacedError",
    "Tables",
    "Txn",
    "View",
    "etcd_history",
    "hash_as_etcd",
    "hash_history",
    "load_bump",
    "load_revision",
    "load_tombstone",
    "load_version",
    "stored_compaction",
]
