"""A member writes no more to its disk than etcd, however many leases, users, roles or compacted versions it holds.

Both servers get the same requests in the same run. The figure is `write_bytes` of /proc/PID/io, which counts the
pages that go to the disk. Where puts are measured, `wchar` is compared too: the bytes of all writes, also to sockets.
tests/unit/store/engine/test_deltas.py has the deterministic form.
"""

import contextlib
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.lease.lessor import ALIGNED_CHECKPOINT_SECONDS, LONGEST_CHECKPOINT_SECONDS
from raftkv.testing import MemberProcess, until
from tests.support.benchmark_command import needs_h2load
from tests.support.programs import etcd_programs
from tests.support.programs.processes import cluster

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600), etcd_programs.required]

LEASES = 100_000
DAY_SECONDS = 86_400
CALL_SECONDS = 300.0
CONCURRENT_CALLS = 64
type Call = tuple[str, Any]
"""The name of a method, and its request."""


def io_counters(member: MemberProcess) -> dict[str, int]:
    lines = Path(f"/proc/{member.pid}/io").read_text().splitlines()
    return {name: int(value) for name, value in (line.split(": ") for line in lines)}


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

    def grant(self, count: int, ttl: int) -> None:
        """Grant many leases with h2load, which takes much less CPU time than a client in Python."""
        request = pb.LeaseGrantRequest(TTL=ttl).SerializeToString()
        for member in self._members:
            body = member.directory / "request"
            body.write_bytes(len(request).to_bytes(5, "big") + request)
            options = [f"-n{count}", f"-m{CONCURRENT_CALLS}", f"-d{body}", "-Hcontent-type: application/grpc"]
            url = f"http://{member.endpoint}/etcdserverpb.Lease/LeaseGrant"
            subprocess.run(["h2load", *options, "-Hte: trailers", url], check=True, capture_output=True)

    def lease_counts(self) -> set[int]:
        """Return the numbers of leases on the two servers."""
        answers = (channel.unary_unary("/etcdserverpb.Lease/LeaseLeases")(b"") for channel in self._channels)
        return {len(pb.LeaseLeasesResponse.FromString(answer).leases) for answer in answers}

    def trickle(self, steps: Iterable[list[Call]], pause_seconds: float = 1.0) -> None:
        for calls in steps:
            self.send(calls, concurrent=1)
            time.sleep(pause_seconds)

    @contextlib.contextmanager
    def measured(self, what: str, *, of_puts: bool = True) -> Iterator[None]:
        before = list(map(io_counters, self._members))
        yield
        # Include the flush of the last requests.
        time.sleep(3.0)
        after = list(map(io_counters, self._members))
        for name in ("write_bytes", "wchar"):
            ours, theirs = (end[name] - start[name] for start, end in zip(before, after, strict=True))
            assert theirs, "the file system of the temporary directory does not count written bytes"
            if of_puts or name == "write_bytes":
                self.ratios[f"{what}: {name}"] = ours / theirs
            print(f"{what}: {name} {ours / 1e6:.2f} MB, etcd {theirs / 1e6:.2f} MB ({ours / theirs:.2f})", flush=True)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with (
        cluster(tmp_path, 1) as ours,
        etcd_programs.etcd_cluster(tmp_path, 1) as theirs,
        contextlib.ExitStack() as stack,
    ):
        members = [ours.members[0], theirs.members[0]]
        yield Servers(members, [stack.enter_context(grpc.insecure_channel(one.endpoint)) for one in members])


def put(number: int, lease: int = 0) -> Call:
    return "KV/Put", pb.PutRequest(key=b"/key/%d" % (number % 100), value=b"v", lease=lease)


def puts(count: int) -> list[list[Call]]:
    return [[put(number)] for number in range(count)]


@needs_h2load
def test_beside_100_000_leases(servers: Servers) -> None:
    # Unlike etcd, raftkv logs a checkpoint of each idle lease once. That is a cost of its grant.
    with servers.measured("100,000 grants and their checkpoints", of_puts=False):
        servers.grant(LEASES, DAY_SECONDS)
        servers.trickle(puts(int(LONGEST_CHECKPOINT_SECONDS + ALIGNED_CHECKPOINT_SECONDS) + 10))
    assert servers.lease_counts() == {LEASES}, "h2load does not report the status of a gRPC call"
    with servers.measured("a put each second"):
        servers.trickle(puts(60))
    with servers.measured("3,000 puts in a row"):
        servers.trickle(puts(3000), 0.0)
    with servers.measured("eight puts each second, whose new leases expire after 30 s"):
        grants = (pb.LeaseGrantRequest(ID=lease, TTL=30) for lease in range(1, 801))
        servers.trickle(([("Lease/LeaseGrant", one), put(one.ID, one.ID)] for one in grants), 1 / 8)
    before = servers.deltas()
    with servers.measured("120,000 more leases are granted, and expire", of_puts=False):
        servers.grant(120_000, 120)
        until(lambda: servers.lease_counts() == {LEASES}, "the new leases have expired", 1800.0, pause=20.0)
    assert before, "the leases are in delta files"
    assert not before & servers.deltas(), "the measurement includes a merge of the oldest file"
    assert max(servers.ratios.values()) <= 1, servers.ratios


def test_beside_1_000_users_and_10_000_roles(servers: Servers) -> None:
    def add_user(name: str) -> Call:
        return "Auth/UserAdd", pb.AuthUserAddRequest(name=name, options={"no_password": True})

    names = [f"tenant-{number}" for number in range(10_000)]
    servers.send(("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name)) for name in names)
    # For each new user, etcd reads all others again.
    with servers.measured("1,000 users are added"):
        servers.send(map(add_user, names[:1000]), concurrent=1)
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
