"""A cluster with one CA for both ports, and with users."""

import asyncio
import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftkv.client import rpcs
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.system.sockets import allow_restart
from raftkv.testing import until
from raftkv.transport.peer import PeerAuthenticator
from raftkv.transport.peer.rpcs import READ_VALUE
from tests.support.certificates import Authority, trusting
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, free_ports, wait_log
from tests.support.users import CHEAP, PASSWORD

type Pair = tuple[Path, Path]
CLIENT_ONLY = [ExtendedKeyUsageOID.CLIENT_AUTH]
BOTH = [ExtendedKeyUsageOID.SERVER_AUTH, *CLIENT_ONLY]
USERS = ("root", "ann", "m1")
FIRST_VALUE = peer_pb2.ValueRequest(revision=2).SerializeToString()
WARNING = "every user with a certificate can act as a member"


class Site:
    """Members whose peer URLs have other hosts than they call from, as behind NAT.

    m0 has kubeadm's certificates. The certificate of m1 names a user. m2 calls with a --peer-client-cert-file that
    looks like that of the user ann.
    """

    def __init__(self, directory: Path, stack: contextlib.ExitStack, size: int) -> None:
        self._stack = stack
        self.ca = Authority(directory / "pki")
        self.ann = self.ca.issue("ann", (), usages=CLIENT_ONLY)
        self.cluster = stack.enter_context(
            Cluster(directory, size, *CHEAP, "--max-learners=2", tls=self.ca.client_tls("root"), peer_tls=True)
        )
        self.members = list(self.cluster.members)
        for member in self.members:
            self.equip(member)
        for member in self.members:
            self.introduce(member)

    def equip(self, member: Process) -> None:
        host = f"127.0.0.{int(member.name[1:]) + 2}"
        # The member's port is reserved only on 127.0.0.1.
        holder = self._stack.enter_context(socket.socket())
        allow_restart(holder)
        holder.bind((host, 0))
        for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
            member.set_flag(flag, f"https://{host}:{holder.getsockname()[1]}")
        pairs = {"": self.ca.issue(f"{member.name}-server"), "peer-": self.ca.issue(member.name, [host], usages=BOTH)}
        for prefix in pairs:
            member.arguments += [f"--{prefix}trusted-ca-file={self.ca.file}", f"--{prefix}client-cert-auth"]
        if member.name == "m2":
            pairs["peer-client-"] = self.ca.issue("ann", (), file="m2-client", usages=CLIENT_ONLY)
        for prefix, (certificate, key) in pairs.items():
            member.arguments += [f"--{prefix}cert-file={certificate}", f"--{prefix}key-file={key}"]

    def introduce(self, member: Process) -> None:
        member.set_flag("--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in self.cluster.members))

    def start(self, *, locked: bool = True) -> None:
        self.cluster.start()
        with self.cluster.client() as root:
            root.put("key", "value")
            for user in USERS:
                root.auth.add_user(user, PASSWORD)
            root.auth.grant_role("root", "root")
            if locked:
                root.auth.enable()
        self.check_serving()

    def add(self, name: str) -> Process:
        """Add a learner, and wait until it has caught up."""
        with self.cluster.client(*self.cluster.members[1:]) as root:
            member = self.cluster.new_member(name)
            self.equip(member)
            self.introduce(member)
            member.join(until(lambda: root.admin.add_member(member.peer_url, learner=True), f"{name} is added").id)
        wait_log(member, "ready to serve client requests")
        return member

    def check_serving(self) -> None:
        """Write and read at each running member."""
        for member in self.cluster.serving_members():
            member.wait_ready()
            with member.client() as root:
                until(lambda: root.put("at", member.name), f"{member} writes")  # noqa: B023
                found = root.get("at")
                assert found is not None
                assert found.value == member.name.encode()

    @contextlib.contextmanager
    def channel(self, member: Process, pair: Pair) -> Iterator[grpc.Channel]:
        tls = grpc.ssl_channel_credentials(*(file.read_bytes() for file in (self.ca.file, *reversed(pair))))
        with grpc.secure_channel(member.peer_url.removeprefix("https://"), tls) as channel:
            yield channel

    def claims(self, member: Process) -> tuple[tuple[str, str], ...]:
        """Return the metadata of another member, which any user can find out."""
        with member.client() as root:
            status = root.call(rpcs.STATUS, rpc_pb2.StatusRequest())
        other = next((one for one in self.members if one is not member), None)
        return PeerAuthenticator(status.header.cluster_id, other.id if other else 0xB, str).metadata(member.id)

    def call(
        self, member: Process, pair: Pair, path: str = READ_VALUE.path, more: tuple[tuple[str, str], ...] = ()
    ) -> bytes | str:
        """Return the response, or the text of the refusal."""
        request, metadata = FIRST_VALUE if path == READ_VALUE.path else b"", (*self.claims(member), *more)
        with self.channel(member, pair) as channel:
            try:
                return bytes(channel.unary_unary(path, None, None)(request, timeout=CALL_SECONDS, metadata=metadata))
            except grpc.RpcError as error:
                return str(error.details())


def page(authority: Authority, url: str, path: str, pair: Pair) -> tuple[int, str]:
    """Return the status and the text of a page."""
    context = trusting(authority.file)
    context.load_cert_chain(*pair)
    connection = http.client.HTTPSConnection(url.removeprefix("https://"), timeout=CALL_SECONDS, context=context)
    with contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@contextlib.contextmanager
def behind_proxy(authority: Authority) -> Iterator[str]:
    """Answer `Peer.Vouch` like a member that sees the certificate of a proxy, and yield the peer URL."""
    answer = peer_pb2.Voucher(caller=bytes(32)).SerializeToString()
    methods: Any = {"Vouch": grpc.unary_unary_rpc_method_handler(lambda request, context: answer)}
    certificate, key = (file.read_bytes() for file in authority.issue("proxied"))
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("raftkvpb.Peer", methods)])
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)]))
        server.start()
        try:
            yield f"https://127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


@contextlib.contextmanager
def replacing_proxy(authority: Authority, target: str) -> Iterator[str]:
    """Run a proxy that ends TLS, and calls the peer URL `target` with its own certificate. Yield its URL."""
    listening, calling = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), trusting(authority.file)
    pair = authority.issue("proxy")
    for context in (listening, calling):
        context.load_cert_chain(*pair)
        context.set_alpn_protocols(["h2"])
    host, _, port = target.removeprefix("https://").partition(":")
    (own_port,) = free_ports(1)
    stop = threading.Event()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(1 << 16):
                writer.write(data)
        finally:
            writer.transport.abort()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError):
            answers, requests = await asyncio.open_connection(host, int(port), ssl=calling)
            await asyncio.gather(copy(reader, requests), copy(answers, writer), return_exceptions=True)
        writer.transport.abort()

    async def serve() -> None:
        with contextlib.closing(await asyncio.start_server(forward, "127.0.0.1", own_port, ssl=listening)):
            await asyncio.to_thread(stop.wait)

    with ThreadPoolExecutor(1) as threads:
        serving = threads.submit(asyncio.run, serve())
        try:
            yield f"https://127.0.0.1:{own_port}"
        finally:
            stop.set()
            serving.result()
