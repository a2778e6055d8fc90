"""A cluster that is slow enough to watch, and that records its members, messages and faults in an event log."""

import asyncio
import contextlib
import json
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from itertools import count, product

from raftkv.admin.console.site import Json
from raftkv.lab import probe
from raftkv.lab.event_log import EventLog
from raftkv.lab.messages import describe_message
from raftkv.system import quoting, signals, sockets
from raftkv.system.processes import is_stopped
from raftkv.testing import ActiveFault, Cluster, Damage, Envelope, MemberProcess, Program, until
from raftkv.testing.group import MemberRef
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS

LINK_SECONDS = 0.12
"""Latency between members. On plain loopback, no message would ever be seen in flight."""
DELAY_SECONDS = 0.3
"""Additional latency of a delayed link."""
TICK_MS = 300
_FLAGS = (
    *("--heartbeat-interval", str(TICK_MS), "--election-timeout", "1800"),
    *("--snapshot-count", "20", "--snapshot-catchup-entries", "150"),
    *("--scrub-interval", "1s"),
)
_NO_DATA: Json = {"term": 0, "commit": 0, "snapshot": 0, "last": 0, "voters": 0, "terms": [], "changes": []}
_NOTICE_SECONDS = 30.0
_READ_SECONDS = 5.0
_SIGNAL_SECONDS = 1.0
"""Interval at which the lab looks for members that another program has paused or resumed. macOS runs ps for that."""


class LabCluster(Cluster):
    """A test cluster with slow links, which records its members, messages and faults in `event_log`.

    Run `record` as a task before calling `start`.
    """

    def __init__(self, members: int, event_log: EventLog) -> None:
        super().__init__(members, flags=_FLAGS, program=Program.python(probe.__name__), start=False)
        self.event_log = event_log
        self._links_of: dict[ActiveFault, list[tuple[str, str]]] = {}
        self._labels: dict[ActiveFault, str] = {}
        self._reports: dict[MemberProcess, Json] = {}
        self._listed_ids: set[str] = set()
        """IDs of all members that the cluster has ever had, including those that other clients have added."""
        self._removed_ids: set[str] = set()
        self._own_ids: set[str] = set()
        self._stopped: set[MemberProcess] = set()
        """The members whose processes were stopped at the last check."""
        self._recording = threading.Lock()
        # The latency is not a fault, so `heal` must leave it.
        self._faults.remove(self.delay(LINK_SECONDS))
        self.observe(self._record_message)

    def state(self, member: str) -> Json:
        """Return what a member reported last. Its role may also be down, starting, paused, repairing or removed."""
        return self.event_log.states.get(member) or _NO_DATA | {"role": "starting"}

    def names(self, *without: str) -> list[str]:
        """Return the names of all members except these."""
        return [member.name for member in self.members if member.name not in without]

    def damaged(self) -> list[str]:
        """Return the names of the members that have found damage in their stores, and have not been repaired yet."""
        return [name for name in self.names() if self.state(name).get("damaged")]

    def alarms(self) -> list[tuple[str, str]]:
        """Return the member and kind of each active alarm."""
        names = {self.state(name).get("id"): name for name in self.names()}
        return [(names.get(member, member), kind) for member, kind in self._newest_state().get("alarms", ())]

    def _newest_state(self) -> Json:
        return max(map(self.state, self.names()), key=lambda state: (state["commit"], state["role"] == "leader"))

    def reported_leader(self) -> MemberProcess | None:
        """Return the running member that claims to lead the highest term. It may have lost its quorum."""
        leaders = [one for one in self.members if not self.absence(one) and self.state(one.name)["role"] == "leader"]
        return max(leaders, key=lambda one: self.state(one.name)["term"], default=None)

    def absence(self, member: MemberProcess) -> str:
        """Return why a member cannot respond, or an empty string."""
        if not member.running():
            return f"{member} is down"
        return f"{member} is paused" if self._is_paused(member) else ""

    def _is_paused(self, member: MemberProcess) -> bool:
        return not member.serving() or (member in self._stopped and is_stopped(member.pid))

    # Changes by other clients. The test cluster does not expect them, and would wait for minutes.

    def is_removed(self, member: MemberRef) -> bool:
        """Return whether the cluster has removed a member that the lab still has."""
        return f"{self[member].id:x}" in self._removed_ids

    def check_access(self) -> None:
        """Check that the lab may use the cluster.

        Raises:
            ValueError: authentication is enabled.
        """
        if self._newest_state().get("auth"):
            disable = self._raftctl("--user", "root", "auth", "disable")
            raise ValueError(f"Authentication is enabled, and the lab has no login. Run: {disable}")

    def check_present(self, *members: MemberRef) -> None:
        """Check that these members are still part of the cluster.

        Raises:
            ValueError: another client has removed one.
        """
        for member in filter(self.is_removed, members):
            raise ValueError(
                f"{member} was removed from the cluster. To add it again, wipe its disk and click Heal all."
            )

    def check_no_strangers(self) -> None:
        """Check that the lab runs all members. Do not call this while it adds one.

        Raises:
            ValueError: another client has added a member.
        """
        with self._recording:
            strangers = self._listed_ids - self._own_ids - self._removed_ids
        if strangers:
            remove = self._raftctl("member", "remove", min(strangers))
            raise ValueError(f"The cluster has a member that the lab does not run. Run: {remove}")

    def _raftctl(self, *words: str) -> str:
        return quoting.command("raftctl", "--endpoints", self.endpoints, *words)

    def leader(self, *, other_than: MemberRef | None = None, timeout: float = WAIT_TIMEOUT_SECONDS) -> MemberProcess:
        # Start from the reports: a majority of the lab's members is no quorum once a client has changed the membership.
        def confirmed() -> MemberProcess | None:
            self.check_access()
            leader = self.reported_leader()
            if leader is None or (other_than and leader is self[other_than]):
                return None
            return leader if self._still_leads(leader, {"timeout": _READ_SECONDS}) else None

        return until(confirmed, "a member leads a quorum", timeout)

    def wait_ready(self, *members: MemberRef) -> None:
        self.check_access()
        self.check_present(*members or self.members)
        super().wait_ready(*members)

    @contextlib.contextmanager
    def _if_quorum(self) -> Iterator[float]:
        # The page shows the alarms themselves, so a fault of a disk need not wait for an alarm that may never come.
        with contextlib.suppress(TimeoutError):
            yield _READ_SECONDS if self.reported_leader() and not self._newest_state().get("auth") else 0

    def _wait_cleared(self, member: MemberProcess, seconds: float = 0) -> None:
        """Do not wait: the page shows the alarm until the member has cleared it."""

    # Healing and damage

    def heal(self) -> None:
        """End all faults, restart members that have exited by themselves, and disarm the remaining alarms.

        Raises:
            ValueError: a change by another client prevents it. The faults that need no quorum have ended.
        """
        for member in self.members:
            for fault in self._faults_of(member, "full_disk"):
                fault.undo()
            if member.running():
                member.signal(signals.SIGCONT)
            elif not self._faults_of(member, "wipe"):
                member.start()
        super().heal()

    def _end_alarms(self) -> None:
        # Disarm the alarms instead of waiting for them to end: a member does not clear one that a client has raised.
        if self.alarms():
            with self.client() as client:
                until(lambda: not client.admin.disarm(), "the alarms are disarmed", _NOTICE_SECONDS)

    def damage_store(self, member: str) -> Damage:
        """Flip a bit in the store of a running member, and wait until the member has found it.

        Raises:
            TimeoutError: the member does not find it.
        """
        began = self.event_log.now()

        def found() -> bool:
            return any(event["track"] == member and event.get("damaged") for event in self.event_log.since(began))

        def attempt() -> Damage | None:
            damage = self.damage(member)
            # Try again if the file disappears: the member may have copied this segment before it was damaged.
            until(lambda: found() or not damage.path.exists(), f"{member} finds the damage", _NOTICE_SECONDS)
            return damage if found() else None

        return until(attempt, f"{member} finds the damage", _NOTICE_SECONDS)

    # Faults of links. The page draws the links that each of them affects.

    def separate(self, group: Collection[str], others: Collection[str] = ()) -> ActiveFault:
        """Cut the links between a group and `others`, by default all other members."""
        others = others or self.names(*group)
        fault = self.partition(group, others)
        self._links_of[fault] = [*product(group, others), *product(others, group)]
        return fault

    def isolate(self, member: MemberProcess | str) -> ActiveFault:
        fault, name = super().isolate(member), self[member].name
        self._links_of[fault] = [link for other in self.names(name) for link in ((name, other), (other, name))]
        return fault

    def cut_direction(self, source: str, target: str) -> ActiveFault:
        """Cut one direction of a link."""
        fault = self.cut(source, target)
        self._links_of[fault] = [(source, target)]
        return fault

    def delay_link(self, one: str, other: str) -> ActiveFault:
        """Add `DELAY_SECONDS` to both directions of a link."""
        fault = self.delay(DELAY_SECONDS, (one, other), (one, other))
        self._links_of[fault] = [(one, other), (other, one)]
        self._labels[fault] = f"delay {one} ↔ {other}"
        return fault

    def hold_back(self, name: str, where: Callable[[Envelope], bool]) -> ActiveFault:
        """Hold back the messages for which `where` is true. The page calls them `name`."""
        fault = self.hold_messages(where=where)
        self._labels[fault] = f"hold {name}"
        return fault

    # Recording

    async def record(self) -> None:
        """Record the states of the members and the faults until cancelled."""
        with socket.socket(sockets.unix_family(), socket.SOCK_DGRAM) as reports:
            reports.bind(str(self.directory / probe.SOCKET_NAME))
            reports.setblocking(False)
            # Enlarge the buffer: the 4 KiB default of macOS cannot hold a report from each member of a large cluster.
            reports.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 << 10)
            for samples in count():
                await asyncio.sleep(probe.SAMPLE_SECONDS)
                if samples % round(_SIGNAL_SECONDS / probe.SAMPLE_SECONDS) == 0:
                    self._notice_signals()
                with self._recording, contextlib.suppress(BlockingIOError):
                    while True:
                        self._take_report(json.loads(reports.recv(probe.MAX_REPORT_BYTES)))
                self.sample()

    def _notice_signals(self) -> None:
        # List the pauses first: one that begins during the check must not seem to have ended.
        pauses = [fault for fault in self.faults if fault.kind == "pause"]
        self._stopped = {member for member in self.members if member.running() and is_stopped(member.pid)}
        for fault in pauses:
            if fault.member.running() and fault.member not in self._stopped:
                fault.undo()

    def sample(self) -> float:
        """Record the members and faults as they are now, and return a time at which the event log shows them."""
        with self._recording:
            members = self.members
            for member in members:
                self._record_member(member)
            faults = list(map(self._describe, self.faults))
            names = [member.name for member in members]
            settings = {"latency": LINK_SECONDS, "tick": TICK_MS / 1000}
            self.event_log.set("cluster", {"members": names, "faults": faults, "alarms": self.alarms(), **settings})
            return self.event_log.now()

    def _take_report(self, report: Json) -> None:
        self._listed_ids.update(report.pop("members", ()))
        self._removed_ids.update(report.pop("removed", ()))
        self._own_ids.add(report.get("id", ""))
        # Record deaths first. A killed leader is replaced so quickly that the page could otherwise show its successor
        # before its death.
        for member in self.members:
            if not member.running():
                self._record_member(member)
        for member in self.members:
            if member.pid == report["pid"]:
                # The election timer has its own track, so that each tick does not record the whole state again.
                self.event_log.set(f"timer {member.name}", {"ticks": report.pop("timer", None)})
                # Merge with the last report: a member under repair reports no Raft state, but keeps its log, term and
                # vote.
                self._reports[member] = self._reports.get(member, _NO_DATA) | report
                self._record_member(member)

    def _record_member(self, member: MemberProcess) -> None:
        if not member.running() and self._faults_of(member, "wipe"):
            self._reports.pop(member, None)
        state = dict(self._reports.get(member, _NO_DATA))
        if not member.running():
            state["role"] = "down" if member.pid else "starting"
            # A pause ends with its process, even if another program kills that.
            for fault in self._faults_of(member, "pause"):
                fault.dismiss()
        elif self._is_paused(member):
            state["role"] = "paused"
        elif state.get("pid") != member.pid:
            state["role"] = "starting"
        elif state.get("id") in self._removed_ids:
            state["role"] = "removed"
        self.event_log.set(member.name, state)

    def _describe(self, fault: ActiveFault) -> Json:
        links = self._links_of.get(fault, [])
        label = self._labels.get(fault) or str(fault).replace("->", "→")
        member = next((member.name for member in self.members if fault.affects(member)), None)
        return {"id": id(fault), "kind": fault.kind, "label": label, "member": member, "links": links}

    def _record_message(self, envelope: Envelope) -> None:
        link = envelope.sender.name, envelope.receiver.name
        delays = sum(fault.kind == "delay" and link in self._links_of.get(fault, ()) for fault in self.faults)
        seconds = LINK_SECONDS + delays * DELAY_SECONDS
        way = {"from": envelope.sender.name, "to": envelope.receiver.name, "fate": envelope.fate, "seconds": seconds}
        self.event_log.add("message", way | describe_message(envelope.message))
