"""The multi-version key-value store: revisions, ranges, transactions and compaction, on top of `raftkv.storage`.

It does not depend on Raft or on an event loop: the replica calls `Store` in log order.
"""

from raftkv.mvcc.events import Events
from raftkv.mvcc.hashing import EtcdHash, HistoryHash, etcd_history, etcd_history_sizes, hash_as_etcd, hash_history
from raftkv.mvcc.importer import Importer
from raftkv.mvcc.keyspace import RevisionRegression
from raftkv.mvcc.ranges import RangePart, RangeStream
from raftkv.mvcc.records import load_bump, load_revision, stored_compaction
from raftkv.mvcc.store import Body, Store
from raftkv.mvcc.txn import Txn
from raftkv.mvcc.view import StoreReplacedError

__all__ = [
    "Body",
    "EtcdHash",
    "Events",
    "HistoryHash",
    "Importer",
    "RangePart",
    "RangeStream",
    "RevisionRegression",
    "Store",
    "StoreReplacedError",
    "Txn",
    "etcd_history",
    "etcd_history_sizes",
    "hash_as_etcd",
    "hash_history",
    "load_bump",
    "load_revision",
    "stored_compaction",
]
