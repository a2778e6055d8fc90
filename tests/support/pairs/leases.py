"""Leases that are renewed and revoked, and the queues of locks and elections."""

from raftkv.pb import rpc_pb2 as pb
from raftkv.pb import v3election_pb2, v3lock_pb2
from tests.support.load.calls import Call
from tests.support.pairs.world import (
    ALL_KEYS,
    LeaderClients,
    Pair,
    expect,
    expect_events,
    key,
    watch,
    watch_keys,
    watch_request,
)

NAME = b"/k"
"""The name of a lock or election. Its queue is in `ALL_KEYS`."""


def renewals(world: LeaderClients, renewed: int, leases: int) -> None:
    ids = world.grant(leases)[:renewed]
    with world.measured():
        call = world.client.start("LeaseKeepAlive", *(pb.LeaseKeepAliveRequest(ID=lease) for lease in ids))
        responses = [world.client.response(call) for _ in ids]
    expect({response.ID for response in responses if response.TTL > 0}, set(ids))


def revoked_leases(world: LeaderClients, leases: int, watchers: int) -> None:
    owners = {key(number): lease for number, lease in enumerate(world.grant(leases))}
    world.write(pb.RequestOp(request_put={"key": one, "lease": lease}) for one, lease in owners.items())
    call = watch_keys(world.client, watchers)
    with world.measured():
        world.client.call_each("LeaseRevoke", (pb.LeaseRevokeRequest(ID=lease) for lease in owners.values()))
        expect_events(world.client, call, list(owners))


def large_lease(world: LeaderClients, detached: int, keys: int) -> None:
    [lease] = world.grant(1)
    world.fill(map(key, range(keys)), lease=lease)
    with world.measured():
        world.put_each(map(key, range(detached)))
        world.client.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
    world.wait_for_keys(detached)


def _queue_up(world: LeaderClients, waiters: int) -> list[Call]:
    """Start calls of Lock, and return them in the order of the queue. The first one has the lock."""
    calls = {
        lease: world.client.start("Lock", v3lock_pb2.LockRequest(name=NAME, lease=lease))
        for lease in world.grant(waiters + 1)
    }
    world.wait_for_keys(waiters + 1)
    return [calls[one.lease] for one in world.range(**ALL_KEYS, sort_target="CREATE", sort_order="ASCEND").kvs]


def handovers(world: LeaderClients, times: int, waiters: int) -> None:
    calls = _queue_up(world, waiters)
    with world.measured():
        for call in calls[:times]:
            world.client.call("Unlock", v3lock_pb2.UnlockRequest(key=world.client.response(call).key))
    world.wait_for_keys(len(calls) - times)


def cancelled_waiters(world: LeaderClients, cancelled: int, waiters: int) -> None:
    calls = _queue_up(world, waiters)
    queue = watch(world.client, [watch_request(**ALL_KEYS)])
    with world.measured():
        # One at a time: if all are cancelled together, etcd 3.7.4 keeps most of their keys.
        for call in calls[1::2][:cancelled]:
            world.client.cancel(call)
            expect(len(world.client.response(queue).events), 1)
    world.wait_for_keys(len(calls) - cancelled)


def observers(world: LeaderClients, streams: int, candidates: int) -> None:
    world.fill([NAME + b"/leader"])
    world.fill(map(key, range(candidates)))
    with world.measured():
        responses = world.client.call_each("Observe", [v3election_pb2.LeaderRequest(name=NAME)] * streams)
    expect({response.kv.key for response in responses}, {NAME + b"/leader"})


PAIRS = (
    Pair(renewals, 5000, 20_000, "{:,} of {:,} leases are renewed"),
    Pair(revoked_leases, 2000, 20_000, "{:,} leases are revoked beside {:,} watchers"),
    Pair(large_lease, 1000, 50_000, "{:,} of {:,} keys leave a lease, which is then revoked"),
    Pair(handovers, 200, 500, "a lock changes hands {:,} times among {:,} waiters"),
    Pair(cancelled_waiters, 200, 500, "{:,} of {:,} waiters for a lock give up"),
    Pair(observers, 200, 1000, "{:,} observers join an election with {:,} candidates"),
)
