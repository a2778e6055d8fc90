"""Calls the members of a simulated cluster, as a client does."""

import asyncio

from raftkv.pb import rpc_pb2
from raftkv.server.member.states import State
from raftkv.simulation.cluster import SimulatedCluster

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


def begin(cluster: SimulatedCluster, member: int, path: str, request: bytes, timeout: float) -> asyncio.Task[bytes]:
    """Send a request to a member, as a client that waits up to `timeout` virtual seconds."""
    tasks: list[asyncio.Task[bytes]] = []

    def start() -> None:
        call = cluster.caller(-1).call(member, path, [request], timeout)
        tasks.append(cluster.client_loop.create_task(call))

    cluster.client_loop.run_in(start)
    return tasks[0]


def call(cluster: SimulatedCluster, member: int, path: str, request: bytes) -> bytes:
    """Call a member and return the response."""
    task = begin(cluster, member, path, request, 10.0)
    assert cluster.run_until(task.done, 20.0, step=0.01)
    return task.result()


def wait_serving(cluster: SimulatedCluster) -> None:
    """Let time pass until all members that run are serving. One that crashed before its first flush joins again."""
    running = [machine.running for machine in cluster.machines if machine.running is not None]
    assert cluster.run_until(lambda: all(process.state is State.SERVING for process in running), 20.0, step=0.01)


def put(cluster: SimulatedCluster, member: int, key: bytes, value: bytes) -> int:
    answer = call(cluster, member, PUT, rpc_pb2.PutRequest(key=key, value=value).SerializeToString())
    return rpc_pb2.PutResponse.FromString(answer).header.revision


def get(cluster: SimulatedCluster, member: int, key: bytes) -> bytes:
    answer = call(cluster, member, RANGE, rpc_pb2.RangeRequest(key=key).SerializeToString())
    return rpc_pb2.RangeResponse.FromString(answer).kvs[0].value
