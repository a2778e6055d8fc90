"""A stream that all watches of a client share, or all of its leases. Proxies allow only about 100 streams.

One background task owns the stream and all its state. Callers only `post` actions to it, and so does the transport
for each response. The state therefore needs no locks, and a caller that is interrupted cannot damage it.
"""

import math
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable

from google.protobuf.message import Message

from raftkv.client._async.connections import AsyncConnections
from raftkv.client._async.login import LOGIN_RETRIES
from raftkv.client._async.runtime import Background, Signal
from raftkv.client._async.transport import BidiStream
from raftkv.client._core import causes
from raftkv.client._core.channels import FORKING
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._process import uwsgi
from raftkv.client.errors import ClientError, classify, is_transient
from raftkv.client.rpcs import Rpc
from raftkv.protocol.status import Code, StatusError

BROKEN = (Code.INTERNAL, Code.UNKNOWN)
"""Codes with which proxies and gRPC itself end a stream. `grpc.aio` also reports INTERNAL instead of the server's
status if that arrives during a write."""


class AsyncSharedStream[Q: Message, A: Message](ABC):
    """Opens a stream when there is work, opens it again after a failure, and closes it when it has no users."""

    def __init__(self, connections: AsyncConnections, rpc: Rpc[Q, A], name: str) -> None:
        self.connections = connections
        self.problem: ClientError | None = None
        """The last failure of the stream, until it works again."""
        self._rpc = rpc
        self._inbox: deque[Callable[[], None]] = deque()
        self._posted = Signal()
        self._task = Background(name)
        self._stream: BidiStream[Q, A] | None = None
        self._target = self._token = ""
        self._reopen_at = 0.0
        self._logins = 0
        """Number of tokens that were rejected since the stream last worked."""

    def post(self, action: Callable[[], None]) -> None:
        """Let the background task run an action. A finalizer may call this."""
        self._inbox.append(action)
        self._posted.notify()

    def wake(self) -> None:
        """Let the background task notice that the connections have ended."""
        self._posted.notify()

    async def join(self, deadline: float) -> None:
        """Wait for the end of the background task, or until a time on the monotonic clock."""
        await self._task.join(deadline)

    @abstractmethod
    def is_behind(self) -> bool:
        """Return whether there is work that should be finished before a fork breaks the stream."""

    @abstractmethod
    def _in_use(self) -> bool:
        """Return whether anything needs the stream."""

    @abstractmethod
    def _due(self) -> float:
        """Return the time on the monotonic clock at which `_work` must run next."""

    @abstractmethod
    async def _work(self, stream: BidiStream[Q, A]) -> None:
        """Send what is due, and check that the member responds."""

    @abstractmethod
    def _received(self, response: A) -> None:
        """Handle a response."""

    @abstractmethod
    def _refused(self, error: ClientError) -> None:
        """Handle a permanent error, which a new stream would not cure. `_reset` follows."""

    @abstractmethod
    def _reset(self) -> None:
        """Forget the stream, and plan to send the unanswered requests on the next one."""

    @abstractmethod
    def _ended(self) -> None:
        """Wake all users, because the connections have ended."""

    def _start(self) -> None:
        self._task.start(self._run)

    async def _run(self) -> None:
        uwsgi.warn_about_thread()
        try:
            while not self.connections.ended:
                self._run_actions()
                if self._in_use():
                    due = max(self._due(), self._reopen_at)
                else:
                    due, self.problem = math.inf, None
                    self._close()
                if time.monotonic() < due:
                    await self._posted.wait_for(lambda: self._inbox or self.connections.ended, due)
                elif self._stream is None:
                    await self._open()
                else:
                    await self._work(self._stream)
        finally:
            # If this task fails or is cancelled, nobody may go on waiting for it.
            self.connections.end("a background task of the client has ended")
            self._close()
            self._run_actions()
            self._ended()

    def _run_actions(self) -> None:
        for _ in range(len(self._inbox)):
            self._inbox.popleft()()

    async def _open(self) -> None:
        self._target = ""
        try:
            self._target, self._token = await self.connections.connect()
            self._stream = self.connections.open(self._target, self._rpc, self._token, self._deliver)
        except ClientError as error:
            self._failed(error)
        except StatusError as status:
            self._failed(classify(status.code, status.message, repeatable=True))

    def _deliver(self, stream: BidiStream[Q, A], message: A | StatusError) -> None:
        # Once the connections have ended, nobody empties the inbox. A stream left there would keep grpcio running.
        if not self.connections.ended:
            self.post(lambda: self._handle(stream, message))

    def _handle(self, stream: BidiStream[Q, A], message: A | StatusError) -> None:
        if stream is not self._stream:
            return
        if isinstance(message, StatusError) and message.message == FORKING:
            # The stream was closed for a fork, so do not blame the member. Reopen it after a pause, to avoid
            # reconnecting between consecutive forks.
            self._close()
            self._reopen_at = time.monotonic() + PAUSE_SECONDS
        elif isinstance(message, StatusError):
            text = causes.describe(self._target, message.code, message.message)
            self._failed(classify(message.code, text, repeatable=True))
        else:
            self._received(message)

    def _succeeded(self) -> None:
        """Record that the stream works."""
        self.problem, self._logins = None, 0

    def _new_token_may_help(self, error: ClientError) -> bool:
        """Return whether the next stream should be tried with a new token. An open stream cannot change it."""
        if not self.connections.login.rejected(self._token, error):
            return False
        # After giving up, start to count again. Otherwise no later token would ever be tried.
        self._logins = (self._logins + 1) % (LOGIN_RETRIES + 1)
        return self._logins > 0

    def _failed(self, error: ClientError) -> None:
        """Give up the stream, and decide when and where to open the next one."""
        self.problem = error
        if is_transient(error) or error.code in BROKEN:
            # The end of a retired connection says nothing about the member behind the new one.
            if not (self._stream and self._stream.retired):
                self.connections.rotation.leave(self._target)
        elif not self.connections.ended and not self._new_token_may_help(error):
            self._refused(error)
        self._reopen_at = time.monotonic() + self._pause()
        self._close()

    def _pause(self) -> float:
        """Return the seconds between the failure of the current stream and the next one."""
        return PAUSE_SECONDS

    def _close(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None
            self._reset()
