"""Users, roles and tokens: every API checks permissions, and all members have the same users."""

import base64
import json
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv import errors
from raftkv.client import Client, rpcs
from raftkv.client._core.tls import ClientTls
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb import v3election_pb2 as election
from raftkv.pb import v3lock_pb2 as lock
from raftkv.server.rpcs import RPCS, Rule, check_rows
from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.security.secret_requests import RAW, REQUESTS, request_for
from tests.support.certificates import Authority
from tests.support.programs.processes import Process, cluster, first_index, wait_log
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import serve_tls
from tests.support.users import (
    CHEAP,
    PASSWORD,
    call,
    client_of,
    grant,
    set_up,
    token_of,
)


def revoke(client: Client, role: str, key: bytes, range_end: bytes = b"") -> None:
    client.auth.revoke_permission(role, key, range_end or None)


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A member with the users ann and root."""
    with cluster(tmp_path_factory.mktemp("one"), 1, *CHEAP) as running:
        with client_of(running) as client:
            set_up(client)
        with client_of(running, "root") as root:
            root.put("secret", "s", lease=root.lease(1000, lease_id=7))
            root.put("/ann/leased", "x", lease=root.lease(1000, lease_id=8))
        yield running.members[0]


SERVED = sorted(RPCS)


ALARM, STATUS = "/etcdserverpb.Maintenance/Alarm", "/etcdserverpb.Maintenance/Status"
OPEN_TO_USERS = {
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Cluster/MemberList",
    "/raftkvpb.Backup/Timeline",
    "/raftkvpb.Members/Relay",
    ALARM,
    STATUS,
}


@pytest.mark.parametrize("path", [path for path in SERVED if RPCS[path].access is not Rule.ANYONE])
def test_cve_2026_33413_every_rpc_needs_a_user_with_permission(path: str, one: Process) -> None:
    """An RPC without an access rule fails this test, and prevents members from starting.

    Guarantees: enforced-roles.
    """
    code, text = call(one.endpoint, path, "", request_for(path))
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return
    assert errors.UserEmpty.TEXT in text
    assert errors.InvalidAuthToken.TEXT in call(one.endpoint, path, "forged.1", request_for(path))[1]
    code, text = call(one.endpoint, path, token_of(one.endpoint, "ann"), request_for(path))
    if path in OPEN_TO_USERS:
        assert (code, text) == (grpc.StatusCode.OK, "")
    else:
        assert errors.PermissionDenied.TEXT in text


@pytest.mark.parametrize("path", [path for path in RAW | REQUESTS if path.startswith(("/v3lockpb.", "/v3electionpb."))])
def test_locks_and_elections_deny_permission_with_code_unknown_like_etcd(path: str, one: Process) -> None:
    refused = call(one.endpoint, path, token_of(one.endpoint, "ann"), request_for(path))
    assert refused == (grpc.StatusCode.UNKNOWN, errors.PermissionDenied.TEXT)


def test_anonymous_clients_can_read_the_auth_status(one: Process) -> None:
    status = "/etcdserverpb.Auth/AuthStatus"
    with grpc.insecure_channel(one.endpoint) as channel:
        answer = pb.AuthStatusResponse.FromString(channel.unary_unary(status)(b"", timeout=60.0))
    assert answer.enabled
    assert answer.authRevision > 1
    assert call(one.endpoint, status, token_of(one.endpoint, "ann")) == (grpc.StatusCode.OK, "")
    assert errors.InvalidAuthToken.TEXT in call(one.endpoint, status, "forged.1")[1]


@pytest.mark.parametrize("path", ["/metrics", "/health", "/livez", "/readyz", "/version", "/debug/vars"])
def test_pages_need_no_user(path: str, one: Process) -> None:
    assert get(one, path)[0] == 200


def test_a_failed_login_reveals_only_a_user_without_a_password(one: Process) -> None:
    with client_of(one, "root") as root:
        root.call(rpcs.USER_ADD, pb.AuthUserAddRequest(name="machine", options={"no_password": True}))
    for name, error in {
        "ann": errors.AuthFailed,
        "nobody": errors.AuthFailed,
        "machine": errors.NoPasswordUser,
    }.items():
        for password in ("", "wrong"):
            request = pb.AuthenticateRequest(name=name, password=password).SerializeToString()
            code, text = call(one.endpoint, "/etcdserverpb.Auth/Authenticate", "", request)
            assert (code.value[0], text) == (error.CODE, error.TEXT)


def test_a_user_without_permissions_can_list_alarms_but_not_change_them(one: Process) -> None:
    """`etcdctl endpoint health` lists the alarms and reports a refusal as ill health. Kubernetes reads the status."""
    token = token_of(one.endpoint, "ann")
    for action in (pb.AlarmRequest.ACTIVATE, pb.AlarmRequest.DEACTIVATE):
        request = pb.AlarmRequest(action=action, alarm=pb.NOSPACE)
        assert call(one.endpoint, ALARM, token, request.SerializeToString()) == (
            grpc.StatusCode.PERMISSION_DENIED,
            errors.PermissionDenied.TEXT,
        )
    assert call(one.endpoint, ALARM, token)[0] is grpc.StatusCode.OK


def test_cve_2026_33413_every_rpc_rejects_the_token_of_a_deleted_user(tmp_path: Path) -> None:
    """A signed token stays valid after its user is deleted. There are no leases here, so no call is rejected because of
    their keys."""
    secret = tmp_path / "secret"
    secret.write_bytes(b"k" * 64)
    jwt = ("--auth-token", f"jwt,sign-method=HS256,priv-key={secret},ttl=1h")
    with cluster(tmp_path, 1, *CHEAP, *jwt) as running:
        with client_of(running) as client:
            set_up(client)
        [member] = running.members
        token = token_of(member.endpoint, "ann")
        assert call(member.endpoint, "/etcdserverpb.Cluster/MemberList", token)[0] is grpc.StatusCode.OK
        with client_of(running, "root") as root:
            root.auth.delete_user("ann")
        for path in SERVED:
            if RPCS[path].access is not Rule.ANYONE:
                code, text = call(member.endpoint, path, token, request_for(path))
                # A watch is rejected in a response.
                assert code is not grpc.StatusCode.OK or text, path


def test_cve_2026_33413_every_rpc_rejects_the_certificate_of_a_deleted_user(tmp_path: Path) -> None:
    """The certificate stays valid until it expires, even if its user was deleted long before."""
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("ann")
    secured = ClientTls(ca=authority.file, certificate=certificate, key=key)
    files = (authority.file, key, certificate)
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    member_list = "/etcdserverpb.Cluster/MemberList"
    with serve_tls(tmp_path / "m", authority) as endpoint:
        with Client(endpoint, tls=secured, timeout=60.0) as client:
            set_up(client)
        assert call(endpoint, member_list, "", tls=credentials)[0] is grpc.StatusCode.OK
        own = pb.PutRequest(key=b"/ann/a").SerializeToString()
        assert call(endpoint, "/etcdserverpb.KV/Put", "", own, tls=credentials)[0] is grpc.StatusCode.OK
        root = {"user": "root", "password": PASSWORD, "timeout": 60.0}
        with Client(endpoint, tls=secured, **root) as client:  # type: ignore[arg-type]
            client.auth.delete_user("ann")
        for path in SERVED:
            if RPCS[path].access is not Rule.ANYONE:
                code, text = call(endpoint, path, "", request_for(path), tls=credentials)
                assert code is not grpc.StatusCode.OK or text, path
        assert call(endpoint, "/etcdserverpb.KV/Put", "", own, tls=credentials)[0] is not grpc.StatusCode.OK


def test_an_rpc_without_an_access_rule_is_an_error() -> None:
    check_rows(RPCS)
    with pytest.raises(RuntimeError, match=r"etcdserverpb\.KV/Forgotten"):
        check_rows([*RPCS, "/etcdserverpb.KV/Forgotten"])


PEER = "http://127.0.0.1:0"
WITHOUT_RULE = """
import sys
from raftkv.server import rpcs
from raftkv.main import main
del rpcs.RPCS["/etcdserverpb.KV/Compact"]
sys.argv = ["raftkv", *sys.argv[1:]]
sys.exit(main())
"""


def test_cve_2026_33413_a_member_does_not_start_if_an_access_rule_is_missing(tmp_path: Path) -> None:
    """Guarantees: enforced-roles."""
    urls = ("--listen-client-urls", "http://127.0.0.1:0", "--advertise-client-urls", "http://127.0.0.1:1")
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_RULE, "--data-dir", str(tmp_path / "data"), *urls, "--listen-peer-urls", PEER],
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode != 0
    assert "/etcdserverpb.KV/Compact" in done.stderr


def test_a_user_can_use_its_own_keys_and_leases(one: Process) -> None:
    with client_of(one, "ann") as ann:
        lease = ann.lease(60).id
        ann.call(rpcs.PUT, pb.PutRequest(key=b"/ann/a", value=b"1", lease=lease, prev_kv=True))
        assert ann.range(prefix="/ann/").count >= 1
        assert ann.renew_lease(lease) > 0
        assert ann.lease_info(lease, keys=True).keys == ["/ann/a"]
        with pytest.raises(errors.PermissionDenied):
            ann.put("/ann/b", "1", lease=7)
        with pytest.raises(errors.PermissionDenied):
            ann.range("/ann/", "/b")
        with pytest.raises(errors.PermissionDenied):
            ann.lease_info(7, keys=True)
        assert not ann.lease_info(7).keys
        with ann.lock("/ann/lock"), ann.watch(prefix="/ann/") as watch:
            ann.put("/ann/a", "2", lease=lease)
            assert next(watch).value == b"2"
        ann.revoke_lease(lease)
        assert ann.get("/ann/a") is None
        assert ann.auth.user_roles("ann") == ["r"]


def test_a_user_can_use_locks_and_elections_on_its_own_keys(one: Process) -> None:
    token = token_of(one.endpoint, "ann")

    def request(path: str, message: Any, response: Any) -> Any:
        with grpc.insecure_channel(one.endpoint) as channel:
            method = channel.unary_unary(
                path, request_serializer=type(message).SerializeToString, response_deserializer=response.FromString
            )
            return method(message, timeout=60, metadata=(("token", token),))

    prefix = "/v3electionpb.Election/"
    held = request("/v3lockpb.Lock/Lock", lock.LockRequest(name=b"/ann/lock"), lock.LockResponse)
    request("/v3lockpb.Lock/Unlock", lock.UnlockRequest(key=held.key), lock.UnlockResponse)
    candidacy = election.CampaignRequest(name=b"/ann/e", value=b"v")
    leader = request(prefix + "Campaign", candidacy, election.CampaignResponse).leader
    request(prefix + "Proclaim", election.ProclaimRequest(leader=leader, value=b"w"), election.ProclaimResponse)
    found = request(prefix + "Leader", election.LeaderRequest(name=b"/ann/e"), election.LeaderResponse)
    assert found.kv.value == b"w"
    request(prefix + "Resign", election.ResignRequest(leader=leader), election.ResignResponse)


def test_leases_expire_while_authentication_is_enabled(one: Process) -> None:
    """Expiries proposed by the leader have no user."""
    with client_of(one, "ann") as ann, ann.watch("/ann/short") as watch:
        ann.put("/ann/short", "x", lease=ann.lease(4).id)
        assert [next(watch).deleted for _ in range(2)] == [False, True]


def test_ghsa_xg4h_6gfc_h4m8_permission_for_one_key_does_not_include_later_keys(one: Process) -> None:
    with client_of(one, "root") as root:
        grant(root, "r", b"single")
        try:
            with client_of(one, "ann") as ann:
                for end in (b"\0", b"single\0\0"):
                    with pytest.raises(errors.PermissionDenied):
                        ann.watch("single", end)
                ann.watch("single").close()
        finally:
            revoke(root, "r", b"single")


def test_a_watch_ends_when_its_permission_is_revoked(one: Process) -> None:
    """etcd continues the watch.

    Guarantees: enforced-roles.
    """
    with client_of(one, "root") as root, client_of(one, "ann") as ann:
        grant(root, "r", b"shared")
        with ann.watch("shared") as shared, ann.watch("/ann/w") as own:
            revoke(root, "r", b"shared")
            with pytest.raises(errors.PermissionDenied):
                next(shared)
            root.put("shared", "not sent")
            ann.put("/ann/w", "sent")
            assert next(own).value == b"sent"


def test_a_watch_ends_when_its_user_is_deleted(one: Process) -> None:
    """etcd continues the watch."""
    with client_of(one, "root") as root:
        root.auth.add_user("leaving", "s3cret")
        root.auth.grant_role("leaving", "root")
        with one.client(user="leaving", password="s3cret") as leaving, leaving.watch("shared") as shared:
            root.auth.delete_user("leaving")
            with pytest.raises(errors.PermissionDenied):
                next(shared)


def test_the_watcher_of_a_half_closed_stream_is_canceled_when_its_permission_is_revoked(one: Process) -> None:
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"shared")).SerializeToString()
    token = (("token", token_of(one.endpoint, "ann")),)
    with client_of(one, "root") as root, grpc.insecure_channel(one.endpoint) as channel:
        grant(root, "r", b"shared")
        answers = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=60, metadata=token)
        assert pb.WatchResponse.FromString(next(answers)).created
        revoke(root, "r", b"shared")
        assert pb.WatchResponse.FromString(next(answers)).canceled


def test_an_election_observer_receives_nothing_after_its_permission_is_revoked(one: Process) -> None:
    prefix = "/v3electionpb.Election/"

    def tokens(user: str) -> tuple[tuple[str, str], ...]:
        return (("token", token_of(one.endpoint, user)),)

    with grpc.insecure_channel(one.endpoint) as channel, client_of(one, "root") as root:

        def request(path: str, message: Any, response: Any) -> Any:
            method = channel.unary_unary(
                prefix + path,
                request_serializer=type(message).SerializeToString,
                response_deserializer=response.FromString,
            )
            return method(message, timeout=60, metadata=tokens("root"))

        observe = channel.unary_stream(
            prefix + "Observe",
            request_serializer=election.LeaderRequest.SerializeToString,
            response_deserializer=election.LeaderResponse.FromString,
        )
        grant(root, "r", b"seen/", b"seen0")
        candidacy = election.CampaignRequest(name=b"seen", value=b"before")
        leader = request("Campaign", candidacy, election.CampaignResponse).leader
        answers = observe(election.LeaderRequest(name=b"seen"), timeout=60, metadata=tokens("ann"))
        assert next(answers).kv.value == b"before"
        request("Proclaim", election.ProclaimRequest(leader=leader, value=b"allowed"), election.ProclaimResponse)
        assert next(answers).kv.value == b"allowed"
        revoke(root, "r", b"seen/", b"seen0")
        request("Proclaim", election.ProclaimRequest(leader=leader, value=b"not sent"), election.ProclaimResponse)
        with pytest.raises(grpc.RpcError, match=errors.PermissionDenied.TEXT):
            next(answers)


def test_the_json_gateway_checks_permissions(one: Process) -> None:
    def post(path: str, body: object, token: str = "") -> tuple[int, Any]:
        headers = {"Authorization": token} if token else {}
        request = urllib.request.Request(f"http://{one.endpoint}/v3/{path}", json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, json.load(error)

    key = {"key": base64.b64encode(b"secret").decode()}
    assert post("kv/range", key)[1]["message"] == errors.UserEmpty.TEXT
    status, answer = post("auth/authenticate", {"name": "ann", "password": PASSWORD})
    assert status == 200
    assert post("kv/range", key, answer["token"]) == (
        403,
        {"error": errors.PermissionDenied.TEXT, "message": errors.PermissionDenied.TEXT, "code": 7},
    )
    own = {"key": base64.b64encode(b"/ann/a").decode()}
    for token in (answer["token"], f"Bearer {answer['token']}"):
        assert post("kv/range", own, token)[0] == 200
    assert post("kv/range", own, "forged")[0] == 401
    assert post("auth/user/list", {}, answer["token"])[0] == 403
    wrong = post("auth/authenticate", {"name": "ann", "password": "wrong"})
    assert wrong[1]["message"] == errors.AuthFailed.TEXT
    assert post("auth/authenticate", {"name": "nobody", "password": "wrong"}) == wrong


def test_cve_2021_28235_no_password_reaches_the_log_or_the_disk(one: Process) -> None:
    """The member's output contains no tokens either. The write-ahead log does, as in etcd.

    Guarantees: safe-logins.
    """
    token = token_of(one.endpoint, "ann")
    files = [path for path in one.data.rglob("*") if path.is_file()]
    assert len(files) >= 2
    for path in files:
        assert PASSWORD.encode() not in path.read_bytes()
    assert PASSWORD not in one.log()
    assert token not in one.log()


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_etcdctl_uses_authentication_with_three_members(tmp_path: Path) -> None:
    def etcdctl(*arguments: str, user: str = "") -> str:
        login = ("--user", f"{user}:{PASSWORD}") if user else ()
        done = subprocess.run(
            ["etcdctl", "--endpoints", running.endpoints, *LONG_TIMEOUTS, *login, *arguments],
            env={"ETCDCTL_API": "3", "PATH": "/usr/bin:/bin"},
            input="s3cret\n",
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        return done.stdout or done.stderr.splitlines()[-1]

    with cluster(tmp_path, 3, *CHEAP) as running:
        for arguments in (
            f"user add root:{PASSWORD}",
            f"user add ann:{PASSWORD}",
            "role add r",
            "role grant-permission r readwrite /ann/ --prefix",
            "user grant-role ann r",
            "auth enable",
        ):
            first, second, rest = arguments.split(" ", 2) if arguments.count(" ") > 1 else (*arguments.split(), "")
            named = [rest] if first == "user" and second == "add" else rest.split()
            assert "Error" not in etcdctl(first, second, *named)
        assert etcdctl("put", "/ann/k", "v", user="ann") == "OK\n"
        assert etcdctl("get", "/ann/k", user="ann") == "/ann/k\nv\n"
        assert etcdctl("get", "/ann/k") == f"Error: {errors.UserEmpty.TEXT}"
        assert etcdctl("put", "other", "v", user="ann") == f"Error: {errors.PermissionDenied.TEXT}"
        granted = etcdctl("lease", "grant", "60", user="ann")
        assert etcdctl("put", "--lease", granted.split()[1], "/ann/l", "v", user="ann") == "OK\n"
        assert "keepalived" in etcdctl("lease", "keep-alive", "--once", granted.split()[1], user="ann")
        assert "revoked" in etcdctl("lease", "revoke", granted.split()[1], user="ann")
        # A member that was stopped learns of the changes when it returns.
        stopped = running.members[0]
        stopped.kill()
        assert etcdctl("user", "passwd", "ann", "--interactive=false", user="root") == "Password updated\n"
        assert etcdctl("user", "delete", "ann", user="root") == "User ann deleted\n"
        stopped.start()
        with client_of(stopped, "ann") as ann, pytest.raises(errors.AuthFailed):
            ann.get("/ann/k")
        with client_of(stopped, "root") as root:
            assert root.get("/ann/k") is not None


def test_a_token_is_valid_on_every_member_until_a_restart(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *CHEAP) as running:
        with client_of(running) as client:
            set_up(client)
        token = token_of(running.members[0].endpoint, "ann")
        request = pb.RangeRequest(key=b"/ann/k", serializable=True).SerializeToString()
        for member in running.members:
            assert call(member.endpoint, "/etcdserverpb.KV/Range", token, request)[0] is grpc.StatusCode.OK
        with client_of(running.members[1], "ann") as ann:
            ann.put("/ann/k", "1")
            # The member stops gracefully. After a crash it would apply the login again, and know the token.
            running.members[1].stop()
            running.members[1].start()
            # This call needs no token and may be repeated, so it detects the broken connection.
            ann.auth.authenticate("ann", PASSWORD)
            # The client logs in again without an error.
            ann.put("/ann/k", "2")


def test_a_simple_token_expires_when_it_is_unused_for_the_auth_token_ttl(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *CHEAP, "--auth-token-ttl", "1") as running:
        with client_of(running) as client:
            set_up(client)
        [member] = running.members

        def expired(token: str) -> bool:
            time.sleep(0.2)
            return errors.InvalidAuthToken.TEXT in call(member.endpoint, STATUS, token)[1]

        # Using a token renews it, so each attempt needs an unused one.
        assert any(map(expired, [token_of(member.endpoint, "ann") for _ in range(50)]))


def test_a_jwt_is_valid_on_every_member_until_users_change(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(b"k" * 64)
    setting = f"jwt,sign-method=HS256,priv-key={secret},ttl=1h"
    with cluster(tmp_path, 2, *CHEAP, "--auth-token", setting) as running:
        with client_of(running) as client:
            set_up(client)
        token = token_of(running.members[0].endpoint, "ann")
        assert token.count(".") == 2
        request = pb.RangeRequest(key=b"/ann/k").SerializeToString()
        member = running.members[1].endpoint
        assert call(member, "/etcdserverpb.KV/Range", token, request)[0] is grpc.StatusCode.OK
        with client_of(running, "root") as root, client_of(running, "ann") as ann:
            ann.put("/ann/k", "1")
            root.auth.add_role("another")
            assert call(member, "/etcdserverpb.KV/Range", token, request)[1] == errors.AuthOldRevision.TEXT
            # Clients replace their token automatically. root continues with its current one.
            ann.put("/ann/k", "2")
            root.auth.add_role("and another")


def test_a_member_learns_of_users_from_a_snapshot(tmp_path: Path) -> None:
    """A member that had installed a snapshot kept its previous users (etcd #14571)."""
    with cluster(tmp_path, 3, *CHEAP, "--snapshot-count", "20", "--snapshot-catchup-entries", "5") as running:
        with client_of(running) as client:
            set_up(client)
        running.log_in("root", PASSWORD)
        leader = running.leader()
        follower = next(member for member in running.members if member is not leader)
        follower.kill()
        with client_of(running, "root") as root:
            root.auth.add_role("later")
            grant(root, "later", b"later")
            root.auth.grant_role("ann", "later")
            missed, others = root.admin.status().raft_index, running.serving_members()
            until(lambda: root.put("k1", "v") and min(map(first_index, others)) > missed, "the logs are compacted")
            follower.start()
            wait_log(follower, "continues from a snapshot")
            with client_of(follower, "ann") as ann:
                ann.put("later", "1")
                with pytest.raises(errors.PermissionDenied):
                    ann.get("k1")
