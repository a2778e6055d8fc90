"""Sends the clients of a member to the other members, and lets them return. See docs/decisions/0030."""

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
from raftkv.transport.grpc.drain import GrpcDrainPolicy, Headers, Refuses, Serves, refuse
from raftkv.transport.http.drain import DrainPolicy

logger = logging.getLogger(__name__)


class ClientDrain:
    """Switches the client port between serving its clients and sending them away. It outlives a replica."""

    def __init__(self, set_drain_policy: Callable[[DrainPolicy | None], None]) -> None:
        """`set_drain_policy` switches the servers of the client port."""
        self._set_drain_policy = set_drain_policy
        self._screen: GrpcDrainPolicy | None = None
        """Set while clients are sent away."""
        self._logged = False
        self._calls = 0

    def follow(self, app: App, leadership: Leadership, outage: Outage | None) -> None:
        """React to the beginning or the end of an outage of the replica that `app` serves."""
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
        """Drain clients, except for the calls that `serves` selects. `refusal` is for raftkv's own client.

        Unless `quietly` is set, the beginning and the end are logged.
        """
        if not quietly and not self._logged:
            logger.warning("draining clients to the other members, because %s", reason)
            self._logged = True
        text = f"{DRAIN_MESSAGE}, because {reason}"
        self._screen = GrpcDrainPolicy(serves, refusal or (lambda: StatusError(Code.UNAVAILABLE, text)), self._count)
        self._set_drain_policy(DrainPolicy(text, self._screen, partial(refuse, refuses)))

    def end(self) -> None:
        """Serve all clients again. Safe to call twice."""
        if self._logged:
            logger.info("serving all clients again")
        if self._screen is not None:
            self._screen, self._logged = None, False
            self._set_drain_policy(None)

    def screen_json(self, path: str, metadata: Iterable[tuple[bytes, bytes]], request: Message) -> StatusError | None:
        """Return the error for a call of the JSON gateway, if a gRPC client would be sent away with that call.

        Its code is UNAVAILABLE, the only one after which clients such as Patroni try another member.
        """
        if self._screen is None:
            return None
        served = self._screen.serves(path, dict(metadata))
        if served if isinstance(served, bool) else served(request.SerializeToString()):
            return None
        self._count()
        return self._screen.refusal()

    def _count(self) -> None:
        self._calls += 1

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4."""
        own = (
            gauge("raftkv_draining_clients", "1 while clients are sent to the other members.", bool(self._screen)),
            counter("raftkv_drained_calls_total", "Calls that were sent to the other members.", self._calls),
        )
        return "".join(own).encode()


def _without_leader(leadership: Leadership, path: str, headers: Headers) -> StatusError | None:
    # A busy client opens its streams after other calls, so a GOAWAY would exclude them on every connection.
    return leadership.stream_error() if is_leader_stream(path, headers) else None
