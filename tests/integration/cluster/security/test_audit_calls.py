"""The audit log has a line for each call of the API, with the user, the keys, the revision and the result.

There is a case for each RPC in `RPCS`. A new RPC fails here until it has one.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.client._core.tls import ClientTls
from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb import v3election_pb2 as election
from raftkv.pb import v3lock_pb2 as lock
from raftkv.pb.backup_pb2 import TimelineRequest
from raftkv.pb.descriptors import POOL
from raftkv.pb.members_pb2 import ReconcileRequest, RelayRequest, TopRequest
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.server.rpcs import RPCS, Rule
from tests.integration.cluster.audit_log import await_line, lines
from tests.support.certificates import Authority
from tests.support.programs.processes import Cluster, cluster
from tests.support.users import CHEAP, PASSWORD, set_up

VALUE = b"s3cret-value"
KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
CLUSTER, MAINTENANCE = "/etcdserverpb.Cluster/", "/etcdserverpb.Maintenance/"
LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
READ = auth_pb2.Permission.READ
LEARNER = "http://127.0.0.1:1"


class Call(NamedTuple):
    """A call to make before or after the tested one."""

    path: str
    request: Message


@dataclass(frozen=True)
class Case:
    """A request, its recorded part, and the calls to make before and after it."""

    request: Message | Callable[[Any], Message]
    """May be computed from the response to the last call of `before`."""
    recorded: dict[str, Any] | Callable[[Any], dict[str, Any]]
    before: Sequence[Call] = ()
    after: Callable[[Any], Call] | None = None
    code: str = "OK"


def user(name: str) -> Call:
    return Call(AUTH + "UserAdd", pb.AuthUserAddRequest(name=name, password=PASSWORD))


def role(name: str) -> Call:
    return Call(AUTH + "RoleAdd", pb.AuthRoleAddRequest(name=name))


def lease(number: int) -> Call:
    return Call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=number, TTL=1000))


def put(key: bytes) -> Call:
    return Call(KV + "Put", pb.PutRequest(key=key, value=VALUE))


def granted(name: str, to: str) -> Call:
    return Call(AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user=to, role=name))


def learner() -> Call:
    return Call(CLUSTER + "MemberAdd", pb.MemberAddRequest(peerURLs=[LEARNER], isLearner=True))


def removed(added: pb.MemberAddResponse) -> Call:
    return Call(CLUSTER + "MemberRemove", pb.MemberRemoveRequest(ID=added.member.ID))


def campaigning(name: bytes, number: int) -> Sequence[Call]:
    """Return the calls that win an election with a new lease. The election's key is named after both."""
    return [lease(number), Call(ELECTION + "Campaign", election.CampaignRequest(name=name, lease=number, value=VALUE))]


def permitted(name: str) -> pb.AuthRoleGrantPermissionRequest:
    permission = auth_pb2.Permission(permType=READ, key=b"p", range_end=b"q")
    return pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)


TXN = pb.TxnRequest(
    compare=[pb.Compare(key=b"audit/t", target=pb.Compare.VALUE, value=VALUE)],
    success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"audit/gone"))],
    failure=[pb.RequestOp(request_put=pb.PutRequest(key=b"audit/t", value=VALUE))],
)
RECORDED_TXN = {
    "compare": [{"key": "audit/t"}],
    "success": [{"request_delete_range": {"key": "audit/gone"}}],
    "failure": [{"request_put": {"key": "audit/t"}}],
}
PERMISSION = {"permType": "READ", "key": "p", "range_end": "q"}

CHANGES: dict[str, Case] = {
    KV + "Put": Case(pb.PutRequest(key=b"audit/a", value=VALUE), {"key": "audit/a"}),
    KV + "DeleteRange": Case(
        pb.DeleteRangeRequest(key=b"audit/d", range_end=b"audit/e", prev_kv=True),
        {"key": "audit/d", "range_end": "audit/e", "prev_kv": True},
        before=[put(b"audit/d")],
    ),
    KV + "Txn": Case(TXN, RECORDED_TXN),
    KV + "Compact": Case(
        pb.CompactionRequest(revision=2, physical=True), {"revision": 2, "physical": True}, before=[put(b"audit/k")]
    ),
    LEASE + "LeaseGrant": Case(pb.LeaseGrantRequest(ID=101, TTL=1000), {"ID": 101, "TTL": 1000}),
    LEASE + "LeaseRevoke": Case(pb.LeaseRevokeRequest(ID=102), {"ID": 102}, before=[lease(102)]),
    LEASE + "LeaseKeepAlive": Case(pb.LeaseKeepAliveRequest(ID=103), {"ID": 103}, before=[lease(103)]),
    LOCK + "Lock": Case(lock.LockRequest(name=b"audit/l", lease=104), {"name": "audit/l", "lease": 104}, [lease(104)]),
    LOCK + "Unlock": Case(lock.UnlockRequest(key=b"audit/u"), {"key": "audit/u"}, before=[put(b"audit/u")]),
    ELECTION + "Campaign": Case(
        election.CampaignRequest(name=b"audit/c", lease=105, value=VALUE),
        {"name": "audit/c", "lease": 105},
        [lease(105)],
    ),
    ELECTION + "Proclaim": Case(
        lambda campaigned: election.ProclaimRequest(leader=campaigned.leader, value=VALUE),
        {"leader": {"name": "audit/p", "key": "audit/p/6c", "lease": 108}},
        before=campaigning(b"audit/p", 108),
    ),
    ELECTION + "Resign": Case(
        lambda campaigned: election.ResignRequest(leader=campaigned.leader),
        {"leader": {"name": "audit/r", "key": "audit/r/6d", "lease": 109}},
        before=campaigning(b"audit/r", 109),
    ),
    CLUSTER + "MemberAdd": Case(learner().request, {"peerURLs": [LEARNER], "isLearner": True}, after=removed),
    CLUSTER + "MemberUpdate": Case(
        lambda added: pb.MemberUpdateRequest(ID=added.member.ID, peerURLs=[LEARNER + "1"]),
        lambda added: {"ID": added.member.ID, "peerURLs": [LEARNER + "1"]},
        before=[learner()],
        after=removed,
    ),
    "/raftkvpb.Members/Reconcile": Case(
        ReconcileRequest(members=[pb.Member(name="x", peerURLs=[LEARNER])], allow_removal=True),
        {"members": [{"name": "x", "peerURLs": [LEARNER]}], "allow_removal": True},
        code="FailedPrecondition",
    ),
    CLUSTER + "MemberPromote": Case(
        lambda added: pb.MemberPromoteRequest(ID=added.member.ID),
        lambda added: {"ID": added.member.ID},
        before=[learner()],
        after=removed,
        code="FailedPrecondition",
    ),
    CLUSTER + "MemberRemove": Case(
        lambda added: removed(added).request, lambda added: {"ID": added.member.ID}, before=[learner()]
    ),
    MAINTENANCE + "Alarm": Case(
        pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE),
        {"action": "DEACTIVATE", "alarm": "NOSPACE"},
    ),
    MAINTENANCE + "Defragment": Case(pb.DefragmentRequest(), {}),
    MAINTENANCE + "Downgrade": Case(
        pb.DowngradeRequest(action=pb.DowngradeRequest.CANCEL), {"action": "CANCEL"}, code="FailedPrecondition"
    ),
    MAINTENANCE + "MoveLeader": Case(pb.MoveLeaderRequest(targetID=7), {"targetID": 7}, code="FailedPrecondition"),
    AUTH + "Authenticate": Case(pb.AuthenticateRequest(name="root", password=PASSWORD), {"name": "root"}),
    AUTH + "AuthEnable": Case(pb.AuthEnableRequest(), {}),
    AUTH + "AuthDisable": Case(
        pb.AuthDisableRequest(), {}, after=lambda _: Call(AUTH + "AuthEnable", pb.AuthEnableRequest())
    ),
    AUTH + "UserAdd": Case(pb.AuthUserAddRequest(name="u1", password=PASSWORD), {"name": "u1"}),
    AUTH + "UserDelete": Case(pb.AuthUserDeleteRequest(name="u2"), {"name": "u2"}, before=[user("u2")]),
    AUTH + "UserChangePassword": Case(
        pb.AuthUserChangePasswordRequest(name="u3", password="s3cret-new"), {"name": "u3"}, before=[user("u3")]
    ),
    AUTH + "UserGrantRole": Case(
        pb.AuthUserGrantRoleRequest(user="u4", role="r4"), {"user": "u4", "role": "r4"}, before=[user("u4"), role("r4")]
    ),
    AUTH + "UserRevokeRole": Case(
        pb.AuthUserRevokeRoleRequest(name="u5", role="r5"),
        {"name": "u5", "role": "r5"},
        before=[user("u5"), role("r5"), granted("r5", to="u5")],
    ),
    AUTH + "RoleAdd": Case(pb.AuthRoleAddRequest(name="r6"), {"name": "r6"}),
    AUTH + "RoleDelete": Case(pb.AuthRoleDeleteRequest(role="r7"), {"role": "r7"}, before=[role("r7")]),
    AUTH + "RoleGrantPermission": Case(permitted("r8"), {"name": "r8", "perm": PERMISSION}, before=[role("r8")]),
    AUTH + "RoleRevokePermission": Case(
        pb.AuthRoleRevokePermissionRequest(role="r9", key=b"p", range_end=b"q"),
        {"role": "r9", "key": "p", "range_end": "q"},
        before=[role("r9"), Call(AUTH + "RoleGrantPermission", permitted("r9"))],
    ),
}
READS: dict[str, Case] = {
    KV + "Range": Case(pb.RangeRequest(key=b"a", range_end=b"b", limit=5), {"key": "a", "range_end": "b", "limit": 5}),
    KV + "RangeStream": Case(pb.RangeRequest(key=b"a", range_end=b"b"), {"key": "a", "range_end": "b"}),
    "/etcdserverpb.Watch/Watch": Case(
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"w", range_end=b"x", start_revision=5)),
        {"create_request": {"key": "w", "range_end": "x", "start_revision": 5}},
    ),
    LEASE + "LeaseTimeToLive": Case(pb.LeaseTimeToLiveRequest(ID=106), {"ID": 106}, before=[lease(106)]),
    LEASE + "LeaseLeases": Case(pb.LeaseLeasesRequest(), {}),
    CLUSTER + "MemberList": Case(pb.MemberListRequest(linearizable=True), {"linearizable": True}),
    "/raftkvpb.Members/Relay": Case(RelayRequest(path="/metrics"), {"path": "/metrics"}),
    "/raftkvpb.Members/Top": Case(TopRequest(seconds=60), {}),
    "/raftkvpb.Backup/Timeline": Case(TimelineRequest(), {}),
    MAINTENANCE + "Status": Case(pb.StatusRequest(), {}),
    MAINTENANCE + "Hash": Case(pb.HashRequest(), {}),
    MAINTENANCE + "HashKV": Case(pb.HashKVRequest(revision=0), {}),
    MAINTENANCE + "Snapshot": Case(pb.SnapshotRequest(), {}),
    AUTH + "AuthStatus": Case(pb.AuthStatusRequest(), {}),
    AUTH + "UserGet": Case(pb.AuthUserGetRequest(name="ann"), {"name": "ann"}),
    AUTH + "UserList": Case(pb.AuthUserListRequest(), {}),
    AUTH + "RoleGet": Case(pb.AuthRoleGetRequest(role="r"), {"role": "r"}),
    AUTH + "RoleList": Case(pb.AuthRoleListRequest(), {}),
    ELECTION + "Leader": Case(election.LeaderRequest(name=b"e"), {"name": "e"}, code="Unknown"),
    ELECTION + "Observe": Case(
        election.LeaderRequest(name=b"audit/o"),
        {"name": "audit/o"},
        before=campaigning(b"audit/o", 107),
    ),
}
CASES = CHANGES | READS


class Member:
    """A member with users, TLS and an audit log. Calls are made as root, with alice's certificate."""

    def __init__(self, directory: Path, running: Cluster, authority: Authority) -> None:
        [self.process] = running.members
        self.log = directory / "audit.log"
        certificate, key = authority.issue("alice")
        self.tls = ClientTls(ca=authority.file, certificate=certificate, key=key)
        credentials = grpc.ssl_channel_credentials(
            authority.file.read_bytes(), key.read_bytes(), certificate.read_bytes()
        )
        self.channel = grpc.secure_channel(self.process.endpoint, credentials)

    def call(self, path: str, request: Message, token: str = "") -> tuple[str, Message | None]:
        """Make a call, and return its status code and first response."""
        service, _, name = path[1:].partition("/")
        method = POOL.FindServiceByName(service).FindMethodByName(name)
        metadata = (("token", token),) if token else ()
        answers = self.channel.stream_stream(path)(iter([request.SerializeToString()]), timeout=60, metadata=metadata)
        try:
            first = next(answers, b"")
            if name in ("Watch", "Observe"):
                answers.cancel()
            else:
                list(answers)
        except grpc.RpcError as error:
            return GO_NAMES[Code(error.code().value[0])], None  # type: ignore[attr-defined]
        return "OK", GetMessageClass(method.output_type).FromString(first)

    def token(self) -> str:
        """Return a token of root."""
        code, answer = self.call(AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password=PASSWORD))
        assert code == "OK", code
        assert isinstance(answer, pb.AuthenticateResponse)
        return answer.token


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    directory = tmp_path_factory.mktemp("calls")
    authority = Authority(directory / "ca")
    certificate, key = authority.issue("server")
    files = ("--cert-file", str(certificate), "--key-file", str(key), "--trusted-ca-file", str(authority.file))
    flags = (*CHEAP, *files, "--client-cert-auth", "--audit-log", str(directory / "audit.log"))
    with cluster(directory, 1, *flags, tls=authority.client_tls("alice")) as running:
        with running.client() as client:
            set_up(client)
        member = Member(directory, running, authority)
        with member.channel:
            yield member


def test_every_call_that_needs_authentication_is_recorded() -> None:
    assert {path for path in RPCS if RPCS[path].access is not Rule.ANYONE and not RPCS[path].audited} == set()


@pytest.mark.parametrize("path", sorted(path for path in RPCS if RPCS[path].audited))
def test_a_call_is_recorded_with_its_user_request_and_result(path: str, member: Member) -> None:
    """Guarantees: complete-audit."""
    assert path in CASES, "add a case with the recorded part of the request"
    case = CASES[path]
    token = member.token()
    last: Any = None
    for call in case.before:
        code, last = member.call(*call, token)
        assert code == "OK", call
    request, recorded = (part(last) if callable(part) else part for part in (case.request, case.recorded))
    before = lines(member.log)
    code, answer = member.call(path, request, token)
    if case.after is not None:
        call = case.after(last or answer)
        assert member.call(*call, token)[0] == "OK", call
    assert code == case.code
    stage = {"Watch": "message", "LeaseKeepAlive": "message"}.get(path.rpartition("/")[2])

    def matches(line: dict[str, Any]) -> bool:
        if line["method"] != path or line in before:
            return False
        return line["stage"] == stage if stage else line.get("stage") != "begin"

    line = await_line(member.log, matches)
    assert line.get("request", {}) == recorded
    assert line["certificate"] == "alice"
    assert re.fullmatch(r"127\.0\.0\.1:\d+", line["remote"])
    assert line["remote"] != member.process.endpoint
    assert line["code"] == ("Canceled" if path.endswith("Observe") else case.code)
    if path.endswith("Authenticate"):
        assert "user" not in line, "the caller has no user before the login"
    else:
        assert line["user"] == "root"
    if "stage" not in line and answer is not None:
        header = getattr(answer, "header", None)
        assert line.get("revision", 0) == (header.revision if header else 0)
    if path in CHANGES and path.startswith((KV, LEASE, LOCK + "Unlock", ELECTION + "Proclaim", ELECTION + "Resign")):
        assert line["revision"] > 0, "a change of keys is recorded without its revision"
    found = member.log.read_text()
    assert not [secret for secret in (token, PASSWORD, "s3cret") if secret in found]
