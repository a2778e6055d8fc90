"""Drains the clients of a member: makes them use the other members until it can serve again.

A member drains clients in every state but serving. In the state draining it has its data, and still serves the calls
that need no quorum. See docs/decisions/0030.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial

from google.protobuf.message import Message

from raftkv import errors
from raftkv.protocol.drain import DRAIN_MESSAGE
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.requests.availability import Outage
from raftkv.server.api.drain import (
    KEEP_ALIVE,
    WATCH,
    is_leader_stream,
    is_local,
    served_when_cut_off,
    served_when_stalled,
)
from raftkv.server.gateway.metrics import counter, gauge
from raftkv.transport.grpc import App
from raftkv.transport.grpc.drain import GrpcDrainPolicy, Headers, Refuses, Serves
from raftkv.transport.http.drain import DrainPolicy

logger = logging.getLogger(__name__)


class ClientDrain:
    """Switches the client port between serving its clients and draining them. It outlives a replica."""

    def __init__(self, set_drain_policy: Callable[[DrainPolicy | None], None]) -> None:
        """`set_drain_policy` switches the servers of the client port."""
        self._set_drain_policy = set_drain_policy
        self._policy: GrpcDrainPolicy | None = None
        """Set while clients are drained."""
        self._logged = False
        self._calls = 0

    def follow(self, app: App, leadership: Leadership, outage: Outage | None) -> None:
        """Drain the clients of `app` while its replica cannot serve. `outage` is the reason; None ends the drain."""
        ended = [WATCH, KEEP_ALIVE]
        if outage is None:
            self.end()
            return
        if outage is Outage.CUT_OFF:
            self.begin(outage.value, served_when_cut_off, errors.NoLeader, partial(_without_leader, leadership))
        elif outage in (Outage.STALLED, Outage.NO_ROOM):
            self.begin(outage.value, served_when_stalled)
            ended.remove(KEEP_ALIVE)
        else:
            self.begin(outage.value, lambda path, _: is_local(path))
        # etcd's client resumes a watch elsewhere after this error, but gives it up after `no leader`.
        app.end_streams(ended, errors.LeaderChanged)

    def begin(
        self,
        reason: str,
        serves: Serves,
        refusal: Callable[[], StatusError] | None = None,
        refuses: Refuses = lambda *_: None,
        *,
        quietly: bool = False,
    ) -> None:
        """Begin to drain clients, or change the policy of the current drain.

        Args:
            reason: why the member cannot serve, for the log and for clients.
            serves: selects the calls that are still served.
            refusal: returns the error for raftkv's own client and the JSON gateway; by default, it gives the reason.
            refuses: selects the calls that get an error before a GOAWAY excludes them.
            quietly: do not log the beginning and the end.
        """
        if not quietly and not self._logged:
            logger.warning("draining clients to the other members, because %s", reason)
            self._logged = True
        text = f"{DRAIN_MESSAGE}, because {reason}"
        refusal = refusal or partial(StatusError, Code.UNAVAILABLE, text)
        self._policy = GrpcDrainPolicy(text, serves, refuses, refusal, self._count)
        self._set_drain_policy(self._policy)

    def end(self) -> None:
        """Serve all clients again. Safe to call twice."""
        if self._logged:
            logger.info("serving all clients again")
        if self._policy is not None:
            self._policy, self._logged = None, False
            self._set_drain_policy(None)

    def json_error(self, path: str, metadata: Iterable[tuple[bytes, bytes]], request: Message) -> StatusError | None:
        """Return the error for a call of the JSON gateway, if the same gRPC call would be drained.

        Its code is UNAVAILABLE, the only one after which clients such as Patroni try another member.
        """
        if self._policy is None:
            return None
        return self._policy.error_for(path, dict(metadata), request.SerializeToString)

    def _count(self) -> None:
        self._calls += 1

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4."""
        own = (
            gauge("raftkv_draining_clients", "1 while clients are drained to the other members.", bool(self._policy)),
            counter("raftkv_drained_calls_total", "Calls that were drained to the other members.", self._calls),
        )
        return "".join(own).encode()


def _without_leader(leadership: Leadership, path: str, headers: Headers) -> StatusError | None:
    # Fail streams that require a leader explicitly. A busy client opens them after other calls, so on every connection
    # a GOAWAY would exclude them, and the client would never see `no leader`.
    return leadership.stream_error() if is_leader_stream(path, headers) else None
