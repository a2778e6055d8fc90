"""The multi-version key-value store: revisions, ranges, transactions and compaction, on top of `raftkv.store.engine`.

It does not depend on Raft or on an event loop: the replica calls `Store` in log order.

Modules, in reading order:
- `store`: `Store`, with etcd's KV operations.
- `keyspace`, `index`, `gaps`: revisions, compaction, the lookup of a key's versions, and skipped revisions.
- `view`, `file_order`, `ranges`, `responses`: consistent reads and their responses.
- `writer`, `txn`, `attachments`: writes, transactions, and the keys of each lease.
- `validate`, `duplicates`, `estimate`: checks of requests before they are proposed.
- `events`, `hashing`, `etcd_records`: the history as watch events, its hashes, and its form in etcd.
- `loading`, `importer`: building the index at startup, and importing another store's history.
- `interval`, `encoding`, `records`: key intervals, encoded KeyValues, and the revisions in the metadata.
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
from raftkv.store.mvcc.keyspace import RevisionRegression
from raftkv.store.mvcc.ranges import RangePart, RangeStream
from raftkv.store.mvcc.records import stored_compaction, write_bump, write_revision
from raftkv.store.mvcc.store import Body, Store
from raftkv.store.mvcc.txn import TxnExecutor
from raftkv.store.mvcc.view import StoreReplacedError

__all__ = [
    "Body",
    "EtcdHash",
    "Events",
    "HistoryHash",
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
    "stored_compaction",
    "write_bump",
    "write_revision",
]
