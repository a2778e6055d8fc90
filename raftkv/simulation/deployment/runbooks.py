"""What a careful operator does, as the guides describe it. A step that does not succeed raises `Violation`."""

import fnmatch
import itertools
import logging
import os
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.etcd_writer import etcd_database
from raftkv.backup.snapshot.snapshot_file import no_progress
from raftkv.pb import rpc_pb2
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileResponse
from raftkv.server.config import Config
from raftkv.server.restore.new_data_dir import Plan, write_member
from raftkv.simulation.deployment.datacenter import Datacenter, label
from raftkv.simulation.deployment.profiles import PROFILES
from raftkv.simulation.deployment.service import Service, serves
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import Backend

logger = logging.getLogger(__name__)


class Deployment:
    """One installation of raftkv. `service` is its current history."""

    def __init__(self, datacenter: Datacenter, *, backup: bool) -> None:
        """Draw a profile and a size, and create the machines without starting them."""
        self.datacenter, self.rng = datacenter, datacenter.rng
        self.name = self.rng.choice(list(PROFILES))
        self.profile = PROFILES[self.name]
        self.config = replace(
            self.profile.config,
            data_dir="/simulation/data",
            initial_cluster_token="first",
            backup_url=datacenter.bucket.url if backup else "",
        )
        """The settings that a new machine gets."""
        if not self.config.auto_rejoin and self.rng.random() < 0.25:
            self.name += " with --auto-rejoin"
            self.config = replace(self.config, auto_rejoin=True)
        if self.rng.random() < 0.3:
            # Imitate an old cluster, whose log no longer begins with its founding.
            self.config = replace(self.config, snapshot_count=5, snapshot_catchup_entries=1)
        self._hosts = itertools.count()
        self.service = Service(datacenter, self.new_cluster(self.rng.choice(self.profile.sizes)))

    @property
    def machines(self) -> list[Machine]:
        """The machines of the current members."""
        return self.service.machines

    # Machines and their settings

    def new_url(self) -> str:
        """Return a peer URL that has never been used."""
        return f"http://host{next(self._hosts)}:2380"

    def new_machine(self) -> Machine:
        """Return an empty machine with a new name and URL."""
        name = f"n{len(self.datacenter.machines)}"
        return self.datacenter.create(replace(self.config, name=name, initial_advertise_peer_urls=(self.new_url(),)))

    def new_cluster(self, size: int) -> list[Machine]:
        """Return new machines that list each other."""
        machines = [self.new_machine() for _ in range(size)]
        configure(machines, initial_cluster=listing(machines))
        return machines

    def emptied(self, machine: Machine, config: Config | None = None) -> Machine:
        """Stop a machine. Return an empty one with its name and URL, and with `config` or else the same settings."""
        self.datacenter.stop(machine)
        config = replace(config or machine.config, name=machine.config.name, initial_advertise_peer_urls=(machine.url,))
        return self.datacenter.create(config)

    def share_list(self) -> None:
        """Give all members the current list for their next start, if the profile does that."""
        if self.profile.shares_list:
            configure(self.machines, initial_cluster=listing(self.machines))

    def leader(self) -> Machine:
        """Wait for a leader, and return its machine."""

        def leaders() -> list[Machine]:
            nodes = {one: one.process.replica.node for one in self.machines if one.process is not None}
            return [one for one, node in nodes.items() if node.leader == node.id]

        self.datacenter.require(leaders, "there is no leader")
        return leaders()[0]

    # Procedures

    def install(self) -> None:
        """Found the cluster. Its archive may fail meanwhile."""
        logger.info("the operator installs %d members with the profile %s", len(self.machines), self.name)
        if self.config.backup_url and self.rng.random() < 0.3:
            self.datacenter.bucket.disturb(self.rng)
        self.datacenter.start(*self.machines)
        self.check()
        self.datacenter.bucket.calm()
        if self.profile.records_founding:
            self.config = replace(self.config, initial_cluster_state="existing")
            configure(self.machines, initial_cluster_state="existing")

    def check(self) -> None:
        """Require the cluster to become whole, with the right keys."""
        self.service.check()
        self.datacenter.require(self.service.is_whole, "the voters are not the intended ones")

    def reconcile_step(self, machines: Sequence[Machine]) -> bool:
        """Make one call of `raftctl member reconcile`, and return whether the members are now these machines."""
        members = [rpc_pb2.Member(name=name, peerURLs=urls) for name, urls in listing(machines)]
        request = ReconcileRequest(members=members, allow_removal=True)
        response = self.service.try_call("/raftkvpb.Members/Reconcile", request)
        return response is not None and not ReconcileResponse.FromString(response).remaining

    def _reconcile(self) -> None:
        self.share_list()
        self.datacenter.endanger(self.rng.choice(self.machines))
        self.datacenter.require(lambda: self.reconcile_step(self.machines), "`member reconcile` does not finish")

    def add(self, *machines: Machine) -> None:
        """Start machines, and then add their members. Until then they wait, or exit and are restarted."""
        # Without --auto-rejoin, the list of a new member must be that of the cluster, so they join one at a time.
        for group in [machines] if self.config.auto_rejoin else [(one,) for one in machines]:
            self.machines.extend(group)
            configure(group, initial_cluster=listing(self.machines), initial_cluster_state="existing")
            self.datacenter.start(*group)
            self._reconcile()
        self.check()

    def remove(self, *machines: Machine) -> None:
        """Remove the members on some machines, and then stop those."""
        self.datacenter.healthy.difference_update(machines)
        self.service.machines = [one for one in self.machines if one not in machines]
        self._reconcile()
        self.datacenter.run_for(self.rng.random())
        self.datacenter.stop(*machines)

    def resize(self, size: int) -> None:
        """Add new members, or remove random ones."""
        if size > len(self.machines):
            self.add(*(self.new_machine() for _ in range(size - len(self.machines))))
        elif size < len(self.machines):
            self.remove(*self.rng.sample(self.machines, len(self.machines) - size))
            self.check()

    def dispensable(self) -> Machine:
        """Grow to at least three members, and return a random one."""
        self.resize(max(3, len(self.machines)))
        return self.rng.choice(self.machines)

    def replace_volume(self, machine: Machine) -> None:
        """Bring a member back with an empty volume: by --auto-rejoin, or else by removing and adding it."""
        empty = self.emptied(machine)
        self.machines[self.machines.index(machine)] = empty
        configure([empty], initial_cluster=listing(self.machines))
        if self.config.auto_rejoin:
            self.datacenter.start(empty)
            self.check()
        else:
            self.remove(empty)
            self.add(empty)


def force(datacenter: Datacenter, machine: Machine) -> None:
    """Restart a member with --force-new-cluster, even if it has used that up, and then remove the flag."""
    datacenter.calm()
    for given in (False, True):
        datacenter.stop(machine)
        configure([machine], force_new_cluster=given)
        datacenter.start(machine, may_crash=False)
    datacenter.require(lambda: serves(machine), f"{label(machine)} does not serve after a forced start")
    configure([machine], force_new_cluster=False)


def return_to(datacenter: Datacenter, machines: Sequence[Machine]) -> None:
    """Restart all members of a superseded history without their marker files. The other side must be gone."""
    datacenter.stop(*machines)
    for machine in machines:
        disk, wal = machine.disk, machine.data_dir.wal
        for name in fnmatch.filter(disk.list(wal), "superseded-*"):
            disk.remove(os.path.join(wal, name))
        disk.sync_directory(wal)
    datacenter.start(*machines)


def snapshot_of(machine: Machine) -> bytes:
    """Return a snapshot of the store on a machine's disk, without its SHA-256."""
    with closing(Backend(machine.data_dir.store, machine.disk.copy(machine.data_dir.store))) as backend:
        _, pages = etcd_database(backend.view())
        return b"".join(pages)


def restore_snapshot(machine: Machine, snapshot: bytes) -> None:
    """Run `snapshot restore` on an empty machine."""
    # Only a real file can be read as a snapshot.
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "saved.db")
        path.write_bytes(snapshot)
        with EtcdFile(str(path), skip_hash_check=True) as source:
            plan = Plan(path=str(path), segment_bytes=machine.options.segment_bytes)
            write_member(machine.disk, plan, machine.config, source, no_progress)


def configure(machines: Iterable[Machine], **settings: Any) -> None:
    """Change fields of `Config` for the next start of some machines."""
    for machine in machines:
        machine.config = replace(machine.config, **settings)


def listing(machines: Iterable[Machine]) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the --initial-cluster that lists some machines."""
    return tuple((one.config.name, (one.url,)) for one in machines)
