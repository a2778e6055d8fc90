"""The states of a member, and the transitions between them.

`lifecycle` and `starter` make the transitions. docs/guarantees.md has a table of what each state answers to clients and
probes.

A member has joined when it has applied the entry that publishes its name, and, if it replaces a voter, was promoted.
A sole voter skips joining. Until it has published its name, membership changes wait, and MemberList for at most 3 s.
"""

import asyncio
import logging
from collections.abc import Callable
from enum import Enum

from raftkv.replica.driver.availability import Outage
from raftkv.server.datadir.identity import DataLost
from raftkv.server.monitoring.metrics import gauge
from raftkv.store.engine import StoreDamaged
from raftkv.system.log_limit import LogLimit

logger = logging.getLogger(__name__)

LOG_SECONDS = 10.0
"""Interval at which an unchanged reason for waiting is logged."""
START_WAIT_SECONDS = 3.0
"""Time for which connections wait for a new process that is starting or joining.

That is usually enough, so a script may start a member and ask for its status at once. After this time, the member
answers probes and raftkv's client.
"""


class State(Enum):
    """What a member is doing. The value is the name in metrics and errors."""

    STARTING = "starting"
    """It opens its data. If it has none, it asks the other members whether it may take part."""
    RESTORING = "restoring"
    """It has no data but --restore-from, and waits for the other members or rebuilds the store."""
    JOINING = "joining"
    """Its replica runs, but has never caught up with the cluster, so its store may be empty."""
    CATCHING_UP = "catching-up"
    """Its replica runs, but has not applied a read index since its start, so its data may be outdated."""
    SERVING = "serving"
    """Its replica runs, and it answers all calls."""
    DRAINING = "draining"
    """It has its data, but is not ready. It drains its clients if other members may serve them."""
    SUPERSEDED = "superseded"
    """Its replica runs, but it serves no keys or leases, because another history has taken the place of its own."""
    REPAIRING = "repairing"
    """It has no replica, and replaces its store with that of another member."""
    REJOINING = "rejoining"
    """It has no replica, and asks the leader for a new ID, because its log or its votes are lost."""
    WAITING = "waiting"
    """It has no replica, and waits until it is added to its cluster."""
    STOPPED = "stopped"
    """It has been stopped, has failed, or has refused to start."""


_AFTER_A_PROBLEM = frozenset({State.REPAIRING, State.REJOINING, State.WAITING, State.STOPPED})
_WITHOUT_REPLICA = _AFTER_A_PROBLEM | {State.RESTORING, State.JOINING, State.CATCHING_UP}
TRANSITIONS = {
    State.STARTING: _WITHOUT_REPLICA,
    State.RESTORING: _WITHOUT_REPLICA,
    State.JOINING: _AFTER_A_PROBLEM | {State.CATCHING_UP, State.SERVING, State.DRAINING, State.SUPERSEDED},
    State.CATCHING_UP: _AFTER_A_PROBLEM | {State.SERVING, State.DRAINING, State.SUPERSEDED},
    State.SERVING: _AFTER_A_PROBLEM | {State.DRAINING, State.SUPERSEDED},
    State.DRAINING: _AFTER_A_PROBLEM | {State.SERVING, State.SUPERSEDED},
    State.SUPERSEDED: _AFTER_A_PROBLEM | {State.JOINING, State.CATCHING_UP, State.SERVING, State.DRAINING},
    State.REPAIRING: _WITHOUT_REPLICA,
    State.REJOINING: _WITHOUT_REPLICA,
    State.WAITING: _WITHOUT_REPLICA,
    State.STOPPED: frozenset(),
}
"""The states that may follow each state."""
_ABSENCES = {
    State.STARTING: "this member has not started yet",
    State.RESTORING: "this member is waiting for a restore",
    State.JOINING: "this member is joining, and has not caught up with its cluster yet",
    State.SUPERSEDED: "this member is superseded by another history of its cluster: run `raftctl doctor`",
    State.REPAIRING: "this member is being repaired",
    State.REJOINING: "this member is rejoining",
    State.WAITING: "this member is waiting to be added to its cluster "
    "(to save any old data, stop it and run `raftctl snapshot salvage`)",
    State.STOPPED: "this member has stopped",
}
_GOALS = {State.RESTORING: "to restore", State.REJOINING: "to rejoin", State.WAITING: "to be added"}


class CurrentState:
    """The state that one member is in, and the only definition of "ready": the state is `SERVING`."""

    def __init__(self) -> None:
        self.state = State.STARTING
        self.absence = _ABSENCES[State.STARTING]
        """Why the member serves no data, for errors and probes. Empty while it has its data."""
        self.refuses_all = False
        """Whether calls are refused instead of waiting, because only an operator can end the `absence`."""
        self.cause: BaseException | None = None
        """The problem that has led to this state, if one has."""
        self.waiting = ""
        """What a member without a replica waits for, if it has said so in this state."""
        self.problem: Outage | None = None
        """Why the replica is not ready, although it has caught up."""
        self.outage: Outage | None = None
        """The problem for which clients are drained, because the other members may serve them."""
        self.audit_log_blocked = False
        """Whether all calls are refused, because they cannot be recorded."""
        self.caught_up = asyncio.Event()
        """Set while the member answers from its data: it is serving or draining, and has no `absence`."""
        self.changed = asyncio.Event()
        """Set when any of these attributes changes. The task that waits for it clears it."""
        self._log_limit = LogLimit(LOG_SECONDS)
        self._listeners: list[Callable[[], None]] = []

    @property
    def superseded(self) -> bool:
        """Whether a superseded history is the only reason for the `absence`."""
        return self.absence == _ABSENCES[State.SUPERSEDED]

    @property
    def unready(self) -> str:
        """Why the member is not ready; empty if it is."""
        if self.absence or self.state is State.CATCHING_UP:
            return self.absence or "this member has not caught up with its cluster since its start"
        problem = Outage.AUDIT_LOG if self.audit_log_blocked else self.problem
        return problem.value if problem else ""

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each change, except to `waiting`."""
        self._listeners.append(listener)

    def enter(self, state: State, cause: BaseException | None = None) -> None:
        """Change to a state, or enter the current one again.

        Raises:
            RuntimeError: `TRANSITIONS` does not allow this, which is a bug.
        """
        if state is not self.state and state not in TRANSITIONS[self.state]:
            raise RuntimeError(f"a member that is {self.state.value} cannot become {state.value}")
        if state is not self.state:
            # Within one state, clients keep seeing the first problem, because later ones follow from it.
            problem = cause.problem if isinstance(cause, StoreDamaged | DataLost) else str(cause or "")
            self.absence = ": ".join(filter(None, (_ABSENCES.get(state), "" if state is State.STOPPED else problem)))
            self.refuses_all = state in (State.SUPERSEDED, State.WAITING, State.STOPPED)
            if state is State.REJOINING:
                logger.warning("%s; this member will rejoin its cluster with a new ID", problem)
        self.state, self.cause, self.waiting = state, cause, ""
        if state is not State.SERVING:
            self.problem = self.outage = None
        self._notify()

    def serve(self, problem: Outage | None, outage: Outage | None) -> None:
        """Enter `SERVING`, or `DRAINING` if the member is not ready. The arguments are those of `Availability`."""
        self.problem, self.outage = problem, outage
        self.enter(State.SERVING)

    def follow_audit_log(self, blocked: bool) -> None:
        """Record whether the audit log refuses calls."""
        self.audit_log_blocked = blocked
        self._notify()

    def wait_for(self, reason: str, goal: str = "") -> None:
        """Record why a member without a replica waits, and log that occasionally. `goal` replaces that of the state."""
        self.waiting = f"waiting {goal or _GOALS.get(self.state, 'for other members')}: {reason}"
        self.changed.set()
        self._log_limit.log(logger, "%s", self.waiting)

    def withhold_data(self, reason: str, *, refuse_all: bool = False) -> None:
        """Serve no data until the next change of state. Calls wait, unless `refuse_all`. Errors show `reason`."""
        self.absence, self.refuses_all = reason, refuse_all
        self._notify()

    def _notify(self) -> None:
        self.caught_up.clear()
        if self.state in (State.SERVING, State.DRAINING):
            self.state = State.DRAINING if self.unready else State.SERVING
            if not self.absence:
                self.caught_up.set()
        self.changed.set()
        for listener in self._listeners:
            listener()

    def render(self) -> bytes:
        """Return the metric of the state in Prometheus' text format 0.0.4."""
        values = (({"state": state.value}, state is self.state) for state in State if state is not State.STOPPED)
        return gauge("raftkv_member_state", "1 for the state that this member is in.", values).encode()
