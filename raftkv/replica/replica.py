"""A replica as a whole: it starts its parts, and stops them when it fails or is closed.

The parts do the work and make the decisions; `raftkv.replica` lists them, and `wiring` connects them. The event loop is
the clock, and randomness, threads and the network are passed in as `Ports`, so the same code runs under virtual time.
"""

from raftkv import errors
from raftkv.raft import RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import Ports, ReplicaOptions
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import connect
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log


class Replica:
    """One member's replicated state machine, for the program that runs it. Services get only its `api`."""

    def __init__(
        self,
        *,
        node: RaftNode,
        wal: Log,
        store: Store,
        membership: Membership,
        headers: HeaderEncoder,
        ports: Ports,
        options: ReplicaOptions,
    ) -> None:
        self.parts = parts = connect(node, wal, store, membership, headers, ports, options)
        """All parts, for metrics and for the simulation."""
        self.api = parts.api
        """The interface for the services."""
        self.inbox = parts.inbox
        """The interface for the network."""
        self.lifecycle = parts.lifecycle
        """Whether this member has failed or was removed."""
        self.node = node
        self.state = parts.state
        self.lifecycle.subscribe(self._abort)

    @property
    def blank(self) -> bool:
        """Whether this member has neither a term nor a log, and so has never voted or acknowledged anything."""
        return self.node.term == 0 and self.node.log.last_index == 0

    def start(self) -> None:
        """Start ticking. The only voter of a cluster campaigns immediately."""
        if self.node.conf_state.voters == (self.node.id,):
            self.node.campaign()
        self.parts.ticker.start()
        self.parts.compaction.start()
        self.parts.wakeup.set()

    async def close(self) -> None:
        """Stop, flush the store and end every waiting call with `Stopped`."""
        parts = self.parts
        self.lifecycle.close()
        parts.ticker.cancel()
        parts.compaction.cancel()
        self._end_requests()
        await parts.jobs.until_idle()
        parts.installer.stop()
        failed = self.lifecycle.failed
        # A store that differs is kept, and should then hold all that was applied.
        if not failed.done() or isinstance(failed.result(), StateDiffers):
            parts.flusher.begin()
            await parts.jobs.until_idle()
        # A flush that waits for the end of an entry never begins.
        parts.flusher.stop()

    def _abort(self) -> None:
        self._end_requests()
        self.parts.flusher.stop()
        self.parts.installer.stop()

    def _end_requests(self) -> None:
        self.parts.proposals.fail_all(errors.Stopped)
        self.parts.reads.fail_all(errors.Stopped())
        self.api.scheduler.fail_all(errors.Stopped)
        self.api.leases.close()
        self.parts.shortage.close()
