"""Keeps users out of a peer port that trusts their CA, while authentication is enabled.

Nothing in a certificate tells a member from a user. A member's may name a user, and with --peer-client-cert-file it may
have no host. The caller's address tells even less: members call through NAT, and users from a member's host. So this
member asks the others at their peer URLs, where TLS verifies the host, which certificates they call with.

Two cases need more, because no member may be cut off:

- A member cannot tell, because a proxy replaces certificates. Then every caller is admitted.
- No majority of the newest known voters answers, so the members may have moved or changed. Then a caller may also
  answer for itself, at an https URL that it has announced.

The question is `Peer.Vouch`, and is asked for an unknown certificate. Each answer also has that member's list, so a
member that lags finds the newer ones. The check runs once for each call or stream, never for each message. etcd
compares the caller's address with the hosts in its certificate instead, which admits every certificate without a host.

Nobody vouches for a member of another history, yet supersession depends on its calls. So `Describe`, which reveals IDs
and the member list, is refused only if the request is empty and the certificate names a user.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Iterable
from typing import Any

from raftkv import errors
from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NOBODY
from raftkv.replica.replica import Replica
from raftkv.server.config.tls_settings import is_https
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.start.registration import ASK_SECONDS
from raftkv.server.start.survey import Callers
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc import Context, Kind, Method
from raftkv.transport.http.requests import ConnectionInfo
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import REFUSAL_LOG_SECONDS, REMOVED, PeerAuthenticator, claimed_sender
from raftkv.transport.peer.client import CallUrl, NoAnswer, PeerClient

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 0.2
"""Minimum time between two rounds of calls, which any user can cause."""
DOUBT_SECONDS = 1.0
"""Time between two rounds while callers are admitted that no listed member has vouched for."""
MAX_URLS = 4
"""Maximum number of URLs that are called for one announcement."""
NOT_A_MEMBER = "raftkv: no member calls with this certificate, and users may not use the peer port"
REMEDY = (
    "give the members a CA of their own (--peer-trusted-ca-file), or list the common names of their certificates in "
    "--peer-cert-allowed-cn"
)


class PeerCertificates:
    """The certificates that this member and the others call with, as SHA-256 hashes. They outlast a replica."""

    def __init__(self, own: Callable[[], Collection[bytes]] = tuple, is_shared: Callable[[], bool] = bool) -> None:
        """`own` returns this member's certificates, and `is_shared` whether the peer port trusts the users' CA."""
        self.own = own
        self.is_shared = is_shared
        self.vouched: set[bytes] = set()
        """The certificates that are known to be those of members."""
        self.unsure: set[str] = set()
        """The peer URLs of the members that cannot tell. While there is one, a user can pass as a member."""

    async def answer(self, request: bytes, context: Context) -> bytes:
        """Handle `Peer.Vouch` without a replica."""
        return self.voucher(context).SerializeToString()

    def voucher(self, context: Context) -> peer_pb2.Voucher:
        """Return the part of an answer that needs no replica."""
        return peer_pb2.Voucher(certificates=sorted(self.own()), caller=context.request.connection.certificate_hash)


class CertificateCheck:
    """Admits the callers of one replica by their certificates."""

    def __init__(
        self,
        certificates: PeerCertificates,
        replica: Replica,
        authenticator: PeerAuthenticator,
        caller: Callable[[], CallUrl],
        announced: Callable[[], Callers],
        scope: ResourceScope,
    ) -> None:
        """Create the check, which calls no member until it needs to.

        Args:
            certificates: what is known so far. The check adds to it.
            replica: has the members and the users.
            authenticator: recognises strangers.
            caller: returns a function that calls other members.
            announced: returns the recent callers, with their URLs.
            scope: ends the calls.
        """
        self._known = certificates
        self._replica = replica
        self._authenticator = authenticator
        self._caller = caller
        self._announced = announced
        self._scope = scope
        self._unlisted: set[bytes] = set()
        """The certificates that were vouched for at an announced URL. They count until a majority answers."""
        self._streams: dict[Context, None] = {}
        """The open streams, which may have begun before authentication was enabled."""
        self._asking: asyncio.Task[None] | None = None
        self._wanted, self._news = asyncio.Event(), asyncio.Event()
        self._begun = self._ended = 0
        """Numbers of rounds."""
        self._closed = False
        self._refusals = LogLimit(REFUSAL_LOG_SECONDS)
        replica.state.auth.subscribe(self._recheck)

    async def answer(self, request: bytes, context: Context) -> bytes:
        """Handle `Peer.Vouch`. Any caller gets an answer, because two members may wait for each other's."""
        voucher, membership = self._known.voucher(context), self._replica.state.membership
        voucher.members.extend(membership.members)
        voucher.changed_at = membership.changed_at
        return voucher.SerializeToString()

    def close(self) -> None:
        """Refuse the calls that wait."""
        self._closed = True
        self._tell()

    # Calls of others

    def guard(self, method: Method) -> Method:
        """Return a method that only members can call."""

        async def unary(request: bytes, context: Context) -> Any:
            await self.require(context)
            return await method.handler(request, context)

        async def client_stream(requests: Any, context: Context) -> Any:
            await self.require(context)
            self._streams[context] = None
            try:
                return await method.handler(requests, context)
            finally:
                del self._streams[context]

        async def bidi(requests: Any, context: Context) -> Any:
            await self.require(context)
            self._streams[context] = None
            try:
                responses = method.handler(requests, context)
                async for response in responses:
                    # Only here is the handler left suspended. `aclosing` would also try to close it while it runs.
                    try:
                        yield response
                    except BaseException:
                        await responses.aclose()
                        raise
            finally:
                del self._streams[context]

        handler: Any = {Kind.UNARY: unary, Kind.CLIENT_STREAM: client_stream, Kind.BIDI: bidi}[method.kind]
        return Method(method.kind, handler, method.calls, method.max_receive_bytes, method.limited)

    async def require(self, context: Context) -> None:
        """Raise StatusError unless a member makes this call."""
        if not await self.admits(context.request.connection):
            raise self._refusal(context)

    async def admits(self, connection: ConnectionInfo) -> bool:
        """Return whether a connection is a member's. If that is not known, wait for a new round of calls."""
        begun = self._begun
        while not self._is_admitted(connection.certificate_hash):
            if self._ended > begun or self._closed:
                return False
            if self._begun == begun:
                self._want_round()
            await self._news.wait()
        return True

    def _is_admitted(self, certificate: bytes) -> bool:
        known = self._known
        if not certificate or certificate in known.vouched or not self._replica.state.auth.enabled:
            return True
        if known.unsure or certificate in self._unlisted:
            return True
        if certificate in known.own() or not known.is_shared():
            known.vouched.add(certificate)
        return certificate in known.vouched

    def _refusal(self, context: Context) -> StatusError:
        if self._closed:
            return errors.Stopped()
        # Nobody vouches for a stranger or a removed member, but each must learn what it is.
        try:
            sender = self._authenticator.identify(context) if claimed_sender(context) else NOBODY
        except StatusError as error:
            return error
        if self._replica.state.membership.is_removed(sender):
            return StatusError(Code.FAILED_PRECONDITION, REMOVED)
        text = "refused the certificate of %r at the peer port: no member calls with it. If it is a member's, "
        text += "check that this member can reach that one's peer URL, or %s"
        self._refusals.log(logger, text, context.request.connection.certificate_name, REMEDY, remote=context.peer)
        return StatusError(Code.FAILED_PRECONDITION, NOT_A_MEMBER)

    def _recheck(self, users: Collection[str] | None) -> None:
        if users is None and self._unadmitted_streams():
            self._want_round()

    def _unadmitted_streams(self) -> list[Context]:
        return [one for one in self._streams if not self._is_admitted(one.request.connection.certificate_hash)]

    # Calls to others

    def _want_round(self) -> None:
        self._wanted.set()
        if self._asking is None and not self._closed:
            self._asking = self._scope.task(self._ask_in_rounds(PeerClient(self._caller())))

    def _tell(self) -> None:
        self._news.set()
        self._news = asyncio.Event()

    async def _ask_in_rounds(self, peers: PeerClient) -> None:
        while True:
            self._wanted.clear()
            self._begun += 1
            older = set(self._streams)
            await self._ask_all(peers)
            self._ended += 1
            self._tell()
            for context in self._unadmitted_streams():
                if context in older and context.cancel_scope is not None:
                    context.cancel_scope(self._refusal(context))
                else:
                    self._wanted.set()
            await asyncio.sleep(PAUSE_SECONDS)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DOUBT_SECONDS if self._known.unsure or self._unlisted else None):
                    await self._wanted.wait()

    async def _ask_all(self, peers: PeerClient) -> None:
        """Ask the listed members, and those in the newer lists of their answers.

        This member asks itself too, because no other call shows a proxy in front of its own port.
        """
        node, membership = self._replica.node, self._replica.state.membership
        book = membership.address_book(node.id, node.log.slice(node.log.applied + 1, node.log.last_index + 1))
        voters, changed_at = membership.latest_voters, membership.changed_at
        asked: set[str] = set()
        informed = {node.id}

        def ask(members: Iterable[tuple[int, Iterable[str]]]) -> None:
            for member, urls in members:
                for url in urls:
                    if url not in asked:
                        asked.add(url)
                        calls.create_task(ask_listed(member, url))

        async def ask_listed(member: int, url: str) -> None:
            nonlocal voters, changed_at
            answer = await self._ask_at(peers, url, self._known.vouched)
            if answer.members:
                informed.add(member)
            if answer.changed_at > changed_at:
                voters, changed_at = {one.ID for one in answer.members if not one.isLearner}, answer.changed_at
                ask((one.ID, one.peerURLs) for one in answer.members)

        async with asyncio.TaskGroup() as calls:
            ask(book.urls.items())
        # A majority has every committed change of the members, so the lists were complete.
        if 2 * len(voters & informed) > len(voters):
            self._unlisted.clear()
        else:
            urls = {url for _, one in self._announced() for url in one.urls[:MAX_URLS] if is_https(url)} - asked
            await asyncio.gather(*(self._ask_unlisted(peers, url) for url in sorted(urls)))
            asked |= urls
        self._known.unsure &= asked

    async def _ask_unlisted(self, peers: PeerClient, url: str) -> None:
        before = set(self._unlisted)
        if {*(await self._ask_at(peers, url, self._unlisted)).certificates} - before:
            text = "no majority of the members answers, so this member accepts the caller at %r as one of them. If "
            self._refusals.log(logger, text + "that is a user, revoke its certificate, and %s", url, REMEDY)

    async def _ask_at(self, peers: PeerClient, url: str, found: set[bytes]) -> peer_pb2.Voucher:
        """Add the certificates of the member at a URL to `found`. Return its answer; an empty one if there is none."""
        try:
            answer = await peers.call_at(url, rpcs.VOUCH, peer_pb2.VouchRequest(), timeout=ASK_SECONDS)
        except NoAnswer, errors.NotLeader:
            return peer_pb2.Voucher()
        found.update(answer.certificates)
        if answer.caller and answer.caller not in self._known.own():
            self._doubt(url)
        else:
            self._known.unsure.discard(url)
        self._tell()
        return answer

    def _doubt(self, url: str) -> None:
        if url not in self._known.unsure:
            text = "the peer port trusts the CA of the clients, and every user with a certificate can act as a member, "
            text += "because the member at %r is behind a proxy that replaces certificates: "
            logger.warning(text + "let the proxy pass TLS through, or %s", url, REMEDY)
            self._known.unsure.add(url)
            self._tell()
