"""Runs the background work of a store to its end."""

from raftkv.mvcc import Store


def flush(store: Store) -> None:
    frozen = store.begin_flush()
    if frozen is not None:
        frozen.write()
        store.backend.end_flush(frozen)


def compact(store: Store, revision: int) -> None:
    store.compact(revision)
    while store.compaction_step():
        pass
