"""With resumed timers, leases end on time and never early, however short the runs are and however they end.

Guarantees: lease-expiry.
"""

import contextlib
import os
import random
from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.datadir.clock_stamp import StampFile
from raftkv.simulation.options import Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.scheduler import SECOND
from raftkv.system import idle
from raftkv.system.clocks import BootTime
from tests.simulation.calls import call, put

LEASE = "/etcdserverpb.Lease/Lease"


class Application:
    """Starts and ends all members together, and claims that no process was attached since the previous start."""

    def __init__(self, seed: int, nodes: int) -> None:
        self.cluster = Simulation(Options(seed=seed, nodes=nodes, clients=0, watchers=0, lockers=0)).cluster
        self.promised: dict[int, float] = {}
        """The time until which each lease must exist."""
        self._records = [b""] * nodes

    @property
    def now(self) -> float:
        return self.cluster.scheduler.now / SECOND

    def start(self, *, attaches: bool = True, resumes: bool = True) -> None:
        for number, machine in enumerate(self.cluster.machines):
            machine.config = replace(machine.config, resume_timers=resumes, auto_compaction_retention="1m")
            if attaches:
                record = idle.end_period(self._records[number], BootTime(machine.disk.boot_id(), self.now))
                self._records[number], path = record, os.path.join(machine.config.data_dir, idle.FILE)
                machine.disk.make_directory(os.path.dirname(path))
                with contextlib.closing(machine.disk.create(path, 0)) as file:
                    file.write(0, record)
            self.cluster.start(number)
        put(self.cluster, 0, b"started", b"")

    def end(self, how: str, pause: float) -> None:
        self.leases()
        if how == "stop":
            for process in self.cluster.processes():
                process.loop.run_in(process.loop.create_task, process.save_timers())
            self.cluster.run_for(0.05)
        for machine in self.cluster.machines:
            self.cluster.kill(machine.number, power=how == "reboot")
        self.cluster.run_for(pause)

    def grant(self, ttl: int) -> int:
        lease = len(self.promised) + 1
        self.promised[lease] = self.now + ttl
        call(self.cluster, 0, f"{LEASE}Grant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl).SerializeToString())
        return lease

    def renew(self, lease: int) -> None:
        sent, request = self.now, rpc_pb2.LeaseKeepAliveRequest(ID=lease).SerializeToString()
        if ttl := rpc_pb2.LeaseKeepAliveResponse.FromString(call(self.cluster, 0, f"{LEASE}KeepAlive", request)).TTL:
            self.promised[lease] = sent + ttl

    def leases(self) -> list[int]:
        existing = self.cluster.leader().replica.state.leases.leases
        assert all(lease in existing or until <= self.now for lease, until in self.promised.items()), "ended early"
        return sorted(existing)


@contextlib.contextmanager
def application(seed: int = 1, nodes: int = 1) -> Iterator[Application]:
    running = Application(seed, nodes)
    with contextlib.closing(running.cluster):
        running.start()
        yield running


def live_at_random(seed: int, nodes: int) -> None:
    rng = random.Random(seed)
    with application(seed, nodes) as app:
        for _ in range(25):
            for _ in range(rng.choice([0, 3, 20])):
                app.cluster.run_for(0.2)
                app.leases()
            if nodes == 1 and rng.random() < 0.3:
                app.cluster.leader().loop.pause()
                app.cluster.run_for(10.0)
                app.cluster.machines[0].process.loop.resume()
            app.grant(rng.choice([3, 8, 30]))
            app.renew(rng.choice(app.leases()))
            app.end(rng.choice(["stop", "kill", "kill", "reboot"]), rng.choice([0.0, 0.5, 2.8, 7.8, 25.0]))
            app.start(attaches=rng.random() < 0.8, resumes=rng.random() < 0.9)


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "nodes"), [(1, 1), (2, 1), (3, 1), (4, 1), (5, 3)])
def test_no_lease_ends_early(seed: int, nodes: int) -> None:
    live_at_random(seed, nodes)


def test_a_stamp_that_is_older_than_a_renewal_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    cover = StampFile.cover

    def once(self: StampFile, term: int, reading: float, now: BootTime) -> None:
        if (last := self.read()) is None or last.term != term:
            cover(self, term, reading, now)

    monkeypatch.setattr(StampFile, "cover", once)
    with pytest.raises(AssertionError, match="ended early"):
        live_at_random(1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("pause", [5.0, 33.0])
def test_idle_time_counts_for_leases_and_compaction(how: str, pause: float) -> None:
    with application() as app:
        lease = app.grant(30)
        while app.now < 240:
            app.end(how, pause)
            app.start()
            assert not app.leases() or app.now < app.promised[lease] + 3
        store = app.cluster.leader().replica.state.store
        assert 60 // pause <= store.revision - store.compacted_revision <= 150 / pause


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "how", "seconds", "runs"),
    [(1, "stop", 0.5, 22), (1, "kill", 0.5, 35), (1, "reboot", 2.5, 7), (3, "stop", 3.2, 4), (3, "kill", 2.5, 7)],
)
def test_running_time_adds_up(nodes: int, how: str, seconds: float, runs: int) -> None:
    with application(nodes=nodes) as app:
        app.grant(10)
        for _ in range(runs):
            app.cluster.run_for(seconds)
            app.end(how, 0.0)
            app.start(attaches=False)
        app.cluster.run_for(0.3)
        assert not app.leases()


@pytest.mark.parametrize(("nodes", "how", "attaches"), [(1, "reboot", True), (1, "kill", False), (3, "stop", True)])
def test_other_stopped_time_does_not_count(nodes: int, how: str, attaches: bool) -> None:
    with application(nodes=nodes) as app:
        app.grant(10)
        app.end(how, 100.0)
        app.start(attaches=attaches)
        app.cluster.run_for(9.0)
        assert app.leases()


def test_a_run_without_the_flag_voids_the_stamp() -> None:
    with application() as app:
        app.end("stop", 100.0)
        app.start(resumes=False)
        app.grant(10)
        app.end("kill", 0.0)
        app.start()
        assert app.leases()


def test_idle_time_does_not_count_beside_a_learner() -> None:
    with application() as app:
        learner = rpc_pb2.MemberAddRequest(peerURLs=["http://m1:2380"], isLearner=True)
        call(app.cluster, 0, "/etcdserverpb.Cluster/MemberAdd", learner.SerializeToString())
        app.grant(10)
        app.end("stop", 100.0)
        app.start()
        assert app.leases()


def test_a_slow_log_gets_checkpoints_only_at_a_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    with application() as app:
        replica = app.cluster.leader().replica
        monkeypatch.setattr(replica.api.leases, "log_is_slow", lambda: True)
        app.grant(30)
        app.cluster.run_for(10.0)
        assert not replica.state.leases.checkpointed
        app.end("stop", 0.0)
        assert replica.state.leases.checkpointed


@pytest.mark.slow
@pytest.mark.parametrize("other", ["", "peers", "lease", "not embedded"])
def test_only_an_embedded_member_without_peers_and_leases_rests(other: str) -> None:
    app = Application(1, 3 if other == "peers" else 1)
    with contextlib.closing(app.cluster):
        app.start(resumes=other != "not embedded")
        if other == "lease":
            app.grant(3600)
        ticker = app.cluster.leader().replica.components.ticker
        before = ticker.ticks
        app.cluster.run_for(10.0)
        assert ticker.ticks - before in (range(98, 102) if other else range(20, 41))
        assert not ticker.late_heartbeats


@pytest.mark.slow
def test_a_write_ends_a_rest_within_one_tick() -> None:
    with application() as app:
        ticker = app.cluster.leader().replica.components.ticker
        for pause in range(8):
            app.cluster.run_for(1.0 + 0.07 * pause)
            before = ticker.ticks
            put(app.cluster, 0, b"key", b"")
            app.cluster.run_for(0.11)
            assert ticker.ticks > before
