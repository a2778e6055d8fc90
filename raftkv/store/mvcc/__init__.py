"""The multi-version key-value store: revisions, ranges, transactions and compaction, on top of `raftkv.store.engine`.

It does not depend on Raft or on an event loop: the replica calls `Store` in log order.
"""

from raftkv.store.mvcc.events import Events
from raftkv.store.mvcc.hashing import (
    EtcdHash,
    HistoryHash,
    etcd_history,
    etcd_history_sizes,
    hash_as_etcd,
    hash_history,
)
from raftkv.store.mvcc.importer import Importer
from raftkv.store.mvcc.keyspace import RevisionRegression
from raftkv.store.mvcc.ranges import RangePart, RangeStream
from raftkv.store.mvcc.records import load_bump, load_revision, stored_compaction
from raftkv.store.mvcc.store import Body, Store
from raftkv.store.mvcc.txn import TxnExecutor
from raftkv.store.mvcc.view import StoreReplacedError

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
    "TxnExecutor",
    "etcd_history",
    "etcd_history_sizes",
    "hash_as_etcd",
    "hash_history",
    "load_bump",
    "load_revision",
    "stored_compaction",
]
