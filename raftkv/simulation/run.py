"""One run: a phase with faults, a phase in which the cluster must recover, and the checks of everything observed."""

import asyncio
import gc
import logging
import os
import traceback
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.raft import Message
from raftkv.replica.replica import Replica
from raftkv.server.member.states import State
from raftkv.simulation.checks.archive import ArchiveChecks
from raftkv.simulation.checks.failover import FailoverTrial
from raftkv.simulation.checks.greedy import GreedyTrial
from raftkv.simulation.checks.ledger import check_memory_at_rest
from raftkv.simulation.checks.liveness import BeyondRepair, describe_members, excuse
from raftkv.simulation.checks.replay import replay_members, replay_steps
from raftkv.simulation.checks.space import SpaceTrial
from raftkv.simulation.checks.stalls import StallTrial
from raftkv.simulation.checks.stored import check_disks
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.deployment.datacenter import Datacenter
from raftkv.simulation.deployment.scenarios import run_scenarios
from raftkv.simulation.faults.nemesis import Nemesis, OnFault
from raftkv.simulation.faults.plan import Fault, plan_faults
from raftkv.simulation.invariants.repairs import mark_of
from raftkv.simulation.limits import limited
from raftkv.simulation.options import (
    DEPLOYMENT,
    GREEDY_CLIENTS,
    LEADER_DEATH,
    LONG_STALL,
    SMALL_DISK,
    Options,
    generator,
)
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import SECOND
from raftkv.store.engine import MANIFEST, StoreDamaged
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.hashing import hash_history
from raftkv.testing.checkers import guarantees, linearizability, responses
from raftkv.testing.checkers.history import ClientOperation, History
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation

ELECTIONS_TO_COMMIT = 12
"""Election timeouts within which a healthy cluster must commit a write, in addition to `STRAGGLING_SECONDS`."""
STRAGGLING_SECONDS = 5.0
"""Time for messages and disk writes that are still in progress from the phase with faults."""
CONVERGE_SECONDS = 30.0
"""Time within which the members of a healthy cluster must reach the same state."""
WIND_DOWN_SECONDS = 40.0
"""Timeout of each wait at the end of a run: for clients, held messages, leases and watchers."""
REPAIR_SECONDS = 120.0
"""Time within which members must repair the stores that faults have left damaged or diverged.

It allows for a damaged member's backoff of up to 30 s between attempts to start its repair.
"""
HOPEFUL_SECONDS = 30.0
"""Time to wait for repairs before giving up on a cluster that `excuse` allows to need an operator."""


@dataclass(slots=True)
class Result:
    """The outcome of a run. `violation` is empty if every check passed."""

    seed: int
    violation: str
    digest: int
    statistics: dict[str, float]
    plan: list[Fault]
    traceback: str = ""
    """Set if the run ended with an exception that no check expected."""
    excuse: str = ""
    """Why the cluster did not have to recover, if the run counts as `beyond_repair`."""


class Simulation:
    """A cluster with its clients and faults."""

    def __init__(
        self,
        options: Options,
        plan: list[Fault] | None = None,
        *,
        on_message: Callable[[Message], None] | None = None,
        on_fault: OnFault | None = None,
    ) -> None:
        """Create the cluster, its clients and its faults, without starting them.

        Args:
            plan: the faults; by default those drawn from the seed.
            on_message: called for every Raft message that is sent.
            on_fault: called for every fault when it begins.
        """
        self.options = options
        self.plan = plan_faults(options) if plan is None else plan
        self.cluster = SimulatedCluster(options, on_message)
        self.history = History()
        self.clients = Clients(self.cluster, self.history)
        self.nemesis = Nemesis(self.cluster, self.plan, self.clients, on_fault)
        archivers = self.cluster.archivers
        self._archive = None if archivers is None else ArchiveChecks(self.cluster, archivers)
        self.datacenter = Datacenter(options, self.cluster.scheduler)
        self._undecided = 0
        self._excuse = ""
        self.cluster.on_lost_change.arm(self._check_before_stop)

    def run(self) -> Result:
        """Run to the end or to the first violation. Any exception counts as one."""
        with limited(self.options.limits):
            return self._run()

    def _run(self) -> Result:
        cluster, violation, details = self.cluster, "", ""
        try:
            for number in range(self.options.nodes):
                cluster.start(number)
            cluster.client_loop.run_in(self.clients.start)
            self.nemesis.start()
            cluster.run_for(self.options.seconds)
            if self._archive is not None:
                self._archive.keep()
            self.nemesis.heal()
            self.finish()
            if DEPLOYMENT in self.options.faults:
                cluster.close()
                cluster.scheduler.clear()
                run_scenarios(self.datacenter, self.options.faults)
        except BeyondRepair as beyond_repair:
            self._excuse = str(beyond_repair)
        except Violation as found:
            violation = str(found)
        except (Exception, asyncio.CancelledError) as error:
            violation, details = _describe(error)
        finally:
            cluster.close()
            self.datacenter.close()
        digest, statistics = cluster.scheduler.digest, self._statistics()
        return Result(self.options.seed, violation, digest, statistics, self.plan, details, self._excuse)

    def finish(self) -> None:
        """Let the cluster recover from faults that have ended, and check everything that was observed.

        Raises:
            Violation: a check fails. The safety checks also run if the cluster is beyond repair.
        """
        try:
            self.recover()
        except BeyondRepair as found:
            self._excuse = str(found)
            self._check_beyond_repair()
            return
        self._check()
        if self._archive is not None:
            self._archive.run()
        if SMALL_DISK in self.options.faults:
            SpaceTrial(self.cluster).run(generator(self.options.seed, SMALL_DISK))
        elif LONG_STALL in self.options.faults:
            StallTrial(self.cluster).run(generator(self.options.seed, LONG_STALL))
        elif LEADER_DEATH in self.options.faults:
            FailoverTrial(self.cluster).run(generator(self.options.seed, LEADER_DEATH))
        elif GREEDY_CLIENTS in self.options.faults:
            GreedyTrial(self.cluster).run(generator(self.options.seed, GREEDY_CLIENTS))

    def _statistics(self) -> dict[str, float]:
        cluster, operations = self.cluster, self.history.operations
        return {
            "seconds": cluster.scheduler.now / SECOND,
            "events": cluster.scheduler.events,
            "operations": len(operations),
            "acknowledged": self.history.acknowledged(),
            "unknown": sum(not operation.ok and not operation.refused for operation in operations),
            "faults": self.nemesis.happened,
            "elections": cluster.invariants.elections,
            # Processes started, and those that stopped because of a disk failure or a removal.
            "lives": sum(machine.lives for machine in cluster.machines),
            "stops": cluster.stops,
            "lost_tails": cluster.lost_tails,
            "snapshots": sum(machine.snapshots for machine in cluster.machines),
            "flushes": sum(machine.jobs["flush"] for machine in cluster.machines),
            "cold_reads": sum(machine.jobs["read"] for machine in cluster.machines),
            "paused_entries": cluster.paused_entries,
            "paused_notifications": cluster.paused_notifications,
            # Requests that failed, and watchers that were canceled, because of a damaged store.
            "data_loss": len(self._data_loss()) + sum(watcher.damage_met for watcher in self.clients.watchers),
            "messages": cluster.network.sent,
            "lost": cluster.network.lost,
            # Member changes.
            "changes": self.clients.operator.changes if self.clients.operator is not None else 0,
            "rejoins": len(cluster.replaced),
            "repairs": cluster.repair_checks.repairs,
            "differences": cluster.repair_checks.differences,
            # Runs in which the cluster did not have to recover. All safety checks still ran.
            "beyond_repair": int(bool(self._excuse)),
            **({} if self._archive is None else self._archive.statistics()),
            "deployments": int(bool(self.datacenter.machines)),
            "entries": len(cluster.invariants.committed),
            # Keys for which the linearizability checker exceeded its step limit.
            "undecided": self._undecided,
        }

    # Recovery

    def recover(self) -> None:
        """Wait until the healthy cluster accepts writes, all members agree, leases have expired and watchers are done.

        Raises:
            Violation: A lease does not expire (I17), or the cluster does not recover (I23). Further lines of the
                message describe the members.
            BeyondRepair: The cluster does not recover, and by `raftkv.simulation.checks.liveness` it need not.
        """
        try:
            self._recover()
        except Violation as late:
            # An invariant that breaks during a wait is never excused.
            if self.cluster.violation:
                raise
            if not (reason := excuse(self.cluster)):
                raise Violation(f"{late}\n{describe_members(self.cluster)}") from late
            raise BeyondRepair(reason) from late
        if self.cluster.repair_checks.corrupt:
            raise BeyondRepair(excuse(self.cluster))

    def _recover(self) -> None:
        cluster, clients = self.cluster, self.clients
        election = self.options.heartbeat_ms * self.options.election_ticks / 1000 / min(self.options.rates)
        if clients.operator is not None:
            clients.operator.start_added_members()
        self._await_repairs()
        cluster.client_loop.run_in(clients.probe)
        if not cluster.run_until(lambda: clients.probed, ELECTIONS_TO_COMMIT * election + STRAGGLING_SECONDS):
            raise Violation(f"I23 liveness: no put was acknowledged within {ELECTIONS_TO_COMMIT} election timeouts")
        clients.stop()
        if not cluster.run_until(lambda: all(task.done() for task in clients.tasks), WIND_DOWN_SECONDS):
            raise Violation("I23 liveness: clients do not finish")
        # A forwarded write that a fault holds back takes effect when it arrives, even after its call has timed out.
        cluster.run_until(lambda: cluster.scheduler.now > cluster.network.held_until, WIND_DOWN_SECONDS)
        # Let all members catch up before counting leases: a slow one may still propose a grant that its client has
        # given up.
        self._await_agreement()
        if not cluster.run_until(lambda: self.lease_count() == 0, WIND_DOWN_SECONDS / min(self.options.rates)):
            raise Violation(
                f"I17: {self.lease_count()} leases have not expired {WIND_DOWN_SECONDS} s after the last fault"
            )
        self._await_agreement()
        clients.watch_until(max(replica.state.store.revision for replica in self._replicas()))
        watching = clients.watchers.values()
        if not cluster.run_until(lambda: all(task.done() for task in watching), WIND_DOWN_SECONDS):
            late = [watcher.number for watcher in clients.watchers if not watcher.caught_up()]
            raise Violation(f"I23 liveness: watchers {late} have not received everything")
        for task in (*clients.tasks, *watching):
            task.result()
        cluster.run_until(self._converged, CONVERGE_SECONDS)

    def _await_repairs(self) -> None:
        cluster = self.cluster
        for seconds in (HOPEFUL_SECONDS, REPAIR_SECONDS - HOPEFUL_SECONDS):
            if cluster.run_until(self._repaired, seconds, step=0.5):
                return
            if reason := excuse(cluster):
                raise BeyondRepair(reason)
        repairing = [number for number in cluster.in_service if cluster.repairing(number)]
        raise Violation(f"I23 liveness: members {cluster.unsound()} are damaged or differ, {repairing} in repair")

    def _repaired(self) -> bool:
        """Whether no member is damaged or in repair, and no fault still makes their states differ."""
        cluster = self.cluster
        removed = cluster.invariants.removed
        numbers = {number for member, number in cluster.members.items() if member not in removed}
        if any(cluster.repairing(number) or not cluster.machines[number].is_sound() for number in numbers):
            return False
        backends = [replica.state.store.backend for replica in self._replicas()]
        return len(set(map(mark_of, backends))) <= 1 and all(backend.damage is None for backend in backends)

    def _replicas(self) -> list[Replica]:
        return [process.replica for process in self.cluster.serving()]

    def lease_count(self) -> int:
        """Return the maximum number of leases on any member."""
        return max((len(replica.state.leases) for replica in self._replicas()), default=0)

    def _await_agreement(self) -> None:
        if not self.cluster.run_until(self._converged, CONVERGE_SECONDS):
            raise Violation(f"I23 liveness: members do not agree: {next(self._disagreements())}")

    def _converged(self) -> bool:
        return not any(self._disagreements())

    def _disagreements(self) -> Iterator[str]:
        """Yield the reasons why the cluster has not come to rest."""
        cluster, serving = self.cluster, self.cluster.serving()
        running = {process.replica.node.id for process in serving}
        if not running:
            yield "no member runs"
        for process in serving:
            replica, membership = process.replica, process.replica.state.membership
            listed = {member.ID for member in membership.members}
            for member in sorted(listed - running):
                machine = cluster.machine_of(member)
                state = machine.running.state.value if machine and machine.running else "not running"
                yield f"member {process.number} lists {member:x}, which is {state}"
            for member in sorted(running - listed):
                yield f"member {process.number} does not list {member:x}, which runs"
            for heir in membership.lineages.values():
                if heir.promote:
                    yield f"member {process.number} waits for the promotion of {heir.member:x}"
            if process.state is State.CATCHING_UP:
                yield f"member {process.number} has not caught up since its start"
            if replica.node.recovering:
                yield f"member {process.number} is recovering"
            if outage := replica.components.availability.outage:
                yield f"member {process.number} drains its clients, because {outage.value}"
            if waiting := len(replica.components.proposals):
                yield f"member {process.number} waits for {waiting} proposals"
        positions = {
            one.number: (one.replica.node.term, one.replica.node.log.last_index, one.replica.state.index)
            for one in serving
        }
        if len({*positions.values()}) > 1 or any(last != applied for _, last, applied in positions.values()):
            yield f"their terms, last indexes and applied indexes are {positions}"
        for process in cluster.processes():
            # A removed member may still run if it cannot reach any current member: it can neither learn of its removal
            # nor disturb them.
            if process not in serving and any(process.transport.find(member) is not None for member in running):
                yield f"member {process.number} was removed and can reach the others, but still runs"

    # Checks

    def _check(self) -> None:
        """Run all checks on a cluster that has recovered."""
        self._check_safety()
        model = replay_members(self.cluster)
        for learner in sorted(model.learners & model.owed_a_vote):
            raise Violation(f"I23 liveness: {learner:x} has replaced a voter, but is not promoted")
        self._check_files()
        check_memory_at_rest(self.cluster)

    def _check_beyond_repair(self) -> None:
        """Run all checks of safety on a cluster whose members may be stopped, damaged or at different entries."""
        cluster, clients = self.cluster, self.clients
        clients.stop()

        def settled() -> bool:
            # Wait for all calls, because an access to a register is recorded only when its call ends. Wait for
            # half-applied entries too, because they leave a state that matches no index.
            ended = all(operation.returned for operation in self.history.operations)
            return ended and not any(replica.state.applying for replica in self._replicas())

        if not cluster.run_until(settled, WIND_DOWN_SECONDS):
            raise Violation("I23 liveness: calls or entries do not end")
        for task in (*clients.tasks, *clients.watchers.values()):
            if task.done():
                task.result()
        self._check_safety()
        self._check_disks()
        if self._archive is not None:
            self._archive.check_restores()

    def _check_disks(self) -> None:
        """Check that all disks, also of stopped members, agree (I5) and hold the acknowledged writes (I7)."""
        for number, data in check_disks(self.cluster).items():
            if data.store is None:
                continue
            model = self.replay(data.applied_index)
            try:
                _check_keys(data.store, number, model, keys_only=False)
            except StoreDamaged as damage:
                if not self.cluster.machines[number].names_damage(damage.message):
                    raise
                _check_keys(data.store, number, model, keys_only=True)

    def _check_safety(self) -> None:
        model = self.replay()
        committed_at = self.cluster.invariants.committed_at
        for watcher in self.clients.watchers:
            if watcher.problem:
                raise Violation(f"I14: watcher {watcher.number} {watcher.problem}")
        responses.check(self.history, model, committed_at)
        guarantees.check_watches(self.history, model, caught_up=not self._excuse)
        guarantees.check_leases(self.history, model, committed_at, fastest=max(self.options.rates))
        self._check_applied(self.cluster.serving(), model)
        self._check_registers()
        self._check_data_loss()
        self.cluster.repair_checks.check_quarantined()

    def _check_before_stop(self, processes: list[Process]) -> None:
        """Check the members before a lost membership change stops them, except those that failed or are mid-entry."""
        self._excuse = excuse(self.cluster)
        settled = [one for one in processes if not (one.replica.state.applying or one.replica.fail_stop.stopped)]
        self._check_applied(settled, self.replay())

    def _check_applied(self, members: list[Process], model: Model) -> None:
        by_index: defaultdict[int, list[Process]] = defaultdict(list)
        for process in members:
            # Members of a cluster that has recovered must have applied everything.
            by_index[process.replica.state.index if self._excuse else model.index].append(process)
        for index, processes in sorted(by_index.items()):
            self._check_states(processes, model if index == model.index else self.replay(index))
            self._check_members(processes, index)

    def replay(self, index: int | None = None) -> Model:
        """Return the state that follows from the committed entries up to an index, by default from all."""
        model = Model()
        for _ in replay_steps(self.cluster, model, index):
            pass
        return model

    def _check_states(self, processes: list[Process], model: Model) -> None:
        """Check that members with the model's entries have its keys and leases (I5), and its history (I19)."""
        expected_leases = {lease_id: sorted(lease.keys) for lease_id, lease in model.leases.items()}
        hashes = set()
        for process in processes:
            store, number = process.replica.state.store, process.number
            try:
                _check_keys(store, number, model, keys_only=False)
                # Reading verifies the old versions too.
                list(store.view().records())
            except StoreDamaged as damage:
                if not (self._excuse and process.machine.names_damage(damage.message)):
                    raise
                # Compare only the keys of a damaged store. The hashes below cover the checksums of the values.
                _check_keys(store, number, model, keys_only=True)
            leases = {lease.id: sorted(lease.keys) for lease in process.replica.state.leases.leases.values()}
            if leases != expected_leases:
                raise Violation(f"I5: member {number} has the leases {leases} instead of {expected_leases}")
            while store.compaction_step():
                pass
            hashes.add(hash_history(store.view()))
        if len(hashes) > 1:
            raise Violation(f"I19: members have different histories: {sorted(hashes)}")
        # Compare the full state last. Its hash would report a different history (I19) as a different state (I5).
        for process in processes:
            self.cluster.invariants.check_hash(process.replica)

    def _check_members(self, processes: list[Process], index: int) -> None:
        """Check that members at the same index have the same configuration (I10) and peer URLs (I22)."""
        model = replay_members(self.cluster, index)
        for process in processes:
            found = process.replica.state.membership.conf_state
            if (set(found.voters), set(found.learners)) != (model.voters, model.learners):
                raise Violation(
                    f"I10: member {process.number} has {found}; the log says voters {sorted(model.voters)} and "
                    f"learners {sorted(model.learners)}"
                )
            urls = {member.ID: frozenset(member.peerURLs) for member in process.replica.state.membership.members}
            if urls != model.urls:
                raise Violation(f"I22: member {process.number} has the peer URLs {urls}; the log says {model.urls}")

    def _data_loss(self) -> list[ClientOperation]:
        # Leave out requests that a justified CORRUPT alarm refused, which also have the code DATA_LOSS.
        alarm = errors.Corrupt.TEXT if self.cluster.repair_checks.corrupt else None
        return [
            op
            for op in self.history.operations
            if op.error is not None and op.error.code is Code.DATA_LOSS and op.error.message != alarm
        ]

    def _check_data_loss(self) -> None:
        """Check that members report only damage that a fault has done to their own disk (I28)."""
        for op in self._data_loss():
            if op.error is not None and not self.cluster.machines[op.member].names_damage(op.error.message):
                raise Violation(f"I28: member {op.member} reports damage that no fault caused: {op.error.message}")

    def _check_files(self) -> None:
        """Check that every store soon consists of its manifest and the segments that it names (I29)."""
        cluster = self.cluster
        if not cluster.run_until(lambda: not any(map(_stray_files, cluster.serving())), CONVERGE_SECONDS):
            stray = {process.number: _stray_files(process) for process in cluster.serving()}
            raise Violation(f"I29: files are left over or missing, by member: {stray}")

    def _check_registers(self) -> None:
        for key, accesses in sorted(self.clients.accesses.items()):
            verdict = linearizability.linearizable(accesses)
            if verdict is None:
                self._undecided += 1
            elif not verdict:
                raise Violation(f"I11: the accesses to {key!r} are not linearizable; see --trace")


def _check_keys(store: Store, number: int, model: Model, *, keys_only: bool) -> None:
    everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", keys_only=keys_only)
    expected = list(model.range_at(everything, model.revision).kvs)
    found = list(rpc_pb2.RangeResponse.FromString(b"".join(store.range(everything))).kvs)
    if (store.revision, store.compacted_revision) != (model.revision, model.compacted) or found != expected:
        raise Violation(
            f"I5: member {number} holds revision {store.revision}, compacted {store.compacted_revision} and "
            f"{len(found)} keys; the log says {model.revision}, {model.compacted} and {len(expected)} keys"
        )


def _stray_files(process: Process) -> list[str]:
    """Return the names that are only in the directory of a store, or only in its last flush."""
    machine = process.machine
    named = map(os.path.basename, process.replica.state.store.backend.durable_paths())
    return sorted({MANIFEST, *named} ^ set(machine.disk.list(machine.data_dir.store)))


def _describe(error: BaseException) -> tuple[str, str]:
    """Return one line about an unexpected exception, and its traceback."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    line = f"{type(error).__name__} at {Path(frame.filename).name}:{frame.lineno}: {error}"
    return line, "".join(traceback.format_exception(error))


def run(options: Options, plan: list[Fault] | None = None) -> Result:
    """Run once, without logs and without garbage collection, which would run the `finally` blocks of killed tasks."""
    logging.disable(logging.CRITICAL)
    enabled = gc.isenabled()
    gc.disable()
    try:
        with warnings.catch_warnings():
            # Killed processes leave coroutines that were never awaited.
            warnings.simplefilter("ignore", RuntimeWarning)
            return Simulation(options, plan).run()
    except Exception as error:
        # `Simulation.run` reports its own errors, so this one comes from creating or closing the cluster.
        violation, details = _describe(error)
        return Result(options.seed, violation, 0, {}, plan or [], details)
    finally:
        if enabled:
            gc.enable()
        logging.disable(logging.NOTSET)
