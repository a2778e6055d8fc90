"""Which RPCs have which traits. Many are security rules, so a change of the table must be repeated here."""

import pytest

from raftkv import errors
from raftkv.load.policy import Priority
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.api.services import method_kinds
from raftkv.server.interceptors.call_checks import check_learner_support
from raftkv.server.rpcs import RPCS, Retry, Rule, Traits

HEALTH = "Health/Check Health/List Health/Watch"
STANDARD = f"{HEALTH} ServerReflectionInfo"

ACCESS = {
    Rule.ANYONE: f"Authenticate AuthStatus {STANDARD}",
    Rule.USER: "MemberList LeaseGrant Status Timeline Relay",
    Rule.KEYS: """Range RangeStream Put DeleteRange Txn LeaseRevoke LeaseTimeToLive LeaseLeases
        Lock Unlock Campaign Proclaim Leader Observe Resign""",
    Rule.EACH_REQUEST: "Watch LeaseKeepAlive",
    Rule.ROOT: """UserList RoleList MemberAdd MemberRemove MemberUpdate MemberPromote
        Defragment Downgrade Hash HashKV Snapshot MoveLeader Reconcile Top""",
    Rule.ROOT_APPLIED: """Compact AuthEnable AuthDisable UserAdd UserDelete UserChangePassword UserGrantRole
        UserRevokeRole RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission""",
    Rule.ROOT_TO_CHANGE: "Alarm",
    Rule.ROOT_OR_SELF: "UserGet RoleGet",
}
EXCEPTIONS = {
    ("audited", False): STANDARD,
    ("relayed", True): "Status Alarm HashKV Defragment MoveLeader Top",
    ("go_retry", Retry.RESUME): "Watch LeaseKeepAlive",
    ("go_retry", Retry.NEVER): "RangeStream Snapshot Observe",
    ("waits", False): f"Status MemberList Relay Top {HEALTH}",
    ("needs_data", False): f"Status {STANDARD}",
    ("saves_history", True): "Authenticate Snapshot",
    ("priority", Priority.URGENT): "LeaseKeepAlive LeaseRevoke Health/Check DeleteRange Compact",
    ("priority", Priority.LOCK): "Lock Campaign Observe Health/Watch",
    ("overtakes", True): "LeaseKeepAlive LeaseRevoke Health/Check",
    ("long", True): """Lock Campaign Observe Snapshot Defragment Hash HashKV Compact MoveLeader Reconcile Relay Top
        Authenticate UserAdd UserChangePassword""",
    ("key", (1,)): "Range RangeStream Put DeleteRange Lock Unlock Campaign Leader Observe",
    ("key", (1, 1)): "Proclaim Resign",
}
SERIALIZABLE = pb.RangeRequest(key=b"k", serializable=True).SerializeToString()


def names(selects):
    """Return the names of the selected RPCs. Those of health checks have a prefix, because Watch is taken."""
    paths = [path for path, traits in RPCS.items() if selects(traits)]
    return {("Health/" if ".Health/" in path else "") + path.rpartition("/")[2] for path in paths}


def test_the_table_has_exactly_the_rpcs_that_are_served():
    assert RPCS.keys() == method_kinds().keys()


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Put", "/raftkvpb.Members/Top", "/grpc.health.v1.Health/List"])
def test_an_rpc_without_a_row_is_not_served(path, monkeypatch):
    monkeypatch.delitem(RPCS, path)
    with pytest.raises(RuntimeError, match=f"no row for {path}$"):
        method_kinds()


def test_a_row_must_name_its_access_rule_and_is_audited_by_default():
    with pytest.raises(TypeError, match="access"):
        Traits()
    assert Traits(Rule.ROOT).audited


@pytest.mark.parametrize("rule", Rule)
def test_the_rpcs_with_an_access_rule(rule):
    assert names(lambda traits: traits.access is rule) == set(ACCESS[rule].split())


@pytest.mark.parametrize(("trait", "value"), EXCEPTIONS)
def test_the_rpcs_that_differ_from_a_default(trait, value):
    assert names(lambda traits: getattr(traits, trait) == value) == set(EXCEPTIONS[trait, value].split())


def test_the_rpcs_that_need_no_quorum():
    """An empty Txn or MemberList needs none either. test_drain.py has the requests that do."""
    always = {"Status", "Snapshot", "Hash", "HashKV", "Defragment", "MoveLeader", "LeaseLeases", "Relay", "Top"}
    assert names(lambda traits: traits.local(b"")) == always | {"Txn", "MemberList"}


def test_the_rpcs_that_a_learner_serves():
    always = {"Status", "Snapshot", "Relay", "Top"}
    assert names(lambda traits: traits.learner(b"")) == always
    assert names(lambda traits: traits.learner(SERIALIZABLE)) == always | {"Range"}
    with pytest.raises(errors.NotSupportedForLearner):
        check_learner_support("/etcdserverpb.KV/Range", b"\xff")
