"""Reads, deletions and compactions beside many keys or versions."""

from raftkv.pb import rpc_pb2 as pb
from tests.support.pairs.world import (
    ALL_KEYS,
    LeaderClients,
    Pair,
    expect,
    key,
    prefix,
)


def old_ranges(world: LeaderClients, reads: int, changes: int) -> None:
    revision = world.fill(b"/cfg/%d/%d" % divmod(number, 10) for number in range(10 * reads))
    world.fill(map(key, range(changes // 2)))
    world.write(pb.RequestOp(request_delete_range={"key": key(number)}) for number in range(changes // 2))
    with world.measured():
        for number in range(reads):
            response = world.range(**prefix(b"/cfg/%d/" % number), revision=revision)
            expect((response.count, len(response.kvs)), (10, 10))


def old_gets(world: LeaderClients, reads: int, versions: int) -> None:
    world.put_each([key(0)] * versions)
    with world.measured():
        for version in range(1, versions, versions // reads):
            expect(world.range(key=key(0), revision=version + 1).kvs[0].version, version)


def _read_pages(world: LeaderClients, reads: int, keys: int, revision: int) -> None:
    with world.measured():
        for first in range(0, keys, keys // reads):
            page = world.range(key=key(first), range_end=key(keys), limit=10, revision=revision)
            expect((page.count, page.kvs[0].key, page.kvs[0].version), (keys - first, key(first), 1))


def pages(world: LeaderClients, reads: int, keys: int) -> None:
    _read_pages(world, reads, keys, world.fill(map(key, range(keys))))


def old_pages(world: LeaderClients, reads: int, keys: int) -> None:
    revision = world.fill(map(key, range(keys)))
    world.fill(map(key, range(keys)))
    _read_pages(world, reads, keys, revision)


def tombstones(world: LeaderClients, reads: int, deleted: int) -> None:
    world.fill(map(key, range(deleted + 1)))
    world.delete(key=key(0), range_end=key(deleted))
    with world.measured():
        for _ in range(reads):
            expect(world.range(**ALL_KEYS, limit=1).kvs[0].key, key(deleted))


def deletions(world: LeaderClients, ranges: int, keys: int) -> None:
    world.fill(map(key, range(keys)))
    with world.measured():
        for number in range(ranges):
            expect(world.delete(key=key(10 * number), range_end=key(10 * number + 10)), 10)


def compactions(world: LeaderClients, times: int, keys: int) -> None:
    world.fill(map(key, range(keys)))
    with world.measured():
        for number in range(times):
            world.client.call("Compact", pb.CompactionRequest(revision=world.fill([key(number)]), physical=True))
    world.wait_for_keys(keys)


PAIRS = (
    Pair(old_ranges, 100, 200_000, "{:,} ranges of 10 keys, {:,} changes ago", target=1.0),
    Pair(old_gets, 500, 20_000, "{:,} gets among {:,} versions of a key"),
    Pair(pages, 200, 50_000, "{:,} pages of 10 among {:,} keys"),
    Pair(old_pages, 100, 50_000, "{:,} pages of 10, before all {:,} keys were updated"),
    Pair(tombstones, 200, 50_000, "{:,} reads of the first key after {:,} deleted ones"),
    Pair(deletions, 500, 50_000, "{:,} deletions of 10 among {:,} keys"),
    Pair(compactions, 20, 50_000, "{:,} compactions of one version beside {:,} keys"),
)
