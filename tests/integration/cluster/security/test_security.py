"""What passwords, withdrawn access, callers without credentials or permissions, and web pages can do to a member."""

import base64
import contextlib
import http.client
import queue
import time
import urllib.request
from collections import Counter

import bcrypt
import grpc
import pytest

from raftkv import errors
from raftkv.client import rpcs
from raftkv.pb import peer_pb2, v3election_pb2, v3lock_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.interceptors import audit_log
from raftkv.system import log_limit
from raftkv.testing import until
from raftkv.transport.peer.authentication import FROM, PeerAuthenticator
from raftkv.transport.peer.rpcs import CHANGE_MEMBERS, REJOIN
from tests.integration.cluster.audit_log import await_line, lines, of
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import CALL_SECONDS, Cluster, cluster, free_ports
from tests.support.programs.zygote import raftctl
from tests.support.users import CHEAP, PASSWORD, call, client_of, set_up, token_of

OK = grpc.StatusCode.OK
GRANT = "/etcdserverpb.Lease/LeaseGrant"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"


@pytest.fixture
def member(tmp_path, request):
    """A member with the users root, ann, reader and roleless. The parameter has further flags."""
    flags = getattr(request, "param", ())
    with cluster(tmp_path, 1, *CHEAP, "--audit-log", str(tmp_path / "audit"), *flags) as running:
        with client_of(running) as client:
            for user in ("reader", "roleless"):
                client.auth.add_user(user, PASSWORD)
            client.auth.add_role("reader")
            client.auth.grant_permission("reader", "read", b"/ann/", b"/ann0")
            client.auth.grant_role("reader", "reader")
            set_up(client)
        yield running.members[0]


@pytest.fixture
def root(member):
    with client_of(member, "root") as client:
        yield client


def codes(endpoint, path, request, times, metadata=()):
    """Make a call many times at once, and count the status codes."""
    with grpc.insecure_channel(endpoint) as channel:
        method, encoded = channel.unary_unary(path), request.SerializeToString()
        calls = [method.future(encoded, timeout=CALL_SECONDS, metadata=metadata) for _ in range(times)]
        return Counter(one.code() for one in calls)


def as_user(member, user):
    return (("token", token_of(member.endpoint, user)),)


def hashed(password: bytes, cost: bytes = b"04") -> str:
    return base64.b64encode(bcrypt.hashpw(password, bcrypt.gensalt(4)).replace(b"04", cost, 1)).decode()


# Passwords


def test_a_given_hash_is_stored_or_refused(member, root):
    """Guarantees: safe-logins."""
    root.call(rpcs.USER_ADD, pb.AuthUserAddRequest(name="bob", hashedPassword=hashed(b"first")))
    assert root.auth.authenticate("bob", "first")
    root.call(rpcs.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="bob", hashedPassword=hashed(b"new")))
    invalid = [{"hashedPassword": text} for text in ("x", "é", "eA==", hashed(b"x", b"31"), hashed(b"x", b"03"))]
    for fields in (*invalid, {}, {"password": "x", "hashedPassword": hashed(b"y")}):
        change = pb.AuthUserChangePasswordRequest(name="bob", **fields)
        found = codes(member.endpoint, "/etcdserverpb.Auth/UserChangePassword", change, 1, as_user(member, "root"))
        assert found == {grpc.StatusCode.INVALID_ARGUMENT: 1}
    assert root.auth.authenticate("bob", "new")


def test_an_empty_password_never_logs_in(member, root):
    """Guarantees: safe-logins."""
    for name, given in (("bob", ""), ("eve", hashed(b""))):
        root.call(rpcs.USER_ADD, pb.AuthUserAddRequest(name=name, hashedPassword=given))
        with pytest.raises(errors.AuthFailed):
            root.auth.authenticate(name, "")
    result = raftctl("--endpoints", member.endpoint, "user", "passwd", "root", "--interactive=false", stdin=b"")
    assert "must not be empty" in result.stderr


# Withdrawn access


@pytest.mark.parametrize("member", [("--auth-token-ttl", "3")], indirect=True)
def test_streams_outlive_their_token_and_password_but_not_their_user(member, root):
    """Guarantees: withdrawn-access."""
    held, lease = root.lease(1000), root.lease(1000)
    root.put("/ann/lock/1", "", lease=held)
    lock = v3lock_pb2.LockRequest(name=b"/ann/lock", lease=lease.id).SerializeToString()
    watch = pb.WatchRequest(create_request={"key": b"/ann/lock/1"}).SerializeToString()
    renewals = queue.SimpleQueue()
    with grpc.insecure_channel(member.endpoint) as channel:

        def begin(path, requests):
            return channel.stream_stream(path)(requests, timeout=CALL_SECONDS, metadata=as_user(member, "ann"))

        def check_all_work():
            renewals.put(pb.LeaseKeepAliveRequest(ID=lease.id).SerializeToString())
            assert pb.LeaseKeepAliveResponse.FromString(next(renewing)).TTL
            root.put("/ann/lock/1", "again", lease=held)
            assert b"again" in next(watching)
            assert b"again" in next(observing)
            assert not waiting.done()

        waiting = begin("/v3lockpb.Lock/Lock", iter([lock]))
        until(lambda: root.get(f"/ann/lock/{lease.id:x}"), "ann waits for the lock")
        watching = begin("/etcdserverpb.Watch/Watch", iter([watch]))
        observing = begin("/v3electionpb.Election/Observe", iter([lock]))
        next(watching), next(observing)
        renewing = begin("/etcdserverpb.Lease/LeaseKeepAlive", iter(renewals.get, None))
        check_all_work()
        time.sleep(3.5)
        check_all_work()
        root.call(rpcs.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="ann", password="another"))
        check_all_work()
        root.auth.delete_user("ann")
        assert {one.code() for one in (waiting, observing, renewing)} == {grpc.StatusCode.PERMISSION_DENIED}
        assert pb.WatchResponse.FromString(next(watching)).canceled
        renewals.put(None)
    until(lambda: not root.get(f"/ann/lock/{lease.id:x}"), "ann has left the queue")


@pytest.mark.parametrize("path", ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"])
def test_a_waiter_who_may_no_longer_write_does_not_get_its_turn(member, root, path):
    """Guarantees: withdrawn-access."""
    lease = root.lease(1000)
    root.put("/ann/lock/1", "")
    request = v3lock_pb2.LockRequest(name=b"/ann/lock", lease=lease.id).SerializeToString()
    with grpc.insecure_channel(member.endpoint) as channel:
        waiting = channel.unary_unary(path).future(request, timeout=CALL_SECONDS, metadata=as_user(member, "ann"))
        until(lambda: root.get(f"/ann/lock/{lease.id:x}"), "ann waits")
        for role in root.auth.user_roles("ann"):
            root.auth.revoke_role("ann", role)
        root.auth.grant_role("ann", "reader")
        root.delete("/ann/lock/1")
        assert waiting.details() == errors.PermissionDenied.TEXT
    until(lambda: not root.get(f"/ann/lock/{lease.id:x}"), "ann has left the queue")


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/RangeStream", "/etcdserverpb.Maintenance/Snapshot"])
def test_a_download_outlives_its_password_but_not_its_role_or_user(member, root, path):
    """Guarantees: withdrawn-access."""
    for number in range(40):
        root.put(f"/large/{number}", bytes(200_000))
    request = pb.RangeRequest(key=b"/large/", range_end=b"/large0").SerializeToString()

    def code_after(user, change):
        root.auth.grant_role(user, "root")
        # The flow-control window stays small, so the member has to wait for this client.
        with grpc.insecure_channel(member.endpoint, [("grpc.http2.bdp_probe", 0)]) as channel:
            download = channel.unary_stream(path)(request, timeout=CALL_SECONDS, metadata=as_user(member, user))
            next(download)
            change()
            with contextlib.suppress(grpc.RpcError):
                list(download)
            return download.code()

    password = pb.AuthUserChangePasswordRequest(name="reader", password="another")
    assert code_after("reader", lambda: root.call(rpcs.USER_CHANGE_PASSWORD, password)) is OK
    assert code_after("ann", lambda: root.auth.revoke_role("ann", "root")) is grpc.StatusCode.PERMISSION_DENIED
    assert code_after("ann", lambda: root.auth.delete_user("ann")) is grpc.StatusCode.PERMISSION_DENIED


# Logs


def test_every_write_of_a_large_transaction_is_audited(root, tmp_path):
    """Guarantees: complete-audit."""
    keys = [[f"{outer}/{inner}" for inner in range(50)] for outer in range(50)]
    nested = [{"request_txn": {"success": [{"request_put": {"key": key.encode()}} for key in some]}} for some in keys]
    root.call(rpcs.TXN, pb.TxnRequest(success=[*nested, {"request_delete_range": {"key": b"last"}}]))
    *puts, last = await_line(tmp_path / "audit", of("Txn", stage="writes", user="root"))["request"]["success"]
    assert [put["request_put"]["key"] for put in puts] == [key for some in keys for key in some]
    assert last == {"request_delete_range": {"key": "last"}}


def test_changes_from_peers_are_audited(member, root, tmp_path):
    """Guarantees: complete-audit."""
    header = root.call(rpcs.STATUS, pb.StatusRequest()).header
    learner = root.admin.add_member("http://127.0.0.1:1", learner=True).id
    claims = PeerAuthenticator(header.cluster_id, 0xB, str).metadata(header.member_id)
    update = {"ID": learner, "peerURLs": ["http://127.0.0.1:2"]}
    address = member.peer_url.removeprefix("http://")
    codes(address, CHANGE_MEMBERS.path, peer_pb2.MemberChange(update=update), 2, claims)
    await_line(tmp_path / "audit", of("ChangeMembers", member="b", request={"update": update}, code="OK"))
    codes(address, REJOIN.path, peer_pb2.RejoinRequest(name="x", cluster_id=header.cluster_id), 1)
    await_line(tmp_path / "audit", of("Rejoin", request={"name": "x"}, code="FailedPrecondition"))


def test_forwarded_writes_are_audited_but_never_refused(tmp_path):
    """Guarantees: complete-audit."""
    audit = tmp_path / "audit"
    with Cluster(tmp_path, 2, *CHEAP) as running:
        leader, follower = running.members
        leader.set_flag("--audit-log", str(audit))
        running.start()
        with client_of(follower) as client:
            set_up(client)
        nested = [{"success": [{"request_put": {"key": b"%d/%d" % (a, b)}} for b in range(50)]} for a in range(50)]
        with client_of(follower, "root") as root:

            def write_as_follower():
                before = root.call(rpcs.STATUS, pb.StatusRequest())
                if before.leader == before.header.member_id:
                    (other,) = (one.id for one in root.admin.members() if one.id != before.leader)
                    root.call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=other))
                    return None
                root.put("key", "a secret")
                root.call(rpcs.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="ann", password="a secret"))
                header = root.call(rpcs.TXN, pb.TxnRequest(success=[{"request_txn": one} for one in nested])).header
                return f"{header.member_id:x}" if header.raft_term == before.raftTerm else None

            sender = until(write_as_follower, "a follower has forwarded the writes", CALL_SECONDS)
            await_line(audit, of("Messages", member=sender, stage="begin"))
            await_line(audit, of("Messages", member=sender, user="root", operation="put", request={"key": "key"}))
            await_line(audit, of("Messages", operation="user_change_password", request={"name": "ann"}))
            assert len(await_line(audit, of("Messages", stage="writes"))["request"]["success"]) == 2500

            (tmp_path / "full").symlink_to("/dev/full")
            (tmp_path / "full").rename(audit)
            until(lambda: write_as_follower() and "cannot write the audit" in leader.log(), "the disk is full")
            until(write_as_follower, "the leader still accepts forwarded writes")
            audit.unlink()
            until(lambda: "the audit log works again" in leader.log(), "the disk has space")
        leader.stop()
        assert any(line.get("lines", {}).get("forwarded") for line in lines(audit))


def test_unauthenticated_callers_flood_no_log_and_hide_no_user(member, root, tmp_path):
    """Guarantees: honest-logs."""
    began, times, peers = time.monotonic(), 200, member.peer_url.removeprefix("http://")
    wordy = pb.MemberAddRequest(peerURLs=["x" * 100] * 20)
    for metadata in ((), as_user(member, "roleless")):
        codes(member.endpoint, "/etcdserverpb.Cluster/MemberAdd", wordy, times, metadata)
    codes(member.endpoint, "/etcdserverpb.Auth/Authenticate", pb.AuthenticateRequest(name="ann"), times)
    create = pb.WatchRequest(create_request={"key": b"a"}).SerializeToString()
    with grpc.insecure_channel(member.endpoint) as channel:
        watch = channel.unary_stream("/etcdserverpb.Watch/Watch", None, pb.WatchResponse.FromString)
        assert all(next(call).canceled for call in [watch(create, timeout=CALL_SECONDS) for _ in range(times)])
    for number in range(times):
        codes(peers, CHANGE_MEMBERS.path, peer_pb2.MemberChange(add=wordy), 1, ((FROM, str(number)),))
        get(member, "/livez?exclude=" + "x" * 2000)
    codes(member.endpoint, "/etcdserverpb.KV/Put", pb.PutRequest(key=b"denied"), times, as_user(member, "ann"))
    assert codes(member.endpoint, GRANT, pb.LeaseGrantRequest(TTL=100), 1, as_user(member, "roleless")) == {OK: 1}
    member.stop()
    regained = (time.monotonic() - began) * log_limit.LINES_PER_SECOND + 1
    for words in ("refused a login", "refused messages", "has no check"):
        assert 0 < member.log().count(words) <= log_limit.BURST_LINES + regained
    assert "x" * 2000 not in member.log()
    audited = lines(tmp_path / "audit")
    methods = Counter(line.get("method", "").rpartition("/")[2] for line in audited)
    assert (methods["Put"], methods["LeaseGrant"]) == (times, 1)
    assert len(audited) <= times + 3 * audit_log.BURST_LINES + 4 * regained + 30
    assert max(len(str(line)) for line in audited) < 400
    assert methods["ChangeMembers"] + sum(line.get("lines", {}).get("peers", 0) for line in audited) == times


# Users without permissions


@pytest.mark.parametrize("user", ["roleless", "reader"])
def test_a_denied_request_does_not_reach_the_log(member, root, user):
    """Guarantees: enforced-roles."""
    token, key = token_of(member.endpoint, user), b"/ann/a"
    requests = {
        "etcdserverpb.KV/Put": pb.PutRequest(key=key),
        "etcdserverpb.KV/DeleteRange": pb.DeleteRangeRequest(key=key),
        "etcdserverpb.KV/Txn": pb.TxnRequest(failure=[{"request_put": {"key": key}}]),
        "etcdserverpb.KV/Compact": pb.CompactionRequest(),
        "etcdserverpb.Auth/RoleAdd": pb.AuthRoleAddRequest(name="x"),
        "etcdserverpb.Maintenance/Alarm": pb.AlarmRequest(action="ACTIVATE"),
        "v3lockpb.Lock/Lock": v3lock_pb2.LockRequest(name=key),
        "v3lockpb.Lock/Unlock": v3lock_pb2.UnlockRequest(key=key),
        "v3electionpb.Election/Campaign": v3election_pb2.CampaignRequest(name=key),
        "v3electionpb.Election/Proclaim": v3election_pb2.ProclaimRequest(leader={"key": key}),
    }
    before = root.call(rpcs.STATUS, pb.StatusRequest()).raftIndex
    for path, request in requests.items():
        assert call(member.endpoint, f"/{path}", token, request.SerializeToString())[1] == errors.PermissionDenied.TEXT
    assert call(member.endpoint, "/etcdserverpb.Maintenance/Alarm", token)[0] is OK
    assert root.call(rpcs.STATUS, pb.StatusRequest()).raftIndex == before


def test_requests_that_need_no_permission_cannot_fill_the_log(member):
    """Guarantees: limited-readers."""
    padded, roleless = pb.LeaseRevokeRequest(ID=7), as_user(member, "roleless")
    # A value is an unknown field of this request.
    padded.MergeFromString(pb.PutRequest(value=bytes(10_000)).SerializeToString())
    assert codes(member.endpoint, GRANT, pb.LeaseGrantRequest(ID=7, TTL=1000), 1, roleless) == {OK: 1}
    assert codes(member.endpoint, REVOKE, padded, 1, roleless) == {grpc.StatusCode.UNAVAILABLE: 1}
    assert 0 < codes(member.endpoint, GRANT, pb.LeaseGrantRequest(TTL=1000), 300, roleless)[OK] < 200


@pytest.mark.parametrize("member", [("--quota-backend-bytes", "1000000")], indirect=True)
def test_only_users_who_may_write_can_fill_the_store_with_leases(member, root):
    """Guarantees: limited-readers."""
    grant = pb.LeaseGrantRequest(TTL=1000)
    found = codes(member.endpoint, GRANT, grant, 400, as_user(member, "reader"))
    assert found.keys() == {OK, grpc.StatusCode.RESOURCE_EXHAUSTED}
    assert found[OK] < 300
    assert codes(member.endpoint, GRANT, grant, 2000, as_user(member, "ann")) == {OK: 2000}
    root.put("still", "writable")


@pytest.mark.parametrize("user", ["roleless", "reader"])
def test_a_user_who_may_not_write_revokes_only_its_own_leases(member, user):
    """Guarantees: limited-readers."""
    with client_of(member, "ann") as ann, client_of(member, user) as other:
        for lease_id, client in enumerate((ann, other), 1):
            client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease_id, TTL=1000))
        for lease_id, code in ((1, grpc.StatusCode.PERMISSION_DENIED), (2, OK), (3, grpc.StatusCode.NOT_FOUND)):
            revoke = pb.LeaseRevokeRequest(ID=lease_id)
            assert codes(member.endpoint, REVOKE, revoke, 1, as_user(member, user)) == {code: 1}
        ann.put("/ann/a", "", lease=1)


# Web pages, and other users of the machine


@pytest.mark.parametrize("member", [("--cors", "https://app.example")], indirect=True)
def test_web_pages_need_cors_but_other_websocket_clients_do_not(member):
    """Guarantees: local-defaults."""

    def status(method, path, **headers):
        connection = http.client.HTTPConnection(member.endpoint, timeout=CALL_SECONDS)
        connection.request(method, path, headers=headers)
        found = connection.getresponse().status
        connection.close()
        return found

    def websocket(**headers):
        handshake = {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "A" * 22 + "=="}
        return status("GET", "/v3/watch", Connection="Upgrade", Upgrade="websocket", **handshake, **headers)

    browser, own = {"User-Agent": "Mozilla/5.0"}, f"http://{member.endpoint}"
    for origin in ("https://page.example", "null", "http://localhost:3000", "http://rebound.example"):
        assert status("POST", "/v3/auth/status", Origin=origin, Host="rebound.example") == 403
        assert websocket(Origin=origin, Host="rebound.example", **browser) == websocket(Origin=origin) == 403
    assert status("POST", "/etcdserverpb.KV/Put", Origin=own, **{"Content-Type": "application/grpc"}) == 400
    assert status("POST", "/v3/auth/status", Origin="https://app.example") == 200
    assert websocket(Origin="https://app.example", **browser) == websocket() == 101
    for origin in (own, "http://127.0.0.1", "http://localhost/", member.endpoint, f"ws://{member.endpoint}"):
        assert websocket(Origin=origin) == 101


def test_an_open_data_directory_is_reported(member):
    """Guarantees: no-secrets."""
    assert "chmod" not in member.log()
    member.stop()
    member.data.chmod(0o777)
    member.start()
    until(lambda: f"chmod o= {member.data}" in member.log(), "the member warns")


def test_the_metrics_port_does_not_name_the_archive(tmp_path):
    """Guarantees: no-secrets."""
    (port,), archive = free_ports(1), tmp_path / "archive"
    archive.mkdir()
    with cluster(
        tmp_path, 1, f"--listen-metrics-urls=http://127.0.0.1:{port}", f"--backup-url=file://{archive}"
    ) as one:
        assert str(archive) in get(one.members[0], "/metrics")[1]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=CALL_SECONDS) as page:
            assert str(archive) not in page.read().decode()
