"""The calls behind the lab's buttons.

Each returns a time at which the event log shows its change, or raises `SiteError`. An action checks first that it can
succeed, because the test cluster would keep trying for minutes.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

from raftkv.admin.console.site import SiteError
from raftkv.lab.cluster import LabCluster
from raftkv.lab.stage import STEP_SECONDS, perform
from raftkv.lab.tour import SCENES
from raftkv.lab.traffic import Traffic
from raftkv.testing import ActiveFault, MemberExited, until

MIN_MEMBERS, MAX_MEMBERS = 3, 5
"""Limits of the cluster's size. A smaller cluster survives no failure, and a larger one does not fit the page."""
_MESSAGE_PROBABILITY = 0.3


class Controls:
    """Changes the cluster, one action at a time. Others are refused meanwhile, so that none takes effect late."""

    def __init__(self, cluster: LabCluster, traffic: Traffic) -> None:
        self._cluster = cluster
        self._traffic = traffic
        self._lock = threading.Lock()
        self._cancelled = threading.Event()
        self._actions: dict[str, Callable[..., object]] = {
            "heal": cluster.heal,
            "kill_leader": lambda: cluster.kill(self._leader()),
            "partition": self._partition,
            "add": self._add,
            "lose_messages": lambda: cluster.lose_messages(_MESSAGE_PROBABILITY),
            "duplicate_messages": lambda: cluster.duplicate_messages(_MESSAGE_PROBABILITY),
            "reorder_messages": lambda: cluster.reorder_messages(_MESSAGE_PROBABILITY, seconds=0.5),
            # One member
            "kill": self._kill,
            "restart": self._restart,
            "pause": self._pause,
            "isolate": cluster.isolate,
            "slow_disk": lambda member: cluster.slow_disk(member, 0.5),
            "full_disk": cluster.full_disk,
            "damage": self._damage,
            "wipe": self._wipe,
            "remove": self._remove,
            # Two members
            "cut": lambda one, other: cluster.separate([one], [other]),
            "cut_direction": cluster.cut_direction,
            "delay": cluster.delay_link,
        }

    async def act(self, action: str, member: str = "", other: str = "") -> float:
        """Apply an action to the cluster, to a member, or to the link from that member to another one."""
        members = list(filter(None, (member, other)))
        function = self._actions.get(action)
        if function is None or len(inspect.signature(function).parameters) != len(members):
            raise SiteError(f"There is no action {action} for {len(members)} members.")
        return await self._run(partial(function, *members))

    async def undo(self, fault: int) -> float:
        """End the fault with this ID, if it is still in effect."""

        def undo() -> None:
            for active in self._cluster.faults:
                if id(active) == fault:
                    self._check_wiped(active)
                    active.undo()

        return await self._run(undo)

    async def play(self, title: str) -> float:
        """Run a scene of the tour."""
        scene = next((scene for scene in SCENES if scene.title == title), None)
        if scene is None:
            raise SiteError(f"There is no scene {title!r}.")

        def play() -> None:
            self._cancelled.clear()
            self._check_membership(*[fault.member.name for fault in self._cluster.faults if fault.kind == "wipe"])
            perform(scene, self._cluster, self._traffic, self._cancelled)

        return await self._run(play)

    async def cancel(self) -> float:
        """End the scene that is running, if any, together with its faults."""
        self._cancelled.set()
        return await self._run(lambda: None, wait=True)

    async def traffic(self, on: bool) -> float:
        """Start or stop the clients."""
        return await self._run(partial(self._traffic.switch, on=on))

    async def write(self, member: str) -> float:
        """Send one write through a member."""

        def write() -> None:
            self._check_serving(member)
            self._cluster.check_access()
            self._cluster.check_present(member)
            if (event := self._traffic.write(member))["outcome"] != "ok":
                result = "failed" if event["outcome"] == "failed" else "may or may not take effect"
                raise ValueError(f"The write through {member} {result}: {event['error']}")

        return await self._run(write)

    async def _run(self, action: Callable[[], object], *, wait: bool = False) -> float:
        def alone() -> None:
            if not self._lock.acquire(blocking=wait):
                raise ValueError("Another action is under way. Try again when it has finished.")
            try:
                action()
            finally:
                self._lock.release()

        try:
            await in_background(alone)
        except MemberExited as error:
            raise SiteError(str(error).splitlines()[-1], 409) from error
        except (KeyError, ValueError, TimeoutError) as error:
            raise SiteError(error.args[0], 409) from error
        return self._cluster.sample()

    def _leader(self) -> str:
        cluster = self._cluster
        # Wait only for an election that nothing prevents.
        whole = not cluster.faults and not any(map(cluster.absence, cluster.members))
        try:
            return until(cluster.reported_leader, seconds=STEP_SECONDS if whole else 0).name
        except TimeoutError:
            raise ValueError("There is no leader at the moment. Wait for an election, or click Heal all.") from None

    def _kill(self, member: str) -> None:
        if not self._cluster[member].running():
            raise ValueError(f"{member} is down already.")
        self._cluster.kill(member)

    def _pause(self, member: str) -> None:
        self._check_serving(member)
        self._cluster.pause(member)

    def _partition(self) -> None:
        """Leave the leader in the largest possible minority."""
        leader = self._leader()
        followers = self._cluster.names(leader)
        self._cluster.separate([leader, *followers][: len(followers) // 2])

    def _wipe(self, member: str) -> None:
        self._check_disks(*self._cluster.names(member))
        if not self._cluster.is_removed(member):
            self._check_membership()
        self._cluster.wipe(member)

    def _damage(self, member: str) -> None:
        self._check_serving(member)
        self._check_disks(*self._cluster.names())
        self._check_membership()
        self._cluster.damage_store(member)

    def _check_serving(self, *members: str) -> None:
        for member in members:
            if absence := self._cluster.absence(self._cluster[member]):
                raise ValueError(f"{absence}. End its fault first, or click Heal all.")

    def _check_membership(self, *without: str) -> None:
        self._cluster.check_access()
        self._cluster.check_present(*self._cluster.names(*without))
        self._cluster.check_no_strangers()

    def _check_disks(self, *members: str) -> None:
        reason = "A cluster that loses most of its disks cannot recover."
        if any(fault.kind == "wipe" for fault in self._cluster.faults):
            raise ValueError(f"Replace the wiped member first. {reason}")
        if damaged := [member for member in self._cluster.damaged() if member in members]:
            raise ValueError(f"Let {damaged[0]} repair its store first, which needs a majority of others. {reason}")

    def _restart(self, member: str) -> None:
        for fault in self._cluster.faults:
            if fault.affects(self._cluster[member]):
                self._check_wiped(fault)
        self._cluster.check_present(member)
        self._cluster.restart(member)

    def _check_wiped(self, fault: ActiveFault) -> None:
        if fault.kind == "wipe":
            if len(self._cluster.faults) > 1:
                raise ValueError(f"{fault.member} has no data and needs the other members. End the other faults first.")
            self._check_serving(*self._cluster.names(fault.member.name))

    def _add(self) -> None:
        self._check_resize(+1)
        self._cluster.add_member()

    def _remove(self, member: str) -> None:
        self._check_resize(-1, member)
        self._cluster.remove_member(member)

    def _check_resize(self, change: int, *leaving: str) -> None:
        if not MIN_MEMBERS <= len(self._cluster.members) + change <= MAX_MEMBERS:
            raise ValueError(f"The lab runs {MIN_MEMBERS} to {MAX_MEMBERS} members.")
        if self._cluster.faults:
            raise ValueError("Heal the cluster before you change its members.")
        self._check_membership(*leaving)
        self._check_serving(*self._cluster.names(*leaving))


async def in_background(function: Callable[[], None]) -> None:
    """Run a function in a thread. Unlike `asyncio.to_thread`, it does not delay the exit after Ctrl-C."""
    done: Future[None] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            function()
            done.set_result(None)
        except Exception as error:
            done.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    await asyncio.wrap_future(done)
