"""What happens to a deployment. Each scenario is a fault type, and begins and ends with a whole cluster.

A seed runs its scenarios in a random order. Forgotten flags stay in place, so later scenarios meet them too.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import closing
from copy import copy
from dataclasses import replace
from functools import partial

from raftkv.backup.archive import Catalog
from raftkv.backup.archive.manifests import UNKNOWN_SILENCE_SECONDS, read_manifests
from raftkv.backup.archiver import Problem
from raftkv.pb import rpc_pb2
from raftkv.server.datadir import quarantine
from raftkv.simulation.deployment.datacenter import PATIENCE_SECONDS, Datacenter, label
from raftkv.simulation.deployment.profiles import PROFILES
from raftkv.simulation.deployment.runbooks import (
    Deployment,
    configure,
    force,
    listing,
    restore_snapshot,
    return_to,
    snapshot_of,
)
from raftkv.simulation.deployment.service import PUT, RANGE, Service, serves
from raftkv.simulation.options import SCENARIO_PREFIX
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import MANIFEST
from raftkv.store.wal import Wal
from raftkv.testing.checkers.violation import Violation

logger = logging.getLogger(__name__)

MISTAKE_SECONDS = 7.0
"""Time until the operator notices a mistake. It is enough for a founding, or for the replacement of a member."""
MAX_SCENARIOS = 4
"""Maximum number of scenarios in one run, which limits its cost."""
type Scenario = Callable[[Deployment], None]
SCENARIOS: dict[str, Scenario] = {}
"""The scenarios, by the name of their fault type."""


def run_scenarios(datacenter: Datacenter, faults: frozenset[str]) -> None:
    """Install a deployment, and run up to `MAX_SCENARIOS` of the scenarios among `faults`.

    Raises:
        Violation: a check fails. The last line of the message names the profile and the scenarios so far.
        BeyondRepair: the crashes have left a cluster that need not recover.
    """
    kinds = [kind for kind in SCENARIOS if kind in faults]
    kinds = datacenter.rng.sample(kinds, min(len(kinds), MAX_SCENARIOS))
    backup = any(SCENARIOS[kind] in (restore_from, replaced_site, unmounted_site) for kind in kinds)
    deployment = Deployment(datacenter, backup=backup)
    steps = ["install"]
    try:
        deployment.install()
        for kind in kinds:
            logger.info("%s begins", kind)
            steps.append(kind.removeprefix(SCENARIO_PREFIX))
            SCENARIOS[kind](deployment)
            deployment.check()
    except Violation as violation:
        raise Violation(f"{violation}\n  profile {deployment.name}: {', '.join(steps)}") from violation


def _scenario(function: Scenario) -> Scenario:
    SCENARIOS[SCENARIO_PREFIX + function.__name__.replace("_", "-")] = function
    return function


# Ordinary operation


@_scenario
def resize(deployment: Deployment) -> None:
    """Change the number of members with `member reconcile`. With --auto-rejoin, a removed member returns with its
    volume."""
    if deployment.config.auto_rejoin and deployment.rng.random() < 0.5:
        machine = deployment.dispensable()
        deployment.remove(machine)
        deployment.add(machine)
    deployment.resize(
        deployment.rng.choice([one for one in deployment.profile.sizes if one != len(deployment.machines)])
    )


@_scenario
def new_settings(deployment: Deployment) -> None:
    """Ask all members at once to restart when the cluster can spare them, as a deployment of `raftkv.embed` does."""
    datacenter = deployment.datacenter
    datacenter.calm()
    deployment.check()
    waits = {machine: _ask_to_restart(machine) for machine in deployment.machines}
    while waits:
        datacenter.require(lambda: any(one.done() for one in waits.values()), "no member restarts")
        machine = next(one for one in waits if waits[one].done())
        waits.pop(machine).result()
        datacenter.stop(machine)
        datacenter.run_for(deployment.rng.uniform(0, 3))
        if any(one.done() for one in waits.values()):
            raise Violation(f"I53: a second member restarts while {label(machine)} is down")
        datacenter.start(machine, may_crash=False)


def _ask_to_restart(machine: Machine) -> asyncio.Task[None]:
    process = machine.process
    assert process is not None
    restart = process.replica.components.rolling_restart
    return process.loop.create_task(restart.wait_until_dispensable())


@_scenario
def outage(deployment: Deployment) -> None:
    """Stop all members but one. Sometimes one of them returns with a store that needs a repair."""
    datacenter, survivor = deployment.datacenter, deployment.dispensable()
    others = [one for one in deployment.machines if one is not survivor]
    datacenter.stop(*others)
    datacenter.run_for(deployment.rng.uniform(0, MISTAKE_SECONDS))
    if deployment.rng.random() < 0.5:
        damaged = deployment.rng.choice(others)
        datacenter.healthy.remove(damaged)
        damaged.disk.damage(os.path.join(damaged.data_dir.store, MANIFEST), b"")
    datacenter.start(*others)


@_scenario
def wiped_member(deployment: Deployment) -> None:
    """Replace the volume of a member. With --auto-rejoin, it may first start with an outdated --initial-cluster.
    Otherwise it may start before it has been removed and added, and must not serve."""
    machine, machines = deployment.dispensable(), deployment.machines
    if deployment.config.auto_rejoin and machine.config.initial_cluster != listing(machines):
        position = machines.index(machine)
        machine = machines[position] = deployment.emptied(machine)
        deployment.datacenter.start(machine)
        if deployment.datacenter.run_until(lambda: serves(machine), MISTAKE_SECONDS):
            return
    elif not deployment.config.auto_rejoin and machine.config.initial_cluster == listing(machines):
        _check_no_founding(deployment.datacenter, [deployment.emptied(machine)], "this member has run before")
    deployment.replace_volume(machine)


@_scenario
def moved_peer(deployment: Deployment) -> None:
    """Add a fourth voter, move a follower, and stop all members at once. The leader stays down, so the election needs
    the new voter, which starts only now."""
    deployment.resize(3)
    datacenter, service, added = deployment.datacenter, deployment.service, deployment.new_machine()
    service.call("/etcdserverpb.Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[added.url]))
    # The followers must know that the addition is committed, or they would not list the new voter.
    service.check()
    leader, url = deployment.leader(), deployment.new_url()
    moved = deployment.rng.choice([one for one in service.machines if one is not leader])
    update = rpc_pb2.MemberUpdateRequest(ID=service.members()[moved.url].ID, peerURLs=[url])
    service.call("/etcdserverpb.Cluster/MemberUpdate", update, moved)
    datacenter.stop(*service.machines)
    service.machines.append(added)
    printed = listing(service.machines)
    moved.move(url)
    configure([moved], initial_advertise_peer_urls=(url,), initial_cluster=listing(service.machines))
    deployment.share_list()
    # As in etcd, the new member may be refused unless its list equals that of a peer, which may not know of the move.
    first, second = deployment.rng.sample([printed, listing(service.machines)], 2)
    configure([added], initial_cluster=first, initial_cluster_state="existing")
    datacenter.start(*(one for one in service.machines if one is not leader))
    if not datacenter.run_until(lambda: serves(added), MISTAKE_SECONDS):
        configure([added], initial_cluster=second)
    service.write()
    datacenter.start(leader)


# A second cluster on the same network


@_scenario
def other_token(deployment: Deployment) -> None:
    """Wipe a member, and start it as a new cluster with another token, while its old cluster still calls it."""
    datacenter, machine = deployment.datacenter, deployment.dispensable()
    machines = [deployment.emptied(machine, deployment.config), *deployment.new_cluster(deployment.rng.choice((0, 2)))]
    configure(
        machines,
        initial_cluster=listing(machines),
        initial_cluster_state="new",
        initial_cluster_token="second",
        backup_url="",
        restore_from="",
        restore_timeline="",
    )
    with closing(Service(datacenter, machines)) as second:
        datacenter.start(*machines)
        second.check()
        deployment.service.write()
    deployment.replace_volume(machine)


@_scenario
def edited_list(deployment: Deployment) -> None:
    """Start two empty members that list a running one, without adding them."""
    machines, rng = deployment.new_cluster(2), deployment.rng
    configure(
        machines,
        initial_cluster=listing([rng.choice(deployment.machines), *machines]),
        initial_cluster_state="new",
        initial_cluster_token=rng.choice((deployment.config.initial_cluster_token, "second")),
    )
    _check_no_founding(deployment.datacenter, machines, "a listed peer answers for an existing one")


def _check_no_founding(datacenter: Datacenter, machines: Sequence[Machine], obstacle: str) -> None:
    """Run empty machines for a while, and require that none of them serves (I51)."""
    datacenter.start(*machines)
    if datacenter.run_until(lambda: any(map(serves, machines)), 2 * MISTAKE_SECONDS):
        raise Violation(f"I51: {label(next(filter(serves, machines)))} was empty and now serves, although {obstacle}")
    datacenter.stop(*machines)


@_scenario
def cloned_members(deployment: Deployment) -> None:
    """Copy the volumes of two of three members, start the outdated copies at new URLs, and reconcile to those."""
    deployment.resize(3)
    datacenter, service = deployment.datacenter, deployment.service
    clones = {}
    for original in deployment.rng.sample(service.machines, 2):
        clone = datacenter.create(replace(original.config, initial_advertise_peer_urls=(deployment.new_url(),)))
        clone.disk = original.disk.image(f"{clone.options.seed}/{clone.number}")
        clones[original] = clone
    wanted = [clones.get(one, one) for one in service.machines]
    configure(clones.values(), initial_cluster=listing(wanted))
    service.write(deployment.rng.randint(1, 10))
    datacenter.healthy.difference_update(clones)
    datacenter.start(*clones.values(), may_crash=False)
    datacenter.run_until(lambda: deployment.reconcile_step(wanted), MISTAKE_SECONDS)
    datacenter.run_for(1.0)
    service.write()
    # Of each pair, keep the machine that the cluster lists now.
    listed, machines = service.members(), [*service.machines, *clones.values()]
    service.machines = [one for one in machines if one.url in listed]
    datacenter.stop(*(one for one in machines if one.url not in listed))
    deployment.share_list()
    for clone in clones.values():
        if clone.url in listed and not deployment.config.auto_rejoin:
            deployment.replace_volume(clone)


# Forced starts


@_scenario
def forced_start(deployment: Deployment) -> None:
    """Lose all members but one, which may lag, start it with --force-new-cluster, and grow again. Sometimes an old
    member returns, or a volume is lost afterwards. Usually the flag is forgotten, and the member restarts after missing
    some writes."""
    datacenter, rng, old = deployment.datacenter, deployment.rng, deployment.service
    survivor, *lost = rng.sample(old.machines, len(old.machines))
    if len(lost) > 1 and rng.random() < 0.5:
        datacenter.stop(survivor)
        old.write(rng.randint(1, 5))
    datacenter.run_for(rng.uniform(0.1, 1))
    old.close()
    service = deployment.service = Service(datacenter, [survivor], old)
    had_flag = survivor.config.force_new_cluster
    configure([survivor], force_new_cluster=True)
    deployment.share_list()
    datacenter.start(survivor)
    datacenter.run_for(MISTAKE_SECONDS)
    datacenter.calm()
    if had_flag:
        # An earlier start may have used the flag up. It works again after a start without it.
        force(datacenter, survivor)
    deployment.check()
    configure([survivor], force_new_cluster=rng.random() < 0.7)
    if lost and rng.random() < 0.4:
        _return_as_stranger(deployment, lost[0])
    deployment.add(*(deployment.emptied(one, deployment.config) for one in lost[:2]))
    deployment.resize(3)
    datacenter.stop(survivor)
    service.write(rng.randint(1, 5))
    # If the others are down too, only the member's own files can tell that the flag is used up.
    restarted = rng.choice(([survivor], service.machines))
    datacenter.stop(*restarted)
    datacenter.start(*restarted)
    _perhaps_wipe(deployment)


@_scenario
def needless_force(deployment: Deployment) -> None:
    """Start a member with --force-new-cluster while the others have a leader, and leave the flag in place."""
    machine = deployment.dispensable()
    deployment.datacenter.stop(machine)
    deployment.service.write(deployment.rng.randint(1, 5))
    configure([machine], force_new_cluster=True)
    deployment.datacenter.start(machine)


@_scenario
def returning_majority(deployment: Deployment) -> None:
    """Force a survivor, sometimes twice, and let the other members return. The operator keeps either side."""
    deployment.dispensable()
    datacenter, rng, old = deployment.datacenter, deployment.rng, deployment.service
    survivor, *lost = rng.sample(old.machines, len(old.machines))
    old.close()
    forced = Service(datacenter, [survivor], old)
    for _ in range(rng.choice((1, 1, 2))):
        force(datacenter, survivor)
        forced.check()
    old.resume(lost)
    datacenter.start(*lost)
    _check_one_side_serves(datacenter, forced, old)
    if rng.random() < 0.5:
        old.close()
        deployment.service = forced
        deployment.share_list()
        deployment.add(*(deployment.emptied(one, deployment.config) for one in lost[:2]))
        return
    forced.close()
    return_to(datacenter, lost)
    old.check()
    old.machines.append(survivor)
    deployment.replace_volume(survivor)


@_scenario
def wiped_founder(deployment: Deployment) -> None:
    """Grow a second cluster from one member, which then loses its volume and starts with its first flags."""
    datacenter, second = deployment.datacenter, _second_cluster(deployment, "grown", 1)
    (founder,) = second.machines
    with closing(second.service) as grown:
        second.install()
        second.resize(3)
        grown.machines.remove(founder)
        with closing(Service(datacenter, [second.emptied(founder)])) as wiped:
            datacenter.start(*wiped.machines)
            _check_one_side_serves(datacenter, grown, wiped)


@_scenario
def empty_majority(deployment: Deployment) -> None:
    """Start two members of a second cluster of three without their volumes, while the third is down. Later the third is
    forced, and all three found the cluster again on empty volumes, before its own volume returns."""
    datacenter, second = deployment.datacenter, _second_cluster(deployment, "emptied", 3)
    with closing(second.service) as old:
        second.install()
        survivor, *lost = old.machines
        datacenter.stop(survivor)
        _check_no_founding(datacenter, [*map(second.emptied, lost)], "an initial member is down")
        datacenter.start(*old.machines)
        second.check()
    with closing(Service(datacenter, [survivor], old)) as forced:
        force(datacenter, survivor)
        forced.check()
        with closing(Service(datacenter, map(second.emptied, [*lost, survivor]))) as empty:
            datacenter.start(*empty.machines)
            empty.check()
            datacenter.stop(empty.machines.pop())
            datacenter.start(survivor)
            _check_one_side_serves(datacenter, forced, empty)


def _second_cluster(deployment: Deployment, token: str, size: int) -> Deployment:
    """Return another deployment on the same network, without --auto-rejoin. It is not installed yet."""
    second = copy(deployment)
    second.profile = PROFILES["compose"]
    second.config = replace(
        second.profile.config, data_dir=deployment.config.data_dir, initial_cluster_token=token, auto_rejoin=False
    )
    second.service = Service(deployment.datacenter, second.new_cluster(size))
    return second


@_scenario
def forced_copy(deployment: Deployment) -> None:
    """Copy the volume of a member, and force the copy at another URL."""
    datacenter, original = deployment.datacenter, deployment.rng.choice(deployment.machines)
    config = replace(original.config, initial_advertise_peer_urls=(deployment.new_url(),), backup_url="")
    clone = datacenter.create(config)
    configure([clone], initial_cluster=listing([clone]))
    clone.disk = original.disk.image(f"{clone.options.seed}/{clone.number}")
    force(datacenter, clone)
    datacenter.run_for(MISTAKE_SECONDS)
    deployment.check()
    datacenter.stop(clone)


def _check_one_side_serves(datacenter: Datacenter, serving: Service, superseded: Service) -> None:
    """Require that one of two histories that meet serves no client, even after a restart without the other (I57)."""

    def check() -> None:
        for machine in superseded.machines:
            for path, request in ((PUT, rpc_pb2.PutRequest), (RANGE, partial(rpc_pb2.RangeRequest, serializable=True))):
                if datacenter.call(machine, path, request(key=b"split")) is not None:
                    raise Violation(f"I57: {label(machine)} serves {path}, although another history has its place")

    datacenter.calm()
    serving.check()
    datacenter.require(lambda: all(one.process for one in superseded.machines), "not all members run")
    datacenter.run_for(MISTAKE_SECONDS)
    check()
    datacenter.stop(*serving.machines, *superseded.machines)
    datacenter.start(*superseded.machines, may_crash=False)
    datacenter.run_for(MISTAKE_SECONDS)
    check()
    datacenter.start(*serving.machines, may_crash=False)
    serving.check()


def _perhaps_wipe(deployment: Deployment) -> None:
    if deployment.rng.random() < 0.4:
        deployment.check()
        wiped_member(deployment)


def _return_as_stranger(deployment: Deployment, machine: Machine) -> None:
    """Run a member of an earlier history for a while. It must not disturb the cluster, or lose its data (I52)."""
    datacenter, before = deployment.datacenter, _fingerprint(machine)
    # Let the last messages of its own history get lost.
    datacenter.run_for(0.1)
    datacenter.healthy.discard(machine)
    datacenter.start(machine, may_crash=False)
    datacenter.run_for(MISTAKE_SECONDS)
    deployment.service.check()
    if _fingerprint(machine) != before:
        raise Violation(f"I52: {label(machine)} belongs to another history, but its data has been changed")
    datacenter.stop(machine)


def _fingerprint(machine: Machine) -> object:
    """Return the last index of a member's log, and the names in its quarantine."""
    disk, data_dir = machine.disk, machine.data_dir
    _, contents = Wal.open(disk.copy(data_dir.wal), data_dir.wal)
    last_index = contents.entries[-1].index if contents.entries else contents.snapshot.index
    return last_index, disk.list(os.path.join(data_dir.path, quarantine.DIRECTORY))


# Restores


@_scenario
def offline_restore(deployment: Deployment) -> None:
    """Run `snapshot restore` for all members but one, usually with the old token. The last one returns with its old
    data, before it is restored too or replaced. Sometimes a volume is lost afterwards."""
    source, straggler = deployment.dispensable(), deployment.dispensable()
    datacenter, rng, old = deployment.datacenter, deployment.rng, deployment.service
    saved = _save_snapshot(old, source)
    old.write(rng.randint(1, 20))
    if rng.random() < 0.3:
        deployment.config = replace(deployment.config, initial_cluster_token="restored")
    restored = _restore_offline(deployment, saved)
    last = restored.pop(straggler)
    service = deployment.service = Service(datacenter, restored.values(), old)
    datacenter.start(*service.machines)
    if rng.random() < 0.7:
        service.check()
    _return_as_stranger(deployment, straggler)
    service.machines.append(last)
    if rng.random() < 0.5:
        datacenter.start(last)
        _perhaps_wipe(deployment)
    else:
        deployment.replace_volume(last)


@_scenario
def repeated_restore(deployment: Deployment) -> None:
    """Run `snapshot restore` twice with the same file and flags. A member of the first restore starts before or after
    those of the second."""
    datacenter, rng, source, origin = (
        deployment.datacenter,
        deployment.rng,
        deployment.dispensable(),
        deployment.service,
    )
    saved = _save_snapshot(origin, source)
    first = deployment.service = Service(datacenter, _restore_offline(deployment, saved).values(), origin)
    datacenter.start(*first.machines)
    first.check()
    straggler = rng.choice(first.machines)
    restored = _restore_offline(deployment, saved)
    last = restored.pop(straggler)
    service = deployment.service = Service(datacenter, restored.values(), origin)
    datacenter.run_for(0.1)
    datacenter.healthy.discard(straggler)
    if rng.random() < 0.5:
        datacenter.start(straggler, may_crash=False)
    datacenter.start(*service.machines)
    service.check()
    datacenter.stop(straggler)
    _return_as_stranger(deployment, straggler)
    service.machines.append(last)
    datacenter.start(last)


def _save_snapshot(service: Service, source: Machine) -> bytes:
    """Return a snapshot file of a member's store."""
    # A defragmentation flushes the store.
    service.call("/etcdserverpb.Maintenance/Defragment", rpc_pb2.DefragmentRequest(), source)
    return snapshot_of(source)


def _restore_offline(deployment: Deployment, saved: bytes) -> dict[Machine, Machine]:
    """Stop the cluster. Return a stopped machine with the restored store for each of its machines."""
    config = replace(deployment.config, initial_cluster=listing(deployment.machines))
    restored = {one: deployment.emptied(one, config) for one in deployment.machines}
    deployment.service.close()
    for machine in restored.values():
        restore_snapshot(machine, saved)
    return restored


@_scenario
def restore_from(deployment: Deployment) -> None:
    """Lose all volumes, restore the archive with --restore-from, and forget the flag. Then an old volume returns, or a
    majority or all members start without their volumes, or a volume is lost."""
    datacenter, rng, old = deployment.datacenter, deployment.rng, list(deployment.machines)
    timeline = _await_backup(deployment)
    machines = [deployment.emptied(one, deployment.config) for one in old]
    _restore_archive(deployment, machines, timeline).close()
    if len(machines) > 2 and rng.random() < 0.4:
        absent = deployment.machines.pop()
        datacenter.stop(absent)
        _return_as_stranger(deployment, old[-1])
        deployment.machines.append(absent)
        datacenter.start(absent)
    elif rng.random() < 0.6:
        unmounted = rng.sample(machines, rng.randint(len(machines) // 2 + 1, len(machines)))
        _check_no_founding(datacenter, [deployment.emptied(one) for one in unmounted], "the restore was done before")
        datacenter.start(*unmounted)
    _perhaps_wipe(deployment)


@_scenario
def replaced_site(deployment: Deployment) -> None:
    """Restore the archive at other URLs. Then the old members return, and use the same archive."""
    datacenter, timeline = deployment.datacenter, _await_backup(deployment)
    machines = deployment.new_cluster(min(deployment.profile.sizes))
    with closing(_restore_archive(deployment, machines, timeline)) as old:
        successor = _await_backup(deployment)

        def is_reported() -> bool:
            reports = [datacenter.backups[one].problems for one in old.machines]
            if advice := [text for one in reports for text in one.values() if f"--timeline {successor}" in text]:
                raise Violation(f"I54: a replaced cluster advises to delete the backup of its successor: {advice[0]}")
            return any(Problem.REPLACED in one for one in reports)

        datacenter.start(*old.machines)
        if not datacenter.run_until(is_reported, PATIENCE_SECONDS):
            raise Violation("I54: a cluster does not report that it was replaced")
        old.check()


@_scenario
def unmounted_site(deployment: Deployment) -> None:
    """Start all members as founders without their volumes, beside their archive. Some may lack --backup-url. Then the
    volumes return."""
    datacenter, rng, machines = deployment.datacenter, deployment.rng, deployment.machines
    _await_backup(deployment)
    config = replace(
        deployment.config,
        initial_cluster=listing(machines),
        initial_cluster_state="new",
        restore_from="",
        restore_timeline="",
    )
    empty = [deployment.emptied(one, config) for one in machines]
    configure(rng.sample(empty, rng.randrange(len(empty))), backup_url="")
    _check_no_founding(datacenter, empty, "the archive holds a timeline")
    datacenter.start(*machines)


def _await_backup(deployment: Deployment) -> str:
    """Wait until the archive has all writes so far, and return the cluster's timeline."""
    response = deployment.service.call(RANGE, rpc_pb2.RangeRequest(key=b"any"))
    revision = rpc_pb2.RangeResponse.FromString(response).header.revision

    def timeline() -> str:
        process = deployment.leader().process
        return process.replica.components.archive_source.marker.timeline if process else ""

    def archived() -> bool:
        spans = Catalog.read(deployment.datacenter.bucket).spans
        return any(span.timeline == timeline() and span.last.revision >= revision for span in spans)

    deployment.datacenter.require(archived, f"revision {revision} is not archived")
    return timeline()


def _restore_archive(deployment: Deployment, machines: Sequence[Machine], timeline: str) -> Service:
    """Stop the cluster, and restore a timeline on empty machines. Return the old history."""
    datacenter, old, url = deployment.datacenter, deployment.service, deployment.config.backup_url
    datacenter.stop(*old.machines)
    deployment.config = replace(deployment.config, restore_from=url, restore_timeline=timeline)
    configure(machines, initial_cluster=listing(machines), restore_from=url, restore_timeline=timeline)
    deployment.service = Service(datacenter, machines, old)
    timelines = Catalog.read(datacenter.bucket).timelines
    datacenter.start(*machines)
    if timelines.keys() - read_manifests(datacenter.bucket, timelines).keys():
        # A leader can stop before it has written a manifest. The restore must then assume long pauses.
        datacenter.run_until(lambda: all(map(serves, machines)), UNKNOWN_SILENCE_SECONDS)
    deployment.check()
    return old
