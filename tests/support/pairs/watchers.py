"""Watchers that resume, match changes, and are cancelled."""

from raftkv.pb import rpc_pb2 as pb
from tests.support.load.calls import Call
from tests.support.pairs.world import (
    ALL_KEYS,
    LeaderClients,
    Pair,
    expect,
    expect_events,
    key,
    prefix,
    watch,
    watch_keys,
    watch_request,
)


def quiet_resume(world: LeaderClients, watchers: int, versions: int) -> None:
    world.fill((b"/busy/%d" % (number % 1000) for number in range(versions)), bytes(2000))
    keys = [key(number) for number in range(watchers)]
    world.fill(keys)
    with world.measured():
        call = world.client.start("Watch", *(watch_request(**prefix(one), start_revision=2) for one in keys))
        expect_events(world.client, call, keys)


def scattered_resume(world: LeaderClients, watchers: int, versions: int) -> None:
    last = world.fill(b"/busy/%d" % number for number in range(versions))
    world.fill([key(0)])
    with world.measured():
        starts = [2 + number * last // watchers for number in range(watchers)]
        calls = [world.client.start("Watch", watch_request(**ALL_KEYS, start_revision=start)) for start in starts]
        for call in calls:
            expect_events(world.client, call, [key(0)])


def busy_resume(world: LeaderClients, watchers: int, versions: int) -> None:
    keys = [key(number % watchers) for number in range(versions)]
    for start in range(0, versions, watchers):
        world.fill(keys[start : start + watchers], bytes(500))
    with world.measured():
        call = world.client.start("Watch", *(watch_request(key=key(n), start_revision=2) for n in range(watchers)))
        expect_events(world.client, call, keys)


def compacted_resume(world: LeaderClients, streams: int, watchers: int) -> None:
    world.client.call("Compact", pb.CompactionRequest(revision=world.fill([key(0)])))
    requests = [watch_request(key=key(number), start_revision=1) for number in range(watchers // streams)]
    with world.measured():
        for call in [world.client.start("Watch", *requests) for _ in range(streams)]:
            expect(sum(world.client.response(call).canceled for _ in 2 * requests), len(requests))


def overlapping_ranges(world: LeaderClients, watchers: int, events: int) -> None:
    keys = events // watchers
    world.fill(map(key, range(keys)))
    call = watch(world.client, (watch_request(key=key(0), range_end=key(keys + n)) for n in range(watchers)))
    with world.measured():
        world.delete(**ALL_KEYS)
        for _ in range(watchers):
            expect(len(world.client.response(call).events), keys)


def unread_watchers(world: LeaderClients, puts: int, watchers: int) -> None:
    watch(world.connect(), [watch_request(**ALL_KEYS)] * watchers)
    with world.measured():
        world.put_each(map(key, range(puts)))


def _put_watched(world: LeaderClients, call: Call, keys: list[bytes]) -> None:
    with world.measured():
        world.put_each(keys)
        expect_events(world.client, call, keys)


def watched_ranges(world: LeaderClients, puts: int, watchers: int) -> None:
    call = watch(world.client, (watch_request(key=key(2 * n), range_end=key(2 * n + 2)) for n in range(watchers)))
    _put_watched(world, call, [key(number) for number in range(puts)])


def prefix_lengths(world: LeaderClients, puts: int, watchers: int) -> None:
    starts = [b"/" * length + b"k" for length in range(watchers)]
    call = watch(world.client, (watch_request(**prefix(start)) for start in starts))
    _put_watched(world, call, [starts[-1]] * puts)


def watched_deletion(world: LeaderClients, keys: int, watchers: int) -> None:
    world.fill(map(key, range(keys)))
    call = watch_keys(world.client, watchers)
    with world.measured():
        expect(world.delete(**ALL_KEYS), keys)
        expect_events(world.client, call, [key(number) for number in range(watchers)])


def cancelled_watchers(world: LeaderClients, cancelled: int, watchers: int) -> None:
    call = watch(world.client, [watch_request(**ALL_KEYS)] * watchers)
    with world.measured():
        world.client.send(call, *(pb.WatchRequest(cancel_request={"watch_id": n}) for n in range(cancelled)))
        expect(sum(world.client.response(call).canceled for _ in range(cancelled)), cancelled)
    world.wait_for_watchers(watchers - cancelled)


def progress(world: LeaderClients, requests: int, watchers: int) -> None:
    call = watch_keys(world.client, watchers)
    revision = world.fill([b"other"])
    with world.measured():
        for _ in range(requests):
            world.client.send(call, pb.WatchRequest(progress_request={}))
            expect(world.client.response(call).header.revision, revision)


def watched_compactions(world: LeaderClients, times: int, watchers: int) -> None:
    call = watch_keys(world.client, watchers)
    with world.measured():
        for _ in range(times):
            world.client.call("Compact", pb.CompactionRequest(revision=world.fill([key(0)]), physical=True))
            expect_events(world.client, call, [key(0)])


PAIRS = (
    Pair(quiet_resume, 1000, 60_000, "{:,} watchers of quiet prefixes resume behind {:,} values of 2 KB", target=0.5),
    Pair(scattered_resume, 1000, 50_000, "{:,} streams resume at different points of {:,} other changes"),
    Pair(busy_resume, 1000, 60_000, "{:,} watchers of one key each resume behind {:,} changes of these keys"),
    Pair(compacted_resume, 100, 50_000, "{:,} streams resume {:,} watchers at a compacted revision"),
    Pair(overlapping_ranges, 500, 1_000_000, "one deletion gives {:,} overlapping ranges {:,} events"),
    Pair(unread_watchers, 2000, 10_000, "{:,} puts for {:,} watchers whose client does not read"),
    Pair(watched_ranges, 2000, 20_000, "{:,} puts among {:,} watched ranges"),
    Pair(prefix_lengths, 2000, 1000, "{:,} puts beside watched prefixes of {:,} lengths"),
    Pair(watched_deletion, 50_000, 20_000, "one deletion of {:,} keys, of which {:,} have a watcher"),
    Pair(cancelled_watchers, 10_000, 20_000, "{:,} of {:,} watchers of a prefix are cancelled"),
    Pair(progress, 200, 20_000, "{:,} progress requests on a stream with {:,} watchers"),
    Pair(watched_compactions, 50, 20_000, "{:,} compactions beside {:,} watchers"),
)
