"""A member writes no more to its disk than etcd, however many leases, users, roles or compacted versions it holds.

Both servers get the same requests in the same run. The figure is `write_bytes` of /proc/PID/io, which counts whole
pages. tests/unit/store/engine/test_deltas.py has the deterministic form.
"""

import contextlib
import time
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.lease.lessor import ALIGNED_CHECKPOINT_SECONDS, LONGEST_CHECKPOINT_SECONDS
from raftkv.testing import MemberProcess
from tests.support import etcd_programs
from tests.support.processes import cluster

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600), etcd_programs.required]

LEASES = 100_000
DAY_SECONDS = 86_400
CALL_SECONDS = 300.0
CONCURRENT_CALLS = 64
Call = tuple[str, Any]
"""The name of a method, and its request."""


def written_bytes(member: MemberProcess) -> int:
    fields = dict(line.split(": ") for line in Path(f"/proc/{member.pid}/io").read_text().splitlines())
    return int(fields["write_bytes"])


class Servers:
    """A member of raftkv and one of etcd."""

    def __init__(self, members: list[MemberProcess], channels: list[grpc.Channel]) -> None:
        self._members = members
        self._channels = channels
        self.ratios: dict[str, float] = {}

    def deltas(self) -> set[Path]:
        return set(self._members[0].data.glob("member/store/*.delta"))

    def send(self, calls: Iterable[Call], concurrent: int = CONCURRENT_CALLS) -> None:
        """Send all calls to one server, and then to the other."""
        encoded = [(f"/etcdserverpb.{method}", request.SerializeToString()) for method, request in calls]
        for channel in self._channels:
            pending: deque[Any] = deque()
            for path, request in encoded:
                pending.append(channel.unary_unary(path).future(request, CALL_SECONDS))
                if len(pending) == concurrent:
                    pending.popleft().result()
            while pending:
                pending.popleft().result()

    def trickle(self, steps: Iterable[list[Call]], pause_seconds: float = 1.0) -> None:
        for calls in steps:
            self.send(calls, concurrent=1)
            time.sleep(pause_seconds)

    @contextlib.contextmanager
    def measured(self, what: str) -> Iterator[None]:
        before = list(map(written_bytes, self._members))
        yield
        # Include the flush of the last requests.
        time.sleep(3.0)
        ours, theirs = (written_bytes(member) - start for member, start in zip(self._members, before, strict=True))
        if not theirs:
            pytest.skip("the file system of the temporary directory does not count written bytes")
        self.ratios[what] = ours / theirs
        print(f"{what}: raftkv {ours / 1e6:.2f} MB, etcd {theirs / 1e6:.2f} MB, ratio {ours / theirs:.2f}", flush=True)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with (
        cluster(tmp_path, 1) as ours,
        etcd_programs.etcd_cluster(tmp_path, 1) as theirs,
        contextlib.ExitStack() as stack,
    ):
        members = [ours.members[0], theirs.members[0]]
        yield Servers(members, [stack.enter_context(grpc.insecure_channel(one.endpoint)) for one in members])


def grant(lease: int, ttl: int = DAY_SECONDS) -> Call:
    return "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl)


def put(number: int, lease: int = 0) -> Call:
    return "KV/Put", pb.PutRequest(key=b"/key/%d" % (number % 100), value=b"v", lease=lease)


def puts(count: int) -> list[list[Call]]:
    return [[put(number)] for number in range(count)]


def test_beside_100_000_leases(servers: Servers) -> None:
    # Unlike etcd, raftkv logs a checkpoint of each idle lease once. That is a cost of its grant.
    checkpointed = puts(int(LONGEST_CHECKPOINT_SECONDS + ALIGNED_CHECKPOINT_SECONDS) + 10)
    with servers.measured("100,000 grants and their checkpoints"):
        servers.send(map(grant, range(1, LEASES + 1)))
        servers.trickle(checkpointed)
    with servers.measured("a put each second"):
        servers.trickle(puts(60))
    with servers.measured("1,000 puts in a row"):
        servers.trickle(puts(1000), 0.0)
    with servers.measured("eight puts each second, whose new leases expire after 30 s"):
        new = range(10 * LEASES, 10 * LEASES + 1000)
        servers.trickle(([grant(lease, 30), put(lease, lease)] for lease in new), 1 / 8)
    before = servers.deltas()
    with servers.measured("all leases are replaced"):
        revoked = (("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease)) for lease in range(1, LEASES + 1))
        granted = map(grant, range(LEASES + 1, 2 * LEASES + 1))
        servers.send(chain.from_iterable(zip(granted, revoked, strict=True)))
        servers.trickle(checkpointed)
    assert before, "the leases are in delta files"
    assert not before & servers.deltas(), "the measurement includes a merge of the oldest file"
    assert max(servers.ratios.values()) <= 1, servers.ratios


def test_beside_10_000_users_and_roles(servers: Servers) -> None:
    def add_user(name: str) -> Call:
        return "Auth/UserAdd", pb.AuthUserAddRequest(name=name, options={"no_password": True})

    names = [f"tenant-{number}" for number in range(10_000)]
    with servers.measured("10,000 users and roles are added"):
        servers.send(map(add_user, names))
        servers.send(("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name)) for name in names)
    with servers.measured("a put each second"):
        servers.trickle(puts(60))
    with servers.measured("a put, a user and a permission each second"):
        permission = auth_pb2.Permission(key=b"/key/", range_end=b"/key0")
        granted = (pb.AuthRoleGrantPermissionRequest(name=name, perm=permission) for name in names[:60])
        servers.trickle(
            [put(0), add_user(f"new-{request.name}"), ("Auth/RoleGrantPermission", request)] for request in granted
        )
    assert max(servers.ratios.values()) <= 1, servers.ratios


def test_beside_500_000_keys_with_compacted_versions(servers: Servers) -> None:
    def txns(keys: range) -> list[Call]:
        operations = [pb.RequestOp(request_put={"key": b"/many/%07d" % key, "value": bytes(100)}) for key in keys]
        return [("KV/Txn", pb.TxnRequest(success=operations[at : at + 125])) for at in range(0, len(keys), 125)]

    written = [*txns(range(500_000)), *txns(range(0, 500_000, 10)), put(0)]
    servers.send(written, concurrent=1)
    servers.send([("KV/Compact", pb.CompactionRequest(revision=1 + len(written), physical=True))])
    servers.trickle(puts(20))
    with servers.measured("a put each second"):
        servers.trickle(puts(60))
    assert max(servers.ratios.values()) <= 1, servers.ratios
