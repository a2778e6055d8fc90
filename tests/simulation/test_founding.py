"""A founding beside an archive, and founders that are slow or crash. Time is virtual.

Guarantees: one-history.
"""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from raftkv.backup.archive import Catalog
from raftkv.backup.archive.names import ManifestName
from raftkv.server.member.states import State
from raftkv.server.start.archive_check import FAILING_SECONDS, SILENT_SECONDS
from raftkv.simulation.deployment.datacenter import Datacenter
from raftkv.simulation.deployment.profiles import PROFILES
from raftkv.simulation.deployment.runbooks import Deployment, configure
from raftkv.simulation.deployment.service import Service
from raftkv.simulation.options import Options
from raftkv.simulation.world.bucket import FaultyBucket
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import Scheduler

pytestmark = pytest.mark.slow
TIMELINE = ManifestName("0" * 16).name
ARCHIVED, UNCHECKED = "no cluster is founded", "founding a cluster without knowing"


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    """Three members with an archive, which have not started, and never crash by chance."""
    monkeypatch.setattr(Datacenter, "endanger", lambda self, machine: None)
    with closing(Datacenter(Options(seed=1), Scheduler())) as datacenter:
        site = Deployment(datacenter, backup=True)
        site.profile = PROFILES["compose"]
        site.config = replace(site.config, auto_rejoin=False)
        site.service = Service(datacenter, site.new_cluster(3))
        yield site


def check_waiting(site: Deployment, seconds: float) -> None:
    site.datacenter.run_for(seconds)
    assert [one.states - {State.STARTING} for one in site.machines] == [set()] * 3


def break_listings(monkeypatch: pytest.MonkeyPatch, how: str) -> None:
    if how == "fails":
        monkeypatch.setattr(FaultyBucket, "_fails", lambda self, operation: True)
    else:
        monkeypatch.setattr(Process, "repair_thread", lambda self: lambda work, done: None)


def test_members_that_start_minutes_apart_form_a_cluster(site: Deployment, caplog: pytest.LogCaptureFixture) -> None:
    *early, late = site.machines
    for machine in early:
        site.datacenter.start(machine)
        check_waiting(site, 70)
    assert f": {late.config.name} is missing" in caplog.text
    site.datacenter.start(late)
    site.check()


@pytest.mark.parametrize("auto_rejoin", [False, True])
@pytest.mark.parametrize("operations", [1, 10])
def test_a_founder_that_has_crashed_joins_beside_the_timeline_of_the_others(
    site: Deployment, caplog: pytest.LogCaptureFixture, operations: int, auto_rejoin: bool
) -> None:
    datacenter, (slow, *fast) = site.datacenter, site.machines
    configure(site.machines, auto_rejoin=auto_rejoin)
    with pytest.MonkeyPatch.context() as patch:
        # Its first process answers the others, but cannot ask them.
        patch.setattr(slow, "call_url", lambda caller: refuse)
        datacenter.start(slow, *fast)
        datacenter.require(lambda: Catalog.read(datacenter.bucket).timelines, "there is no timeline")
        datacenter.stop(slow)
    assert not slow.starts
    slow.disk.cut_power(after=operations)
    datacenter.start(slow)
    site.check()
    assert (slow.lives, ARCHIVED in caplog.text) == (3, False)


async def refuse(*arguments: object, **options: object) -> bytes:
    raise ConnectionRefusedError


def test_old_answers_do_not_make_the_timeline_of_faster_founders_an_obstacle(
    site: Deployment, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """An embedding application would fail on that line of the log."""
    slow, call_url = site.machines[0], site.machines[0].call_url

    async def delayed(caller: Any, *arguments: Any, **options: Any) -> bytes:
        response = await call_url(caller)(*arguments, **options)
        await asyncio.sleep(0 if slow.starts else 5)
        return response

    monkeypatch.setattr(slow, "call_url", lambda caller: partial(delayed, caller))
    for machine in site.machines:
        site.datacenter.enable(machine)
    site.check()
    assert ARCHIVED not in caplog.text


def test_the_archive_of_one_member_holds_all_until_it_is_pruned(site: Deployment) -> None:
    configure(site.machines[1:], backup_url="")
    site.datacenter.bucket.put(TIMELINE, b"")
    site.datacenter.start(*site.machines)
    check_waiting(site, 2 * SILENT_SECONDS)
    site.datacenter.bucket.delete([TIMELINE])
    site.check()


def test_a_timeline_counts_if_it_appears_late_and_is_unreachable_again(
    site: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.datacenter.start(site.machines[0])
    site.datacenter.run_for(5)
    site.datacenter.bucket.put(TIMELINE, b"")
    site.datacenter.run_for(5)
    break_listings(monkeypatch, "fails")
    configure(site.machines[1:], backup_url="")
    site.datacenter.start(*site.machines[1:])
    check_waiting(site, SILENT_SECONDS)


@pytest.mark.parametrize(("how", "seconds"), [("fails", FAILING_SECONDS), ("hangs", SILENT_SECONDS)])
def test_an_unreachable_archive_delays_a_founding_by_a_bounded_time_and_no_rejoin(
    site: Deployment, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, how: str, seconds: float
) -> None:
    datacenter = site.datacenter
    break_listings(monkeypatch, how)
    configure(site.machines, auto_rejoin=True)
    for machine in site.machines:
        datacenter.enable(machine)
    check_waiting(site, seconds - 1)
    assert datacenter.run_until(lambda: all(one.starts for one in site.machines), 3)
    site.check()
    assert UNCHECKED in caplog.text

    leader = site.leader()
    wiped = site.emptied(next(one for one in site.machines if one is not leader))
    datacenter.enable(wiped)
    assert datacenter.run_until(lambda: wiped.starts, FAILING_SECONDS - 1)
