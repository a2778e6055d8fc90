"""Sets up authentication in a simulated cluster."""

import asyncio

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.calls import Metadata
from tests.simulation.calls import call


def _leader(cluster: SimulatedCluster) -> int:
    leader = cluster.leader()
    assert leader is not None
    return leader.number


def change(cluster: SimulatedCluster, method: str, request: Message, metadata: Metadata = ()) -> None:
    """Call a method of Auth at the leader."""
    path, tasks = f"/etcdserverpb.Auth/{method}", []
    work = cluster.caller(-2).call(_leader(cluster), path, [request.SerializeToString()], 9, metadata=metadata)
    cluster.client_loop.run_in(lambda: tasks.append(asyncio.ensure_future(work)))
    assert cluster.run_until(tasks[0].done, 10.0)
    tasks[0].result()


def enable_auth(cluster: SimulatedCluster) -> None:
    change(cluster, "UserAdd", pb.AuthUserAddRequest(name="root", password="secret"))
    change(cluster, "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    change(cluster, "AuthEnable", pb.AuthEnableRequest())


def log_in(cluster: SimulatedCluster, name: str = "root") -> Metadata:
    request = pb.AuthenticateRequest(name=name, password="secret").SerializeToString()
    answer = call(cluster, _leader(cluster), "/etcdserverpb.Auth/Authenticate", request)
    return (("token", pb.AuthenticateResponse.FromString(answer).token),)
