"""Send requests to the endpoints of a cluster, by the rules of `raftkv.client._core.failover`."""

import contextlib
import math
import os
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import replace

from google.protobuf.message import Message

from raftkv.client import rpcs
from raftkv.client._async.login import LOGIN_RETRIES, AsyncLogin
from raftkv.client._async.runtime import Background, Signal, run_blocking, sleep
from raftkv.client._async.transport import BidiStream, Transport
from raftkv.client._core import causes, endpoints
from raftkv.client._core.channels import ChannelSettings
from raftkv.client._core.failover import Attempts, Rotation
from raftkv.client._core.settings import Settings, positive_seconds
from raftkv.client._core.tls import ClientTls, own_problem
from raftkv.client._process import forks, tracing
from raftkv.client.errors import ClientError, Closed, OutcomeUnknown, classify
from raftkv.client.rpcs import Metadata, Rpc
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
lazy from raftkv.client._core.relay import RELAY

CLOSED = "the client is closed"
MEMBER_LIST_SECONDS = 5.0
"""Time between requests for the member list, if the client follows it."""


class AsyncConnections:
    """The connections and the login of one client in one process."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.rotation = Rotation(settings.targets)
        self.login = AsyncLogin(settings.user, settings.token)
        self._transport = Transport()
        self.known_end = self._transport.obstacle()
        """`ended` without its system call, and so without a fork that bypassed Python's hooks."""
        self._pid = os.getpid()
        self.changed = Signal()
        """Notified when the connections end."""
        self._working: set[str] = set()
        """Targets whose channel has the right settings, as far as is known."""
        self._follower = Background("raftkv-members")

    @property
    def inherited(self) -> bool:
        """Whether the connections belong to a parent process."""
        return self._pid != os.getpid()

    @property
    def ended(self) -> str:
        """Why no more calls are possible; empty while they are."""
        return self.known_end or (forks.INHERITED if self.inherited else "")

    def check(self) -> None:
        """Make sure that the caller may use the connections.

        Raises:
            Closed: they have ended.
        """
        if self.ended:
            raise Closed(self.ended)
        self._transport.check_usable()

    def end(self, reason: str) -> None:
        """Refuse all further calls, with this message."""
        self.known_end = self.ended or reason
        self.changed.notify()

    def abandon(self, reason: str) -> None:
        """End and release the connections without waiting. A finalizer may call this."""
        self.end(reason)
        if self.inherited:
            self._transport.disown()
        self._transport.abandon()

    def has_channels(self) -> bool:
        """Return whether any channel is open."""
        return self._transport.has_channels()

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end, before a fork."""
        self._transport.interrupt_streams()

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, and return the functions that close them."""
        return self._transport.detach_channels()

    def disown(self) -> None:
        """End the connections in a child process, without disturbing the parent."""
        self._transport.disown()
        self.end(forks.INHERITED)

    async def close(self, deadline: float = math.inf) -> None:
        """End the connections and cancel their calls. Wait for background work until a time on the monotonic clock."""
        self.end(CLOSED)
        await self._transport.close()
        await self._follower.join(deadline)

    async def call[Q: Message, A: Message](
        self, rpc: Rpc[Q, A], request: Q, timeout: float | None = None, endpoint: str | None = None
    ) -> A:
        """Make a unary call.

        Args:
            rpc, request: the method and its message.
            timeout: seconds for all attempts together; None: the client's timeout.
            endpoint: the only endpoint to try; None: any.
        """
        if endpoint:
            endpoint, member = endpoints.split_relayed(endpoint)
            if member:
                relay = replace(RELAY, repeatable=rpc.repeatable, leader=rpc.leader)
                call = RELAY.request(member_id=member, path=rpc.path, request=request.SerializeToString())
                return rpc.response.FromString((await self.call(relay, call, timeout, endpoint)).response)
        return await self._send(self._transport.call, rpc, request, self._attempts(rpc.repeatable, timeout, endpoint))

    async def call_stream[Q: Message, A: Message](
        self, rpc: Rpc[Q, A], request: Q, timeout: float | None = None, endpoint: str | None = None
    ) -> AsyncGenerator[A]:
        """Make a call whose response is a stream.

        The call is not repeated after its first response, which the caller may have used.

        Args:
            rpc, request: the method and its message.
            timeout: seconds for the whole stream; None: only the search for an endpoint is limited.
            endpoint: the only endpoint to try; None: any.
        """
        attempts = self._attempts(rpc.repeatable, timeout, endpoint)
        deadline = math.inf if timeout is None else attempts.deadline
        # The first response may take long, so only a probe can tell whether the member is frozen.
        self.rotation.doubt(attempts.target)
        responses: AsyncGenerator[A] | None = None

        async def begin(target: str, rpc: Rpc[Q, A], request: Q, _: float, metadata: Metadata) -> tuple[str, A | None]:
            nonlocal responses
            responses = self._transport.read(target, rpc, request, max(0.0, deadline - time.monotonic()), metadata)
            return target, await anext(responses, None)

        # Use `finally`, not `with`: a signal handler could raise an exception in `__exit__`, and leave the call open.
        try:
            target, response = await self._send(begin, rpc, request, attempts)
            while responses is not None and response is not None:
                yield response
                try:
                    response = await anext(responses, None)
                except StatusError as status:
                    self.check()
                    message = causes.describe(target, status.code, status.message)
                    raise classify(status.code, message, repeatable=rpc.repeatable) from None
        finally:
            if responses is not None:
                await responses.aclose()

    async def connect(self, timeout: float | None = None) -> tuple[str, str]:
        """Return an endpoint that is ready, and the token to send to it.

        Raises:
            ClientError: none could be reached in time, or logging in failed.
        """
        return await self._prepare(self._attempts(True, timeout, None))

    def open[Q: Message, A: Message](
        self, target: str, rpc: Rpc[Q, A], token: str, deliver: Callable[[BidiStream[Q, A], A | StatusError], None]
    ) -> BidiStream[Q, A]:
        """Open a bidirectional stream to an endpoint that `connect` has returned.

        Args:
            target, token: the endpoint and the authentication token from `connect`.
            rpc, deliver: as for `BidiStream`.

        Raises:
            StatusError: its channel was closed in the meantime.
        """
        with tracing.suppressed():
            return self._transport.open(target, rpc, rpc.metadata(token), deliver)

    async def probe(self, target: str, seconds: float) -> str:
        """Wait up to `seconds` for a response from an endpoint. Return why there was none; empty if there was one."""
        deadline = time.monotonic() + seconds
        if self.rotation.begin_reconnect(target, time.monotonic()):
            self._working.discard(target)
        if target not in self._working and (cause := await self._configure(target, seconds)):
            return cause
        try:
            await self._transport.call(target, rpcs.PROBE, rpcs.PROBE.request(), deadline - time.monotonic(), ())
        except StatusError as status:
            if not causes.is_response(status.code, status.message):
                # Configure the channel again at the next probe, unless this one timed out. A timeout does not show that
                # the TLS settings are wrong: the handshake may still succeed.
                if status.code is not Code.DEADLINE_EXCEEDED:
                    self._working.discard(target)
                tls = self.settings.tls
                cause = causes.explain(target, status.code, status.message, certificate=bool(tls and tls.certificate))
                if tls and tls.certificate and causes.may_be_own_certificate(cause):
                    return await run_blocking(own_problem, tls, cause)
                return cause
        self.rotation.responded(target)
        if self.settings.follow_members:
            self._follower.start(self._follow_members)
        return ""

    def _attempts(self, repeatable: bool, timeout: float | None, endpoint: str | None) -> Attempts:
        settings = self.settings
        return Attempts(
            self.rotation,
            endpoints.target(endpoint, tls=settings.tls is not None) if endpoint else None,
            repeatable=repeatable,
            now=time.monotonic(),
            timeout=settings.timeout if timeout is None else positive_seconds("timeout", timeout),
            dial_timeout=settings.dial_timeout,
        )

    async def _send[Q: Message, A: Message, T](
        self,
        send: Callable[[str, Rpc[Q, A], Q, float, Metadata], Awaitable[T]],
        rpc: Rpc[Q, A],
        request: Q,
        attempts: Attempts,
    ) -> T:
        logins = 0
        while True:
            self.check()
            target, token = attempts.target, self.login.token
            if token is None or rpc is rpcs.AUTHENTICATE or not self.rotation.is_ready(target):
                target, token = await self._prepare(attempts, log_in=rpc is not rpcs.AUTHENTICATE)
            try:
                return await send(target, rpc, request, attempts.call_seconds(time.monotonic()), rpc.metadata(token))
            except StatusError as status:
                code, message = status.code, status.message
            try:
                await sleep(attempts.call_failed(target, code, message, time.monotonic()))
            except ClientError as error:
                if self.ended and not isinstance(error, OutcomeUnknown):
                    raise Closed(self.ended) from None
                # A request whose token was rejected was not carried out, so even a write may be sent again.
                logins += 1
                if logins > LOGIN_RETRIES or not self.login.rejected(token, error):
                    raise

    async def _prepare(self, attempts: Attempts, *, log_in: bool = True) -> tuple[str, str]:
        """Find an endpoint that is ready and log in, as far as necessary. Return its target and the token."""
        while True:
            self.check()
            target, token = attempts.target, self.login.token if log_in else ""
            if not self.rotation.is_ready(target) and (
                cause := await self.probe(target, attempts.connect_seconds(time.monotonic()))
            ):
                self.check()
                await sleep(attempts.connect_failed(target, cause, time.monotonic()))
            elif token is not None:
                return target, token
            else:
                token = await self.login.renew(lambda: self._authenticate(attempts), attempts.deadline)
                # Start over if the login has failed over to another endpoint.
                if attempts.target == target:
                    return target, token

    async def _authenticate(self, attempts: Attempts) -> str:
        request = rpc_pb2.AuthenticateRequest(name=self.settings.user, password=self.settings.password)
        attempts = attempts.for_login(time.monotonic())
        return (await self._send(self._transport.call, rpcs.AUTHENTICATE, request, attempts)).token

    async def _configure(self, target: str, seconds: float) -> str:
        """Create the channel of a target from the current TLS files. Return why that failed; empty if it did not."""
        address, tls = target.removeprefix(endpoints.HTTPS), None
        handshake_seconds = self.settings.handshake_seconds
        if address != target:
            load = (self.settings.tls or ClientTls()).credentials
            try:
                tls = await run_blocking(load, address, min(max(seconds, 0.001), handshake_seconds))
            except TimeoutError:
                return causes.NO_RESPONSE
            except (OSError, ValueError) as error:
                return causes.explain_exception(target, error)
        self.check()
        reconnects = self.rotation.reconnects[target]
        handshake_seconds = self.rotation.handshake_seconds(target, handshake_seconds, time.monotonic())
        channel = ChannelSettings(address, tls, handshake_seconds, self.settings.max_response_bytes, reconnects)
        self._transport.configure(target, channel)
        self._working.add(target)
        return ""

    async def _follow_members(self) -> None:
        while not self.ended:
            with contextlib.suppress(ClientError):
                members = (await self.call(rpcs.MEMBER_LIST, rpc_pb2.MemberListRequest())).members
                self.rotation.learn(endpoints.member_targets(members, self.settings.targets))
            await self.changed.wait_for(lambda: self.ended, time.monotonic() + MEMBER_LIST_SECONDS)
