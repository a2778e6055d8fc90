"""Permissions compared with etcd: both servers have the same users and roles, and get the same random requests.

The responses and errors must be equal, except that a user who may write no key cannot revoke the leases of others.

Guarantees: etcd-responses.
"""

from collections import Counter
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv import errors
from raftkv.client import rpcs
from raftkv.pb import rpc_pb2 as pb
from tests.support.builders.auth_cases import KEYS, Cases, Permission, Request, allowed
from tests.support.programs.etcd_programs import required
from tests.support.programs.servers import serve
from tests.support.users import CHEAP

pytestmark = required

ROLES, USERS, LEASES = 6, 8, (1, 2, 3)
CASES_PER_SETUP = 200
"""Number of requests before all roles get new permissions."""
LEASE_REVOKE: rpcs.Rpc[Any, Any] = rpcs.LEASE_REVOKE
PATHS: dict[type[Request], rpcs.Rpc[Any, Any]] = {
    pb.RangeRequest: rpcs.RANGE,
    pb.PutRequest: rpcs.PUT,
    pb.DeleteRangeRequest: rpcs.DELETE_RANGE,
    pb.TxnRequest: rpcs.TXN,
    pb.LeaseRevokeRequest: LEASE_REVOKE,
}


class Server:
    """A server that is called with explicit tokens, because the client is not tested here."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.insecure_channel(endpoint)
        self._tokens: dict[str, str] = {}

    def call(self, user: str, rpc_: rpcs.Rpc[Any, Any], request: Any) -> Any:
        """Return the response, or the text of the error."""
        for _ in range(2):
            method = self._channel.unary_unary(
                rpc_.path,
                request_serializer=rpc_.request.SerializeToString,
                response_deserializer=rpc_.response.FromString,
            )
            token = self._tokens.get(user)
            try:
                return method(request, timeout=60, metadata=(("token", token),) if token else ())
            except grpc.RpcError as error:
                details = str(error.details())  # type: ignore[attr-defined]
                if details != errors.InvalidAuthToken.TEXT:
                    return details
            self.log_in(user)
        raise AssertionError("a new token is invalid")

    def do(self, user: str, rpc_: rpcs.Rpc[Any, Any], request: Any) -> Any:
        answer = self.call(user, rpc_, request)
        assert not isinstance(answer, str), (answer, request)
        return answer

    def log_in(self, user: str) -> None:
        self._tokens.pop(user, None)
        request = pb.AuthenticateRequest(name=user, password=f"s3cret of {user}")
        self._tokens[user] = self.do("", rpcs.AUTHENTICATE, request).token

    def close(self) -> None:
        self._channel.close()


class Pair:
    """etcd and raftkv in the same state."""

    def __init__(self, etcd: Server, raftkv: Server, seed: int) -> None:
        self.servers = etcd, raftkv
        self.cases = Cases(seed, empty_ranges=False)
        self.roles: dict[str, list[Permission]] = {f"r{number}": [] for number in range(ROLES)}
        self.granted: dict[str, list[Permission]] = {}
        self.outcomes: Counter[str] = Counter()
        self.users: dict[str, list[str]] = {}

    def both(self, user: str, rpc_: rpcs.Rpc[Any, Any], request: Any) -> None:
        for server in self.servers:
            server.do(user, rpc_, request)

    def set_up(self) -> None:
        """Create the users and roles, and enable authentication."""
        rng = self.cases.rng
        self.both("", rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name="root"))
        for role in self.roles:
            self.both("", rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=role))
        for user in ("root", *(f"u{number}" for number in range(USERS))):
            self.both("", rpcs.USER_ADD, pb.AuthUserAddRequest(name=user, password=f"s3cret of {user}"))
            self.users[user] = rng.sample(sorted(self.roles), rng.randrange(1, 4)) if user != "root" else ["root"]
            for role in self.users[user]:
                self.both("", rpcs.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=user, role=role))
        self.both("", rpcs.AUTH_ENABLE, pb.AuthEnableRequest())
        for server in self.servers:
            for user in self.users:
                server.log_in(user)
        del self.users["root"]

    def new_permissions(self) -> None:
        for role, old in self.roles.items():
            for one in old:
                request = pb.AuthRoleRevokePermissionRequest(role=role, key=one.key, range_end=one.range_end)
                self.both("root", rpcs.ROLE_REVOKE_PERMISSION, request)
            self.roles[role] = self.cases.permissions()
            for one in self.roles[role]:
                grant = pb.AuthRoleGrantPermissionRequest(name=role, perm=one)
                self.both("root", rpcs.ROLE_GRANT_PERMISSION, grant)
        self.granted = {user: [one for role in roles for one in self.roles[role]] for user, roles in self.users.items()}

    def attach(self) -> None:
        """Grant the leases and attach some keys."""
        for lease in LEASES:
            for server in self.servers:
                server.call("root", rpcs.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=100_000))
            for key in self.cases.rng.sample(KEYS, self.cases.rng.randrange(3)):
                self.both("root", rpcs.PUT, pb.PutRequest(key=key, lease=lease))

    def attached(self) -> dict[int, list[bytes]]:
        requests = [pb.LeaseTimeToLiveRequest(ID=lease, keys=True) for lease in LEASES]
        answers = [self.servers[1].do("root", rpcs.LEASE_TIME_TO_LIVE, one) for one in requests]
        return {answer.ID: list(answer.keys) for answer in answers}

    def compare(self) -> None:
        request = self.cases.request()
        user = self.cases.rng.choice(sorted(self.users))
        attached = self.attached() if b"lease" in str(request).encode() or "ID" in str(request) else {}
        expected = allowed(self.granted[user], request, attached)
        path = PATHS[type(request)]
        ours = self.servers[1].call(user, path, request)
        may_write = any(one.permType != Permission.READ for one in self.granted[user])
        if isinstance(request, pb.LeaseRevokeRequest) and request.ID in LEASES and not may_write:
            assert ours == errors.PermissionDenied.TEXT
            self.outcomes[ours] += 1
            return
        theirs = self.servers[0].call(user, path, request)
        for answer in (theirs, ours):
            if not isinstance(answer, str):
                answer.header.Clear()
        assert ours == theirs, (user, self.granted[user], request)
        if isinstance(ours, str):
            assert (ours == errors.PermissionDenied.TEXT) <= (not expected)
            self.outcomes[ours] += 1
        else:
            assert expected
            self.outcomes["allowed"] += 1
            if isinstance(request, pb.LeaseRevokeRequest):
                self.attach()


def run(tmp_path: Path, cases: int, seed: int) -> Counter[str]:
    with (
        serve("etcd", tmp_path / "etcd", flags=CHEAP) as theirs,
        serve("raftkv", tmp_path / "raftkv", flags=CHEAP) as ours,
    ):
        pair = Pair(Server(theirs), Server(ours), seed)
        try:
            pair.set_up()
            for number in range(cases):
                if not number % CASES_PER_SETUP:
                    pair.new_permissions()
                    pair.attach()
                pair.compare()
        finally:
            for server in pair.servers:
                server.close()
    assert sum(pair.outcomes.values()) == cases
    assert pair.outcomes["allowed"] > cases // 10
    assert pair.outcomes[errors.PermissionDenied.TEXT] > cases // 10
    return pair.outcomes


def test_permissions_match_etcd(tmp_path: Path) -> None:
    run(tmp_path, 600, 1)


@pytest.mark.soak
def test_permissions_match_etcd_for_20000_requests(tmp_path: Path) -> None:
    print(run(tmp_path, 20_000, 2))
