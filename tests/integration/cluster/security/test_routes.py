"""Every route of every listener, tried with every kind of credential, against one table."""

import contextlib
import http.client
import json
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest
import wsproto
from google.protobuf.json_format import MessageToDict
from wsproto import events

from raftkv import errors
from raftkv.server.config.flags import parse
from raftkv.server.gateway.json_paths import json_routes
from raftkv.server.member import MemberServer, client_port, gate, peer_port
from tests.integration.cluster.security.secret_requests import request_for
from tests.support.certificates import Authority, trusting
from tests.support.programs.processes import CALL_SECONDS, Cluster, free_ports, wait_log
from tests.support.users import CHEAP, PASSWORD, grant, set_up

# The listener, the least that a caller must be, and the routes below a prefix. An RPC includes its JSON paths.
TABLE = """
    client  anyone   /etcdserverpb.Auth/        Authenticate AuthStatus
    client  anyone   /grpc.health.v1.Health/    Check Watch List
    client  anyone   /grpc.reflection.          v1.ServerReflection/ServerReflectionInfo
    client  anyone   /grpc.reflection.          v1alpha.ServerReflection/ServerReflectionInfo
    client  anyone   /                          metrics health version livez readyz debug/vars debug/stacks
    client  anyone   /                          certificates
    client  anyone   /livez/                    serializable_read
    client  anyone   /readyz/                   data_corruption serializable_read linearizable_read non_learner
    client  anyone   /readyz/                   store_writable
    client  user     /etcdserverpb.Cluster/     MemberList
    client  user     /etcdserverpb.Lease/       LeaseGrant
    client  user     /etcdserverpb.Maintenance/ Status Alarm
    client  user     /raftkvpb.Backup/          Timeline
    client  user     /raftkvpb.Members/         Relay
    client  owner    /etcdserverpb.KV/          Range RangeStream Put DeleteRange Txn
    client  owner    /etcdserverpb.Watch/       Watch
    client  owner    /etcdserverpb.Lease/       LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases
    client  owner    /v3lockpb.Lock/            Lock Unlock
    client  owner    /v3electionpb.Election/    Campaign Proclaim Leader Observe Resign
    client  root     /etcdserverpb.KV/          Compact
    client  root     /etcdserverpb.Cluster/     MemberAdd MemberRemove MemberUpdate MemberPromote
    client  root     /etcdserverpb.Maintenance/ Defragment Downgrade Hash HashKV Snapshot MoveLeader
    client  root     /etcdserverpb.Auth/Auth    Enable Disable
    client  root     /etcdserverpb.Auth/User    Add Get List Delete ChangePassword GrantRole RevokeRole
    client  root     /etcdserverpb.Auth/Role    Add Get List Delete GrantPermission RevokePermission
    client  root     /raftkvpb.Members/         Reconcile Top
    metrics anyone   /                          metrics health livez readyz
    metrics anyone   /livez/                    serializable_read
    metrics anyone   /readyz/                   data_corruption serializable_read linearizable_read non_learner
    metrics anyone   /readyz/                   store_writable
    peer    member   /                          members version
    peer    member   /raftkvpb.Peer/            Messages Snapshot Vote Introduce Describe Probe DescribeArchiver
    peer    member   /raftkvpb.Peer/            DescribeRestart Relay Vouch
    peer    member   /raftkvpb.Peer/            ChangeMembers Reconcile Rejoin LeaseRenew CheckRenewal LeaseTimeToLive
    peer    member   /raftkvpb.Peer/            HashState SendStore ReadValue
"""
ROUTES = {
    (listener, prefix + name): needed
    for listener, needed, prefix, *names in map(str.split, TABLE.strip().splitlines())
    for name in names
}
RANKS = ("nobody", "member", "anyone", "user", "owner", "root")
"""What a credential makes of its holder. From `anyone` on, each rank includes the earlier ones."""
REFUSALS = (errors.UserEmpty.TEXT, errors.InvalidAuthToken.TEXT, errors.PermissionDenied.TEXT, "refused here")


class Credential(NamedTuple):
    rank: str
    certificate: str
    token: str = ""
    origin: str = ""


INVALID_CERTIFICATES = ("", "foreign", "expired", "revoked", "revoked-member")
CREDENTIALS = (
    *(Credential("nobody", kind, "root") for kind in INVALID_CERTIFICATES),
    Credential("nobody", "nameless", "root", origin="https://page.example"),
    Credential("nobody", "member", origin="https://page.example"),
    Credential("member", "member", "root"),
    *(Credential("anyone", "nameless", token) for token in ("", "forged", "deleted")),
    Credential("anyone", "deleted"),
    *(
        credential
        for rank, user in (("user", "roleless"), ("user", "ann"), ("owner", "owner"), ("root", "root"))
        for credential in (Credential(rank, "nameless", user), Credential(rank, user))
    ),
)
"""Weakest first, because a permitted call may delete the key that the others must not reach."""


EXAMPLES = ("/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch", "/metrics", "/members", "/raftkvpb.Peer/Describe")
"""Routes with each protocol and listener. Only these get all credentials that are refused whatever the route."""


class Site:
    """A member with users, mutual TLS on all listeners, and a CA for each of clients and members."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, *more_flags: str) -> None:
        clients, peers = Authority(directory / "clients", "clients"), Authority(directory / "peers", "peers")
        pairs = {name: clients.issue(name) for name in ("root", "owner", "ann", "roleless", "deleted")} | {
            "": (),
            "nameless": clients.issue("", file="nameless"),
            "foreign": Authority(directory / "foreign").issue("root"),
            "expired": clients.issue("root", file="expired", expired=True),
            "revoked": clients.issue("root", file="revoked"),
            "member": peers.issue("root"),
            "member:a": clients.issue("member:a", file="member-a"),
            "revoked-member": peers.issue("revoked"),
        }
        (metrics,) = free_ports(1)
        flags = [*CHEAP, *more_flags, "--enable-pprof", f"--listen-metrics-urls=https://127.0.0.1:{metrics}"]
        for prefix, ca, revoked in (("", clients, "revoked"), ("peer-", peers, "revoked-member")):
            files = zip(("cert", "key", "trusted-ca"), (*ca.issue("server"), ca.file), strict=True)
            flags += [f"--{prefix}{flag}-file={file}" for flag, file in files]
            flags += [f"--{prefix}client-cert-auth", f"--{prefix or 'client-'}crl-file={ca.revoke(pairs[revoked][0])}"]
        running = stack.enter_context(Cluster(directory, 1, *flags, tls=clients.client_tls("root"), peer_tls=True))
        running.start()
        self.member = member = running.members[0]
        self.addresses = {
            "client": member.endpoint,
            "metrics": f"127.0.0.1:{metrics}",
            "peer": member.peer_url.removeprefix("https://"),
        }
        self.contexts, self.channels = {}, {}
        for listener, address in self.addresses.items():
            trusted = (peers if listener == "peer" else clients).file
            for name, pair in pairs.items():
                context = self.contexts[listener, name] = trusting(trusted)
                if pair:
                    context.load_cert_chain(*pair)
                tls = grpc.ssl_channel_credentials(*(file.read_bytes() for file in (trusted, *reversed(pair))))
                self.channels[listener, name] = stack.enter_context(grpc.secure_channel(address, tls))
        self.root = stack.enter_context(member.client())
        self._add_users()

    def _add_users(self) -> None:
        auth = self.root.auth
        set_up(self.root)
        for user in ("owner", "roleless", "deleted"):
            auth.add_user(user, PASSWORD)
        auth.add_role("owner")
        grant(self.root, "owner", b"secret", b"secreu")
        auth.grant_role("owner", "owner")
        auth.grant_role("deleted", "root")
        self.tokens = {"forged": "forged.1", "deleted": auth.authenticate("deleted", PASSWORD)}
        auth.delete_user("deleted")

    def reset(self) -> None:
        """Undo what permitted calls have done."""
        self.root.auth.enable()
        for user in ("root", "owner", "ann", "roleless"):
            self.tokens[user] = self.root.auth.authenticate(user, PASSWORD)
        for key, lease in (("secret", 7), ("secret/8", 8)):
            with contextlib.suppress(errors.LeaseExist):
                self.root.lease(1000, lease_id=lease)
            self.root.put(key, "", lease=lease)

    def answers(
        self, listener: str, path: str, credential: Credential, *, gateway: bool = True
    ) -> Iterator[tuple[str, str]]:
        """Try a route with each of its protocols. Yield the protocol, and the beginning of the answer."""
        if "." not in path:
            yield "page", self._over_tls(_http, listener, credential, path, None)
            return
        request = b"\x0a\x04root" if path.endswith("/UserAdd") else request_for(path)
        # Browsers cannot make gRPC calls.
        if not credential.origin:
            yield "gRPC", self._grpc(listener, credential, path, request)
        for url, route in json_routes().items():
            if gateway and route.call == path:
                body = json.dumps(MessageToDict(route.request.FromString(request)))
                yield "JSON", self._over_tls(_http, listener, credential, url, body)
                yield "WebSocket", self._over_tls(_websocket, listener, credential, url, body)

    def _headers(self, credential: Credential) -> dict[str, str]:
        headers = {"authorization": self.tokens.get(credential.token), "origin": credential.origin}
        return {name: value for name, value in headers.items() if value}

    def _grpc(self, listener: str, credential: Credential, path: str, request: bytes) -> str:
        method = self.channels[listener, credential.certificate].stream_stream(path)
        call = method(iter([request]), timeout=CALL_SECONDS, metadata=tuple(self._headers(credential).items()))
        try:
            return repr(next(call, b""))
        except grpc.RpcError as error:
            assert error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED
            return "refused here" if error.code() is grpc.StatusCode.UNAVAILABLE else error.details()
        finally:
            call.cancel()

    def _over_tls(self, speak, listener: str, credential: Credential, path: str, body: str | None) -> str:
        host, port = self.addresses[listener].split(":")
        try:
            with (
                socket.create_connection((host, int(port)), CALL_SECONDS) as plain,
                self.contexts[listener, credential.certificate].wrap_socket(plain, server_hostname=host) as secured,
            ):
                secured.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return speak(secured, path, body, self._headers(credential))
        except ssl.SSLError, ConnectionError:
            return "refused here"


def _http(secured: ssl.SSLSocket, path: str, body: str | None, headers: dict[str, str]) -> str:
    connection = http.client.HTTPConnection("member")
    connection.sock = secured
    connection.request("GET" if body is None else "POST", path, body, headers)
    with connection.getresponse() as response:
        line = response.readline().decode()
    assert "page not found" not in line
    return "refused here" if "--cors" in line or "CommonName" in line else line


def _websocket(secured: ssl.SSLSocket, path: str, body: str, headers: dict[str, str]) -> str:
    connection = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)
    secured.sendall(connection.send(events.Request("member", path, extra_headers=list(headers.items()))))
    while data := secured.recv(1 << 16):
        connection.receive_data(data)
        for event in connection.events():
            if not isinstance(event, events.AcceptConnection):
                return "refused here" if isinstance(event, events.RejectConnection) else event.data
            secured.sendall(connection.send(events.TextMessage(body)))
    return "refused here"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Site(tmp_path_factory.mktemp("routes"), stack)


def is_allowed(listener: str, path: str, protocol: str, credential: Credential) -> bool:
    # As in etcd, the gateway refuses certificates with a name, and AuthStatus invalid tokens.
    if protocol in ("JSON", "WebSocket") and credential.certificate != "nameless":
        return False
    if path.endswith("/AuthStatus") and credential.token in ("forged", "deleted"):
        return False
    needed = ROUTES[listener, path]
    return credential.rank == needed if needed == "member" else RANKS.index(credential.rank) >= RANKS.index(needed)


def depends_on_route(listener: str, credential: Credential) -> bool:
    """Return False for a credential that fails the TLS handshake, before the member learns the route."""
    if credential.certificate in INVALID_CERTIFICATES:
        return False
    return (credential.certificate == "member") == (listener == "peer")


@pytest.mark.parametrize(("listener", "path"), ROUTES)
def test_every_route_serves_exactly_the_credentials_in_the_table(site, listener, path):
    """Guarantees: separate-peers."""
    site.reset()
    for credential in (one for one in CREDENTIALS if path in EXAMPLES or depends_on_route(listener, one)):
        # The gateway refuses every certificate with a name, and root's would have the most to gain.
        gateway = path in EXAMPLES or credential.certificate in ("nameless", "root")
        for protocol, answer in site.answers(listener, path, credential, gateway=gateway):
            served = not any(refusal in answer for refusal in REFUSALS)
            assert served == is_allowed(listener, path, protocol, credential), (protocol, credential, answer)
            if served and path.endswith("/AuthDisable"):
                site.reset()
    assert "trusts the CA of the clients" not in site.member.log()


def test_failing_closed_refuses_users_on_every_route(tmp_path):
    """Guarantees: fail-closed."""
    monitoring = ("/grpc.health.", "/metrics", "/health", "/livez", "/readyz", "/certificates")
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, stack, "--fail-closed")
        site.reset()
        site.root.auth.disable()
        for path in (path for listener, path in ROUTES if listener == "client"):
            for credential in (Credential("", "owner"), Credential("", "nameless", "root")):
                for protocol, answer in site.answers("client", path, credential):
                    refused = errors.AuthenticationOff.TEXT in answer
                    assert refused != path.startswith(monitoring), (path, protocol, credential, answer)
        for name in ("root", "member:a"):
            answers = dict(site.answers("client", "/etcdserverpb.KV/Range", Credential("", name)))
            answers |= site.answers("client", "/debug/vars", Credential("", name))
            assert len(answers) == 4
            assert not [one for one in answers.values() if "error" in one or "raftkv:" in one or "refused" in one]
        wait_log(site.member, "refusing clients other than root")
        assert site.member.log().count("refusing clients other than root") == 1


async def test_the_table_has_every_route_that_a_member_serves(tmp_path, monkeypatch):
    """Guarantees: separate-peers."""
    served = {("client", route.call) for route in json_routes().values()}

    def record(module, name):
        build = getattr(module, name)

        def recording(routes, *load, **options):
            # Only the metrics port has no options for its pages, and no limit on the size of its calls.
            listener = "peer" if module is peer_port else "client" if options else "metrics"
            served.update((listener, path) for path in routes)
            return build(routes, *load, **options)

        monkeypatch.setattr(module, name, recording)

    for module in (client_port, peer_port):
        record(module, "App")
        record(module, "Router")
    record(gate, "App")
    urls = [f"--listen-{kind}-urls=http://127.0.0.1:0" for kind in ("client", "peer", "metrics")]
    flags = [f"--data-dir={tmp_path}/data", "--advertise-client-urls=http://127.0.0.1:1", "--enable-pprof"]
    member = MemberServer(parse([*urls, *flags], {}))
    await member.start()
    await member.stop()
    assert served == ROUTES.keys()
