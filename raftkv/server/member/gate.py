"""Decides by the member's state whether a call is served, waits or is refused.

A waiting call has not reached a replica, so it outlasts the start, a repair and a rejoin, and no request timeout runs.
Only its own deadline ends the wait, except for Snapshot. docs/guarantees.md has the table of states.

A member that has not caught up would return deleted keys, apply old access rules, and send old changes to new watches.
It withholds the SETTINGS frame of a gRPC connection, unless raftkv's client has marked it, and sends GOAWAY when it
stops serving keys. A call of grpcio with no other member fails after 20 s.

- A member that is catching up passes renewals to the leader, which alone can refuse them. Snapshot waits for 3 s.
- A waiting or superseded member lets no call wait, because only an operator ends these states. Behind a proxy, Go's
  client repeats unary calls at once, watches and renewals after 0.25 s, and never RangeStream, Snapshot or Observe.
- A superseded member ends all streams. It answers logins, by its last access rules, because Snapshot needs root.
- A draining member sends a snapshot, because it may have the best copy that is left. It refuses if the leader confirms
  writes that it does not receive in time.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from raftkv import errors
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.replica.driver.availability import Outage
from raftkv.server.api.services import client_methods, method_kinds
from raftkv.server.config import Config
from raftkv.server.interceptors.call_checks import call_after
from raftkv.server.interceptors.call_ends import CallObserver, observe_unknown
from raftkv.server.interceptors.drain import ClientDrain, Refusal, resumes_streams
from raftkv.server.interceptors.fail_closed import FailClosed
from raftkv.server.interceptors.samples import Samples
from raftkv.server.member.states import CurrentState, State
from raftkv.server.rpcs import KEEP_ALIVE, RPCS, SNAPSHOT, STATUS, Traits
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc import App, Context, Kind, Method, Requests, respond_after
from raftkv.transport.http import ServerLoad

SNAPSHOT_WAIT_SECONDS = 3.0
"""Time for which Snapshot waits for a member that is catching up.

It outlasts an election, and leaves raftkv's client the time to try another member.
"""
GRACE_SECONDS = 3.0
"""Time for which the calls of a failed replica may finish, before they are cancelled."""
DURATION_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper bounds of the buckets of grpc_server_handling_seconds."""

type ClientInterceptor = Callable[[str, Method, ReplicaApi, ClientDrain], Method]
"""Wraps the method of a replica that has this path."""


def unavailable(reason: str) -> StatusError:
    """Return the error of a member that serves no data. etcd's clients try another member after UNAVAILABLE."""
    return StatusError(Code.UNAVAILABLE, f"raftkv: {reason}")


class ClientGate:
    """The gRPC application of the client port. It lasts as long as the member, and passes calls to its replicas.

    Invariants:
    1. Every call passes `_check`, unless the member serves all calls.
    2. `Context.waits` is set from the arrival of a call that has to wait, until the call reaches a replica.
    3. New connections do not look ready to gRPC unless the member serves all calls.
    """

    def __init__(
        self,
        config: Config,
        current: CurrentState,
        load: ServerLoad,
        make_app: Callable[[Mapping[str, Method], ServerLoad], App],
    ) -> None:
        """Create the gate of a member that has no replica yet.

        Args:
            load: has the memory budget, and counts refusals.
            make_app: creates the `App` for the methods, with the limits of the port.
        """
        self._config = config
        self._current = current
        self.drain = ClientDrain()
        self._load = load
        self._replica: ReplicaApi | None = None
        self.fail_closed: FailClosed | None = None
        """Refuses calls while authentication is off; None without --fail-closed, or without a replica."""
        self._closed = self._was_absent = False
        self._waiters: dict[asyncio.Future[None], None] = {}
        self._served: Mapping[str, Method] = {}
        """The methods of the replica."""
        self._serves_all = False
        self.methods = {path: self._method(path, kind) for path, kind in method_kinds().items()}
        """The methods by path."""
        self.app = make_app(self.methods, load)
        self.future_revisions = 0
        """Number of calls that failed with `FutureRev`, whose status code is also that of a compacted revision."""
        self._samples = Samples(self.app.clock)
        self._observers: dict[str, CallObserver] = {}
        observer = partial(CallObserver, log_limit=LogLimit(), on_error=self._record_error)
        slow_seconds = config.warning_apply_duration_seconds
        for path, method in self.methods.items():
            calls = self._observers[path] = observer(path, method, self._samples, slow_seconds, self._last_fsync)
            method.on_end, method.on_sent = calls.ended, calls.sent
        self.app.on_unknown = partial(observe_unknown, self._samples)
        current.subscribe(self._follow_state)
        self._follow_state()

    def _method(self, path: str, kind: Kind) -> Method:
        streams = kind is not Kind.UNARY
        after = respond_after if streams else call_after

        def handler(request: bytes | Requests, context: Context) -> Any:
            if streams:
                context.observe_requests(self._observers[path].requested)
            if self._serves_all or (before := self._check(path, request, context)) is None:
                return self._served[path].handler(request, context)
            return after(before, lambda: self._served[path].handler(request, context))

        # The log names the handler of a call that fails because of a bug.
        handler.__qualname__ = path
        method = Method(kind, handler)
        if self._config.metrics == "extensive":
            method.calls.measure_durations(DURATION_BOUNDS)
        return method

    def _record_error(self, context: Context, error: StatusError) -> None:
        self.future_revisions += error.message == errors.FutureRev.TEXT
        if self._replica is not None:
            self._replica.authenticator.record_refused_token(context.peer, error)

    def _last_fsync(self) -> float:
        return 0.0 if self._replica is None else self._replica.timings.last_fsync_seconds

    @property
    def reason(self) -> str:
        """Why a call is not served now."""
        if self._closed:
            return "this member is stopping"
        return self._current.unready or "this member is not listening"

    def attach(self, replica: ReplicaApi, intercept: ClientInterceptor | None = None) -> None:
        """Pass calls to a replica, as far as the member's state allows, until `detach`."""
        self._replica = replica
        self.fail_closed = FailClosed(replica) if self._config.fail_closed else None
        methods = client_methods(
            self._config,
            replica,
            self._samples,
            unready=lambda: self._current.unready,
            caught_up=self._current.caught_up,
            drain=self.drain,
            fail_closed=self.fail_closed,
        )
        if intercept is not None:
            methods = {path: intercept(path, method, replica, self.drain) for path, method in methods.items()}
        self._served = methods
        self._follow_state()

    async def detach(self) -> None:
        """End the calls that have reached the replica: streams at once, and others after `GRACE_SECONDS`."""
        self._replica, self._served, self.fail_closed = None, {}, None
        self._follow_state()
        error = partial(unavailable, self.reason)
        calls = {context: scope for scope, context in self.app.running_calls() if not context.waits}
        self.app.end_streams(lambda _, context: context in calls, error)
        if tasks := [scope.future for scope in calls.values() if scope.future is not None]:
            await asyncio.wait(tasks, timeout=GRACE_SECONDS)
            for scope in calls.values():
                scope(error())

    def close(self) -> None:
        """Refuse the calls that wait, and those that would have to. Safe to call twice."""
        self._closed = True
        self._follow_state()

    def _follow_state(self) -> None:
        current = self._current
        serves = self._serves_all = self._replica is not None and current.caught_up.is_set()
        if not self._closed and current.state is not State.STOPPED:
            prefaces = self._load.prefaces
            (prefaces.release if serves else prefaces.withhold)()
        has_peers = self._replica is not None and len(self._replica.state.membership.peers) > 1
        unrecorded = Outage.AUDIT_LOG if current.audit_log_blocked and has_peers else None
        self.drain.follow(current.outage or unrecorded, has_data=serves)
        if current.absence and not self._was_absent:
            self.app.end_streams(_needs_data, partial(unavailable, self.reason))
        elif current.outage:
            self.app.end_streams(self.drain.ends_stream, errors.NoLeader)
        self._was_absent = bool(current.absence)
        self._load.scheduler.end_calls(list(self._waiters), _wake)

    # Calls at a member that does not serve all of them

    def _is_served(self, path: str) -> bool:
        replica, traits = self._replica, RPCS[path]
        if replica is None:
            return False
        if self._current.superseded and not replica.state.membership.is_joining(replica.status.id):
            return _is_served_if_superseded(traits)
        if self._serves_all or not traits.needs_data:
            return True
        if self._current.absence:
            return False
        if path == KEEP_ALIVE:
            # Until the first leader is known, a renewal could only time out. A learner may have been promoted since.
            return bool(replica.status.leader or replica.leadership.changes) and not replica.status.learner
        return not traits.waits

    def _check(self, path: str, request: bytes | Requests, context: Context) -> Callable[[], Awaitable[None]] | None:
        """Refuse a call that has just arrived, or return what drains it or lets it wait. None: it is served now."""
        if self._is_served(path) and not self._renews_elsewhere(path, context):
            return None
        before: Callable[[], Awaitable[None]] | None = self._refusal(path, request, context)
        if before is None:
            self._check_may_wait(path)
            self._check_memory(context)
            before = partial(self._wait_briefly if path == SNAPSHOT else self._wait, path, request, context)
        context.waits = True
        return before

    def _renews_elsewhere(self, path: str, context: Context) -> bool:
        """Return whether this member has lost its leader, and the client of a renewal can try another member."""
        has_leader = self._replica is not None and bool(self._replica.status.leader)
        return path == KEEP_ALIVE and not has_leader and resumes_streams(context)

    def _refusal(self, path: str, request: bytes | Requests, context: Context) -> Refusal | None:
        """Return the refusal of a call whose client will repeat it on another member."""
        current = self._current
        replica = None if current.absence else self._replica
        # Status asks about this particular member, and no other member can serve before a sole voter does.
        if path == STATUS or (replica and replica.state.membership.conf_state.voters == (replica.status.id,)):
            return None
        # After a redirection, raftctl would wait without a limit, also for a quorum that is lost for good.
        if path == SNAPSHOT and replica:
            return None
        leaderless = replica is not None and not replica.status.leader
        return self.drain.redirect(path, request, context, self.reason, leaderless, may_wait=not current.refuses_all)

    def _check_may_wait(self, path: str) -> None:
        current = self._current
        if self._closed or current.refuses_all or not RPCS[path].waits or (path == SNAPSHOT and current.absence):
            raise unavailable(self.reason)

    def _check_memory(self, context: Context) -> None:
        """Raise Overloaded unless the call, which is counted already, can stay for as long as its client likes."""
        if not context.account.may_wait_for_member():
            self._load.memory.refused_calls += 1
            raise Overloaded(f"calls are waiting, because {self.reason}")

    async def _wait(self, path: str, request: bytes | Requests, context: Context) -> None:
        """Wait until the replica serves a call. Raise StatusError if the member is removed or stops before that."""
        while not self._is_served(path):
            if self._current.refuses_all and (refusal := self._refusal(path, request, context)):
                await refusal()
            self._check_may_wait(path)
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters[waiter] = None
            try:
                await waiter
            finally:
                del self._waiters[waiter]
        context.waits = False
        if self._replica is not None and not self._replica.state.auth.enabled:
            # Without a replica, it was not known whether this connection needs credentials.
            context.trust_connection()

    async def _wait_briefly(self, path: str, request: bytes | Requests, context: Context) -> None:
        """Like `_wait`, but refuse the call after `SNAPSHOT_WAIT_SECONDS`, because backup jobs set no deadline."""
        try:
            async with asyncio.timeout(SNAPSHOT_WAIT_SECONDS):
                await self._wait(path, request, context)
        except TimeoutError:
            raise unavailable(
                f"{self.reason}: try again later, or save the snapshot from another member. If the quorum is lost for "
                "good, stop this member and run `raftctl snapshot salvage DATA_DIR FILE --assume-committed`"
            ) from None


def _is_served_if_superseded(traits: Traits) -> bool:
    """Return whether an operator needs an RPC to examine or save a superseded history."""
    return traits.saves_history or not traits.waits or not traits.needs_data


def _needs_data(path: str, context: Context) -> bool:
    return not context.waits and not _is_served_if_superseded(RPCS[path])


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
