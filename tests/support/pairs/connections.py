"""Many connections and streams: idle, busy at the same moment, cancelled and lost."""

from typing import Any

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb
from tests.support.load.calls import Caller
from tests.support.pairs.world import (
    ALL_KEYS,
    LeaderClients,
    Pair,
    expect,
    key,
    watch_keys,
    watch_request,
)


def _watching_clients(world: LeaderClients, connections: int, watchers: int) -> list[Caller]:
    clients = [world.connect() for _ in range(connections)]
    for client in clients:
        watch_keys(client, watchers // connections)
    return clients


def _disconnect(world: LeaderClients, clients: list[Caller]) -> None:
    with world.measured():
        for client in clients:
            client.close()
    world.wait_for_watchers(0)


def idle_connections(world: LeaderClients, puts: int, connections: int) -> None:
    _watching_clients(world, connections, connections)
    with world.measured():
        for number in range(puts):
            expect(world.client.call("Put", pb.PutRequest(key=b"other")).header.revision, number + 2)


def scrapes(world: LeaderClients, times: int, streams: int) -> None:
    world.client.call_each("Watch", [watch_request(**ALL_KEYS)] * streams)
    with world.measured():
        for _ in range(times):
            expect(world.watchers(), streams)


def _burst(world: LeaderClients, connections: int, calls: int, method: str, request: Message) -> list[Any]:
    clients = _watching_clients(world, connections, connections)
    started = [(client, client.start(method, request)) for client in clients for _ in range(calls // connections)]
    with world.measured():
        for client in clients:
            client.flush()
        return [client.response(call) for client, call in started]


def burst_of_gets(world: LeaderClients, connections: int, gets: int) -> None:
    world.fill([key(0)])
    responses = _burst(world, connections, gets, "Range", pb.RangeRequest(key=key(0)))
    expect({response.count for response in responses}, {1})


def burst_of_puts(world: LeaderClients, connections: int, puts: int) -> None:
    responses = _burst(world, connections, puts, "Put", pb.PutRequest(key=b"other"))
    expect(len({response.header.revision for response in responses}), len(responses))


def burst_of_watchers(world: LeaderClients, connections: int, watchers: int) -> None:
    clients, each = [world.connect() for _ in range(connections)], watchers // connections
    calls = {client: watch_keys(client, 1) for client in clients}
    for client, call in calls.items():
        client.send(call, *[watch_request(**ALL_KEYS)] * each)
    with world.measured():
        for client in clients:
            client.flush()
        for client, call in calls.items():
            expect(sum(client.response(call).created for _ in range(each)), each)
    expect(world.watchers(), connections * (1 + each))


def burst_of_streams(world: LeaderClients, connections: int, streams: int) -> None:
    responses = _burst(world, connections, streams, "Watch", watch_request(**ALL_KEYS))
    expect({(response.created, response.canceled) for response in responses}, {(True, False)})


def cancelled_streams(world: LeaderClients, cancelled: int, streams: int) -> None:
    calls = [watch_keys(world.client, 1) for _ in range(streams)]
    with world.measured():
        for call in calls[:cancelled]:
            world.client.cancel(call)
        world.client.flush()
    world.wait_for_watchers(streams - cancelled)


def lost_connections(world: LeaderClients, connections: int, watchers: int) -> None:
    _disconnect(world, _watching_clients(world, connections, watchers))


def lost_streams(world: LeaderClients, streams: int, watchers: int) -> None:
    client = world.connect()
    client.call_each("Watch", [watch_request(**ALL_KEYS)] * streams)
    watch_keys(client, watchers)
    _disconnect(world, [client])


PAIRS = (
    Pair(idle_connections, 500, 3000, "{:,} puts beside {:,} connections with a watcher"),
    Pair(scrapes, 50, 10_000, "{:,} scrapes of the metrics beside {:,} streams"),
    Pair(burst_of_gets, 1000, 20_000, "{:,} connections send {:,} gets at once"),
    Pair(burst_of_puts, 500, 4000, "{:,} connections send {:,} puts at once"),
    Pair(burst_of_watchers, 500, 30_000, "{:,} open streams ask for {:,} watchers at once"),
    Pair(burst_of_streams, 500, 10_000, "{:,} connections open {:,} watch streams at once"),
    Pair(cancelled_streams, 5000, 10_000, "{:,} of a connection's {:,} streams are cancelled at once"),
    Pair(lost_connections, 3000, 30_000, "{:,} connections with {:,} watchers close at once"),
    Pair(lost_streams, 10_000, 50_000, "a connection closes with {:,} streams, and {:,} watchers on one more"),
)
