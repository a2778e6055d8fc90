"""The health checks behind /health, /livez and /readyz, which are those of etcd, and `store_writable`.

/livez tells whether restarting the member would help, and /readyz whether it can serve requests. /health is older and
kept for load balancers that use it.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence

from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi

logger = logging.getLogger(__name__)

type Check = Callable[[], Awaitable[None]]
"""A health check.

Raises:
    StatusError: the check fails. The message says why.
"""

_ONE_KEY = rpc_pb2.RangeRequest(key=b"\0", keys_only=True, serializable=True)


class HealthChecks:
    """Runs the checks of one member and counts the results."""

    def __init__(
        self,
        replica: Callable[[], ReplicaApi | None],
        absence: Callable[[], str],
        unready: Callable[[], Awaitable[str]],
    ) -> None:
        """`replica` returns None while the member serves no data, and `absence` then says why.

        The member is then alive, because a restart would not help, but not ready. `unready` returns why a member with
        its data is not ready, or an empty string.
        """
        self._started = replica
        self._absence = absence
        self._unready = unready
        ready = (self.data_corruption, self.serializable_read, self.linearizable_read, self.non_learner)
        self.by_kind: dict[str, dict[str, Check]] = {
            "livez": {"serializable_read": self.serializable_read},
            "readyz": {check.__name__: check for check in (*ready, self.store_writable)},
        }
        self.health_successes = 0
        self.health_failures = 0
        self.results: Counter[tuple[str, str, str]] = Counter()
        """Number of results, by (livez or readyz, name of the check, success or error)."""
        self.last: dict[tuple[str, str], bool] = {}
        """Whether the last run of a check succeeded, by (livez or readyz, name of the check)."""
        self._reasons: dict[tuple[str, str], str] = {}
        """Why the last run of a check failed. Only new reasons are logged: probes repeat, and checks share them."""

    @property
    def _replica(self) -> ReplicaApi:
        replica = self._started()
        if replica is None:
            raise StatusError(Code.UNAVAILABLE, f"raftkv: {self._absence()}")
        return replica

    async def health(self, excluded_alarms: Collection[str], *, serializable: bool) -> str:
        """Run the checks of /health, in etcd's order. Return why the member is unhealthy, or an empty string."""
        reason = await self._health(excluded_alarms, serializable=serializable)
        # Keep one reason per kind of probe, or a lenient probe that passes would erase that of a strict one.
        probe = "health", f"{serializable} {bool(excluded_alarms)}"
        if reason and reason not in self._reasons.values():
            logger.warning("this member is unhealthy: %s", reason)
        self._reasons[probe] = reason
        if reason:
            self.health_failures += 1
        else:
            self.health_successes += 1
        return reason

    async def _health(self, excluded_alarms: Collection[str], *, serializable: bool) -> str:
        if self._started() is None:
            return "" if serializable else "RAFT NO LEADER"
        for alarm in self._replica.state.alarms.names():
            if alarm not in excluded_alarms:
                # The name of an alarm type is a number if this version does not know it.
                return "ALARM UNKNOWN" if alarm.isdecimal() else f"ALARM {alarm}"
        if not serializable and not self._replica.status.leader:
            return "RAFT NO LEADER"
        try:
            await (self.serializable_read() if serializable else self.linearizable_read())
        except StatusError as error:
            return f"RANGE ERROR:{error.message}"
        return ""

    async def run(self, kind: str, names: Sequence[str]) -> dict[str, str]:
        """Run some of the checks of livez or readyz. Return for each why it failed, or an empty string."""
        outcome = {}
        for name in names:
            try:
                await self.by_kind[kind][name]()
            except StatusError as error:
                outcome[name] = str(error)
                is_new = outcome[name] not in self._reasons.values()
                if is_new and self._started() is None:
                    # No particular check is at fault, and the member may only be starting.
                    logger.info("not ready: %s", self._absence())
                elif is_new:
                    logger.warning("%s check %s failed: %s", kind, name, error)
            else:
                outcome[name] = ""
            self._reasons[kind, name] = outcome[name]
            self.last[kind, name] = not outcome[name]
            self.results[kind, name, "error" if outcome[name] else "success"] += 1
        return outcome

    async def data_corruption(self) -> None:
        """Fail if the CORRUPT alarm is active."""
        if "CORRUPT" in self._replica.state.alarms.names():
            raise StatusError(Code.DATA_LOSS, "alarm activated: CORRUPT")

    async def serializable_read(self) -> None:
        """Read from the local store, if there is one."""
        if self._started() is not None:
            self._replica.state.store.range(_ONE_KEY)

    async def linearizable_read(self) -> None:
        """Fail if the member is not ready. Otherwise read from the local store after confirming that it is current."""
        if self._started() is not None and (problem := await self._unready()):
            raise StatusError(Code.UNAVAILABLE, f"raftkv: {problem}")
        await self._replica.consensus.linearizable()
        self._replica.state.store.range(_ONE_KEY)

    async def non_learner(self) -> None:
        """Fail while this member is a learner, because learners do not serve clients."""
        if self._replica.status.learner:
            raise StatusError(Code.UNAVAILABLE, "not supported for learner")

    async def store_writable(self) -> None:
        """Fail while a flush finds no room. The member still serves reads and deletions."""
        if self._started() is not None and (lacking := self._replica.quota.flush_problem):
            raise StatusError(Code.UNAVAILABLE, f"raftkv: the file system is out of {lacking}: run `raftctl doctor`")
