"""A replica as a whole: it starts its components, and stops them when it fails or is closed.

The components do the work and make the decisions; `raftkv.replica` lists them, and `wiring` connects them. The event
loop is the clock, and randomness, threads and the network are passed in as `Environment`, so the same code runs under
virtual time.
"""

from raftkv import errors
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.replica.wiring import Components


class Replica:
    """One member's replicated state machine, for the program that runs it. Services get only its `api`."""

    def __init__(self, components: Components) -> None:
        self.components = components
        self.api = components.api
        """The interface for the services."""
        self.inbox = components.inbox
        """The interface for the network."""
        self.fail_stop = components.fail_stop
        """Whether this member has failed or was removed."""
        self.until = components.conditions.until
        """Waits until a condition holds."""
        self.node = components.node
        self.state = components.state
        self.fail_stop.subscribe(self._abort)

    @property
    def empty(self) -> bool:
        """Whether this member has neither a term nor a log, and so has never voted or acknowledged anything."""
        return self.node.term == 0 and self.node.log.last_index == 0

    def start(self) -> None:
        """Start ticking. The only voter of a cluster campaigns immediately."""
        # Measure before the first heartbeat response. An unmeasured disk counts as free, so the leader could promote a
        # learner whose disk is full.
        self.components.space.measure()
        self.api.quota.report()
        self.node.report_disk(self.components.disk.tick())
        if self.node.conf_state.voters == (self.node.id,):
            self.node.campaign()
        self.components.ticker.start()
        self.components.compaction.start()
        self.components.wakeup.set()

    async def close(self) -> None:
        """Stop, flush the store and end every waiting call with `Stopped`."""
        components = self.components
        self.fail_stop.close()
        components.ticker.cancel()
        components.compaction.cancel()
        self.api.memory.release_holdings()
        self._end_requests()
        await components.jobs.until_idle()
        components.installer.stop()
        failed = self.fail_stop.failed
        # Flush a diverged store too: it will be quarantined, and should hold everything that was applied.
        if not failed.done() or isinstance(failed.result(), StateDiffers):
            components.writer.finish(self.state.index)
            await components.jobs.until_idle()
            components.flusher.begin()
            await components.jobs.until_idle()
        # Release the remaining waiters: a flush that waits for the end of an entry or for the log will never begin.
        components.flusher.stop()

    def _abort(self) -> None:
        self._end_requests()
        self.components.flusher.stop()
        self.components.installer.stop()

    def _end_requests(self) -> None:
        self.components.proposals.fail_all(errors.Stopped)
        self.components.reads.fail_all(errors.Stopped())
        self.api.reader.shared.close()
        self.api.scheduler.fail_all(errors.Stopped)
        self.api.leases.close()
        self.components.conditions.tick()
        self.components.space.close()
