"""Vulnerabilities found in etcd's access control. Each test is named after its report."""

from collections.abc import Callable

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import auth_pb2, log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.raft import Entry, EntryKind
from raftkv.store.mvcc.validate import put_cost
from raftkv.store.watch import watched_interval
from tests.support.builders.auth_world import READWRITE, RestrictedUser


def op(request: pb.PutRequest | pb.RangeRequest | pb.DeleteRangeRequest | pb.TxnRequest) -> pb.RequestOp:
    name = {"PutRequest": "put", "RangeRequest": "range", "DeleteRangeRequest": "delete_range", "TxnRequest": "txn"}
    return pb.RequestOp(**{f"request_{name[type(request).__name__]}": request})  # type: ignore[arg-type]


def deep(request: pb.RequestOp, depth: int, *, failure: bool) -> pb.TxnRequest:
    txn = pb.TxnRequest(**{"failure" if failure else "success": [request]})  # type: ignore[arg-type]
    return txn if not depth else deep(op(txn), depth - 1, failure=failure)


FORBIDDEN = [
    op(pb.RangeRequest(key=b"secret")),
    op(pb.PutRequest(key=b"secret")),
    op(pb.DeleteRangeRequest(key=b"secret")),
    op(pb.DeleteRangeRequest(key=b"own", range_end=b"z")),
    op(pb.RangeRequest(key=b"own", range_end=b"\0")),
]


@pytest.mark.parametrize("failure", [False, True])
@pytest.mark.parametrize("depth", [0, 1, 2, 7])
@pytest.mark.parametrize("case", range(len(FORBIDDEN)))
def test_cve_2026_33343_nested_transactions_are_checked(case: int, depth: int, failure: bool) -> None:
    world = RestrictedUser()
    assert not world.allows(txn=deep(FORBIDDEN[case], depth, failure=failure))
    assert world.allows(txn=deep(op(pb.PutRequest(key=b"own")), depth, failure=failure))


@pytest.mark.parametrize("depth", [0, 1, 5])
def test_cve_2026_33343_compares_of_nested_transactions_require_read_permission(depth: int) -> None:
    txn = pb.TxnRequest(compare=[pb.Compare(key=b"secret", target=pb.Compare.VALUE, value=b"s")])
    assert not RestrictedUser().allows(txn=deep(op(txn), depth, failure=True))


@pytest.mark.parametrize("depth", [0, 1, 5])
def test_cve_2026_44283_prev_kv_requires_read_permission(depth: int) -> None:
    world = RestrictedUser()
    assert not world.allows(put=pb.PutRequest(key=b"drop", prev_kv=True))
    assert not world.allows(delete_range=pb.DeleteRangeRequest(key=b"drop", prev_kv=True))
    for request in (pb.PutRequest(key=b"drop", prev_kv=True), pb.DeleteRangeRequest(key=b"drop", prev_kv=True)):
        assert not world.allows(txn=deep(op(request), depth, failure=False))
        request.prev_kv = False
        assert world.allows(txn=deep(op(request), depth, failure=False))


@pytest.mark.parametrize("depth", [0, 1, 5])
def test_cve_2026_44283_attaching_a_key_requires_permission_for_all_keys_of_the_lease(depth: int) -> None:
    world = RestrictedUser()
    foreign, own = (pb.PutRequest(key=b"own", lease=lease) for lease in (1, 2))
    assert not world.allows(put=foreign)
    assert not world.allows(txn=deep(op(foreign), depth, failure=False))
    assert world.allows(put=own)
    assert world.allows(txn=deep(op(own), depth, failure=False))
    assert not world.allows(lease_revoke=pb.LeaseRevokeRequest(ID=1))
    assert world.allows(lease_revoke=pb.LeaseRevokeRequest(ID=2))


def test_ghsa_xg4h_6gfc_h4m8_an_open_ended_watch_requires_permission_for_the_whole_range() -> None:
    world = RestrictedUser()

    def may_watch(key: bytes, range_end: bytes) -> bool:
        try:
            world.auth.check_read(world.caller(), watched_interval(pb.WatchCreateRequest(key=key, range_end=range_end)))
        except errors.PermissionDenied:
            return False
        return True

    assert may_watch(b"own", b"")
    assert not may_watch(b"own", b"\0")
    assert not may_watch(b"own", b"own\0\0")
    assert not may_watch(b"", b"\0")
    assert not may_watch(b"", b"")


@pytest.mark.parametrize("name", ["compaction", "alarm", "auth_disable", "user_add", "role_grant_permission"])
def test_cve_2026_33413_operations_on_the_cluster_require_root(name: str) -> None:
    world = RestrictedUser()
    proposal = log_pb2.Proposal()
    getattr(proposal, name).SetInParent()
    if name == "alarm":
        proposal.alarm.action = pb.AlarmRequest.DEACTIVATE
    with pytest.raises(errors.UserEmpty):
        finish(world.authorizer.check_proposal(name, proposal))
    proposal.caller.user, proposal.caller.revision = "u", world.auth.revision
    with pytest.raises(errors.PermissionDenied):
        finish(world.authorizer.check_proposal(name, proposal))
    proposal.caller.user = "root"
    finish(world.authorizer.check_proposal(name, proposal))


def test_cve_2026_33413_listing_alarms_requires_a_user() -> None:
    world = RestrictedUser()
    proposal = log_pb2.Proposal(alarm=pb.AlarmRequest(action=pb.AlarmRequest.GET))
    with pytest.raises(errors.UserEmpty):
        finish(world.authorizer.check_proposal("alarm", proposal))
    proposal.caller.user, proposal.caller.revision = "nobody", world.auth.revision
    with pytest.raises(errors.PermissionDenied):
        finish(world.authorizer.check_proposal("alarm", proposal))
    proposal.caller.user = "u"
    finish(world.authorizer.check_proposal("alarm", proposal))


def test_an_operation_without_a_rule_is_refused() -> None:
    proposal = log_pb2.Proposal()
    proposal.caller.user, proposal.caller.revision = "root", 1000
    with pytest.raises(errors.PermissionDenied):
        finish(RestrictedUser().authorizer.check_proposal("something_new", proposal))


def test_every_operation_of_the_log_has_a_rule() -> None:
    """Without a caller, only operations proposed by members themselves pass, and logins, whose password has been
    checked."""
    world = RestrictedUser()
    passed = set()
    for field in log_pb2.Proposal.DESCRIPTOR.oneofs_by_name["operation"].fields:
        proposal = log_pb2.Proposal()
        getattr(proposal, field.name).SetInParent()
        try:
            finish(world.authorizer.check_proposal(field.name, proposal))
        except errors.UserEmpty:
            continue
        passed.add(field.name)
    assert passed == {"member_attributes", "lease_expiry", "lease_checkpoints", "log_in"}


def test_pr_15815_the_keys_of_a_lease_require_read_permission() -> None:
    world = RestrictedUser()
    with pytest.raises(errors.PermissionDenied):
        world.authorizer.check_keys_read(world.caller(), [b"own", b"secret"])
    world.authorizer.check_keys_read(world.caller(), [b"own"])


def test_renewing_a_lease_requires_the_same_permissions_as_revoking_it() -> None:
    world = RestrictedUser()
    with pytest.raises(errors.PermissionDenied):
        finish(world.authorizer.check_renewal(world.caller(), 1))
    finish(world.authorizer.check_renewal(world.caller(), 2))


def no_caller(proposal: log_pb2.Proposal) -> None:
    """Leave the caller empty, as in a request without authentication."""


def old_caller(proposal: log_pb2.Proposal) -> None:
    proposal.caller.user, proposal.caller.revision = "u", 1


@pytest.mark.parametrize("forge", [no_caller, old_caller])
@pytest.mark.parametrize("alarm", [pb.NONE, pb.NOSPACE, pb.CORRUPT])
def test_pr_22386_permissions_are_checked_during_an_alarm(
    alarm: pb.AlarmType, forge: Callable[[log_pb2.Proposal], None]
) -> None:
    world = RestrictedUser()
    if alarm != pb.NONE:
        world.state.alarms.apply(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=alarm))
    proposals = [log_pb2.Proposal(id=1, delete_range=pb.DeleteRangeRequest(key=b"own", range_end=b"\0"))]
    proposals.append(log_pb2.Proposal(id=2, lease_revoke=pb.LeaseRevokeRequest(ID=1)))
    proposals.append(log_pb2.Proposal(id=3, auth_disable=pb.AuthDisableRequest()))
    for proposal in proposals:
        forge(proposal)
    revision = world.store.revision
    finish(world.state.apply(Entry(1, 1, EntryKind.NORMAL, log_pb2.Batch(proposals=proposals).SerializeToString())))
    assert world.state.index == 1
    assert world.store.revision == revision
    assert world.auth.enabled
    assert world.leases.get(1) is not None


def test_pr_15619_a_role_without_permissions_grants_nothing() -> None:
    """Missing or empty permissions used to crash members when they looked up the permissions of a user."""
    world = RestrictedUser()
    for role in ("none", "emptied", "of nothing"):
        world.auth.role_add(role)
    permission = auth_pb2.Permission(permType=READWRITE, key=b"x", range_end=b"\0")
    world.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="emptied", perm=permission))
    world.auth.role_revoke_permission("emptied", b"x", b"\0")
    for key, end in ((b"", b"\0"), (b"", b""), (b"z", b"a"), (b"z", b"z")):
        empty = auth_pb2.Permission(permType=READWRITE, key=key, range_end=end)
        with pytest.raises(errors.InvalidAuthMgmt):
            world.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="of nothing", perm=empty))
    for user, role in (("a", "none"), ("b", "emptied"), ("c", "of nothing")):
        world.auth.user_add(pb.AuthUserAddRequest(name=user), b"")
        world.auth.user_grant_role(user, role)
    for user in "abc":
        for key, end in ((b"own", b""), (b"a", b"z"), (b"z", b"a"), (b"m", b"m"), (b"", b"\0"), (b"\0", b"\0")):
            with pytest.raises(errors.PermissionDenied):
                world.authorizer.check_range(world.caller(user), pb.RangeRequest(key=key, range_end=end))


@pytest.mark.parametrize("failure", [False, True])
@pytest.mark.parametrize("depth", [0, 1, 7])
def test_pr_22139_puts_in_nested_transactions_count_towards_the_quota(depth: int, failure: bool) -> None:
    put = op(pb.PutRequest(key=b"own", value=b"v" * 10_000))
    assert put_cost(deep(put, depth, failure=failure)) == put_cost(pb.TxnRequest(success=[put])) > 10_000
    world = RestrictedUser()
    full = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE)
    world.state.alarms.apply(full)
    revision = world.store.revision
    proposal = log_pb2.Proposal(id=1, txn=deep(put, depth, failure=failure))
    proposal.caller.user, proposal.caller.revision = "u", world.auth.revision
    entry = Entry(1, 1, EntryKind.NORMAL, log_pb2.Batch(proposals=[proposal]).SerializeToString())
    finish(world.state.apply(entry))
    assert (world.state.index, world.store.revision) == (1, revision)
