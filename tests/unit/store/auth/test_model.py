"""Permission checks compared with the model in `auth_cases`, for random users and nested requests."""

from collections import Counter

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.auth import AuthStore, Caller
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.builders.auth_cases import KEYS, Cases, Permission, Request, allowed

USERS = 6
REQUESTS = 100
"""Number of requests for each random set of users."""


class RandomUsers:
    """Random users and roles, and leases with keys."""

    def __init__(self, seed: int) -> None:
        self.cases = Cases(seed)
        rng = self.cases.rng
        self.attached = {lease: rng.sample(KEYS, rng.randrange(4)) for lease in (1, 2, 3)}
        self.store = AuthStore(Store(Backend()))
        self.store.load()
        self.authorizer = Authorizer(self.store, lambda lease: self.attached.get(lease, ()), lambda lease: (b"", None))
        roles = {f"r{number}": self.cases.permissions() for number in range(4)}
        for role, permissions in roles.items():
            self.store.role_add(role)
            for permission in permissions:
                self.store.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))
        self.granted: dict[str, list[Permission]] = {}
        for number in range(USERS):
            name = f"u{number}"
            self.store.user_add(pb.AuthUserAddRequest(name=name), b"")
            assigned = rng.sample(sorted(roles), rng.randrange(1, 4))
            for role in assigned:
                self.store.user_grant_role(name, role)
            self.granted[name] = [permission for role in assigned for permission in roles[role]]

    def permits(self, user: str, request: Request) -> bool:
        """Return whether the request is permitted: when its entry is applied, or when a range is read."""
        proposal = log_pb2.Proposal()
        proposal.caller.user, proposal.caller.revision = user, self.store.revision
        try:
            if isinstance(request, pb.RangeRequest):
                self.authorizer.check_range(Caller(user, self.store.revision), request)
                return True
            if isinstance(request, pb.PutRequest):
                proposal.put.CopyFrom(request)
            elif isinstance(request, pb.DeleteRangeRequest):
                proposal.delete_range.CopyFrom(request)
            elif isinstance(request, pb.TxnRequest):
                proposal.txn.CopyFrom(request)
            else:
                proposal.lease_revoke.CopyFrom(request)
            finish(self.authorizer.check_proposal(proposal.WhichOneof("operation") or "", proposal))
        except errors.PermissionDenied:
            return False
        return True


def compare(seed: int) -> Counter[tuple[str, bool]]:
    world = RandomUsers(seed)
    counts: Counter[tuple[str, bool]] = Counter()
    for _ in range(REQUESTS):
        user, request = world.cases.rng.choice(sorted(world.granted)), world.cases.request()
        expected = allowed(world.granted[user], request, world.attached)
        assert world.permits(user, request) is expected, (world.granted[user], request, world.attached)
        counts[type(request).__name__, expected] += 1
    return counts


def compare_many(cases: int) -> None:
    counts: Counter[tuple[str, bool]] = Counter()
    for seed in range(cases // REQUESTS):
        counts += compare(seed)
    # Each kind of request was allowed and denied often enough to be significant.
    assert len(counts) == 10
    assert min(counts.values()) > cases // 200


@pytest.mark.slow
def test_permissions_match_the_model() -> None:
    """Guarantees: enforced-roles."""
    compare_many(5_000)


@pytest.mark.soak
def test_permissions_match_the_model_for_200000_requests() -> None:
    compare_many(200_000)


@pytest.mark.parametrize("seed", range(20))
def test_root_has_all_permissions(seed: int) -> None:
    world = RandomUsers(seed)
    world.store.user_add(pb.AuthUserAddRequest(name="admin"), b"")
    world.store.user_grant_role("admin", "root")
    assert all(world.permits("admin", world.cases.request()) for _ in range(50))
