"""Puts keys and flushes the store until it is killed: `python -m tests.support.builders.store_writer DIRECTORY`.

It prints the number of puts so far when a flush begins, and again when the flush is durable.
"""

import struct
import sys

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_put, open_backend

APPLIED = b"applied"
NUMBER = struct.Struct(">Q")
PUTS_PER_FLUSH = 300
KEYS = 1000


def key(number: int) -> bytes:
    """Return the key of a put."""
    return b"k%04d" % (number * 7919 % KEYS)


def applied(store: Store) -> int:
    """Return the number of puts in the store."""
    stored = store.get_meta(APPLIED)
    return 0 if stored is None else int(NUMBER.unpack(stored)[0])


def main(directory: str) -> None:
    backend = open_backend(directory)
    store = Store(backend)
    # As at the first start of a member, a manifest precedes all segments.
    store.flush()
    number = applied(store)
    while True:
        for _ in range(PUTS_PER_FLUSH):
            apply_put(store, pb.PutRequest(key=key(number), value=b"%d " % number * 50))
            number += 1
        store.set_meta(APPLIED, NUMBER.pack(number))
        flush = store.begin_flush()
        print(number, flush=True)
        flush.write()
        backend.end_flush(flush)
        print(number, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
