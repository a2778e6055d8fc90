"""A cluster of real processes, and the faults that a test can cause in it."""

import contextlib
import itertools
import math
import random
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal

from raftkv.client import ClientTls
from raftkv.supervision.program import RAFTKV, Program
from raftkv.system import failpoints, platforms, signals
from raftkv.testing.damage import Copy, Damage, damage_file
from raftkv.testing.faults import ActiveFault
from raftkv.testing.group import MemberGroup, MemberRef
from raftkv.testing.links import CLIENTS, MEMBERS, Link, Links, Undo
from raftkv.testing.messages import Envelope, MessageRule, Selector, any_message
from raftkv.testing.namespaces import Namespaces
from raftkv.testing.process import MemberProcess
from raftkv.testing.proxies import Proxies
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS, until

HEARTBEAT_MS, ELECTION_MS = 50, 500
"""Default timeouts: half of those in production, so that tests wait less."""

type Parties = MemberRef | Iterable[MemberRef]
"""A member, its name, `CLIENTS`, or several of these."""
_QUORUM_SECONDS = 10.0
"""Timeout of a step that needs a quorum, while other active faults may prevent a quorum."""
_FAILPOINTS_LOCK = threading.Lock()


class Cluster(MemberGroup):
    """Real members on this machine, with faults of processes, links, Raft messages and disks.

    Each fault is in effect when its method returns, and the `ActiveFault` that is returned ends it. Faults may overlap.
    Methods may be called from any thread, but only one thread at a time may start or end the process of a member. They
    raise KeyError for an unknown member, and ValueError for other invalid arguments.
    """

    def __init__(
        self,
        members: int = 3,
        *,
        flags: Sequence[str] = (),
        network: Literal["proxies", "namespaces"] = "proxies",
        directory: Path | str | None = None,
        seed: int | None = None,
        program: Program = RAFTKV,
        tls: ClientTls | None = None,
        peer_tls: bool = False,
        start: bool = True,
    ) -> None:
        """Start a cluster, and wait until all its members are ready.

        With `peer_tls`, or with another `program`, proxies cannot read Raft messages, so faults of single messages have
        no effect.

        Args:
            members: the number of members.
            flags: additional arguments of every member, such as `["--snapshot-count", "100"]`.
            network: how faults of links are caused. Proxies need no privileges. Namespaces drop real packets, and need
                Linux, root, `ip` and `iptables`.
            directory: where data and logs are kept; by default, a temporary directory that `close` removes.
            seed: determines the random decisions of the proxies and of `damage`; random by default.
            program: the server that the members run.
            tls: if set, the client URLs use https, and the cluster's clients use these settings. `flags` must name the
                members' certificates.
            peer_tls: whether the peer URLs use https. `flags` must name the members' certificates.
            start: False leaves the start to `start()`, so that single members can be given other flags first.

        Raises:
            ValueError: an argument is not valid.
            OSError: the system is Windows, or namespaces are not available.
            MemberExited: a member refused to start, for example because of a flag.
        """
        platforms.require_unix("a test cluster")
        if network not in ("proxies", "namespaces"):
            raise ValueError(f"network={network!r}: choose 'proxies' or 'namespaces'")
        self.seed = random.getrandbits(32) if seed is None else seed
        self.network = network
        self._rng = random.Random(self.seed)
        self.history: list[tuple[int, str]] = []
        """Time (`time.monotonic_ns`) and description of each fault and of its end."""
        self._faults: list[ActiveFault] = []
        self._links: Links = Proxies(self.seed) if network == "proxies" else Namespaces()
        super().__init__(
            members,
            flags=flags,
            program=program,
            directory=directory,
            network=self._links,
            tls=tls,
            peer_tls=peer_tls,
            start=start,
        )

    def _environment_of(self, name: str) -> dict[str, str]:
        return {
            "RAFTKV_HEARTBEAT_INTERVAL": str(HEARTBEAT_MS),
            "RAFTKV_ELECTION_TIMEOUT": str(ELECTION_MS),
            failpoints.VARIABLE: f"@{self._failpoints_file(name)}",
        }

    def _failpoints_file(self, name: str) -> Path:
        return self.directory.absolute() / f"{name}.failpoints"

    def _still_leads(self, leader: MemberProcess, options: dict[str, Any]) -> bool:
        # Confirm with a linearizable read, which needs a quorum. Followers keep reporting a leader that was cut off
        # until their election timeout.
        with leader.client(direct=True, **options) as client:
            client.get("ready")
            return client.admin.status().is_leader

    def start(self) -> None:
        for fault in self.faults:
            if fault.kind == "kill":
                fault.dismiss()
        super().start()

    @property
    def faults(self) -> list[ActiveFault]:
        """The faults that are in effect, oldest first."""
        return [fault for fault in self._faults if fault.active]

    def note(self, event: str) -> None:
        """Add an event to `history`."""
        self.history.append((time.monotonic_ns(), event))

    def heal(self) -> None:
        """End all faults, and wait until every member is ready.

        Raises:
            MemberExited: a member has exited by itself.
        """
        # Restore disks and links first, then restart members. Replacing wiped members and clearing alarms come last,
        # because they need a quorum.
        order = {"kill": 1, "failpoint": 1, "wipe": 2, "full_disk": 3}
        for member in self.members:
            self._failpoints_file(member.name).unlink(missing_ok=True)
        for fault in sorted(self.faults, key=lambda fault: order.get(fault.kind, 0)):
            fault.undo()
        self.wait_ready()
        self._end_alarms()

    def close(self) -> None:
        """Kill all members, and remove the network and the temporary directory. Safe to call twice.

        Raises:
            Exception: an observer or a `where` function has failed. This is the first such exception.
        """
        for fault in self._faults:
            fault.dismiss()
        super().close()

    def _begin(self, kind: str, details: object, undo: Undo, member: MemberProcess | None = None) -> ActiveFault:
        def end() -> None:
            self.note(f"undo {fault}")
            undo()

        fault = ActiveFault(kind, str(details), end, member)
        self._faults.append(fault)
        self.note(str(fault))
        return fault

    def _faults_of(self, member: MemberProcess, *kinds: str) -> list[ActiveFault]:
        return [fault for fault in self.faults if fault.affects(member) and fault.kind in kinds]

    # Processes

    def kill(self, member: MemberRef) -> ActiveFault:
        """Kill a member with SIGKILL. Undoing this restarts it with its data."""
        victim = self[member]
        self._kill(victim)
        return self._begin("kill", victim, lambda: self._revive(victim, "kill"), victim)

    def kill_leader(self) -> ActiveFault:
        """Wait for a leader and kill it, without waiting for the next one.

        The `member` of the returned fault is the killed leader.
        """
        return self.kill(self.leader())

    def restart(self, member: MemberRef) -> None:
        """Start a member, after killing it if it runs, and wait until it responds.

        Raises:
            MemberExited: the member has exited.
        """
        process = self[member]
        self._kill(process)
        self.note(f"restart {process}")
        process.start()
        process.wait_started()

    def pause(self, member: MemberRef) -> ActiveFault:
        """Freeze a member with SIGSTOP, like a suspended machine. Its connections stay open."""
        victim = self[member]
        victim.pause()

        def resume() -> None:
            if len(self._faults_of(victim, "pause")) == 1:
                victim.signal(signals.SIGCONT)

        return self._begin("pause", victim, resume, victim)

    def remove_member(self, member: MemberRef) -> None:
        removed = self[member]
        super().remove_member(removed)
        self.note(f"remove {removed}")
        for fault in self.faults:
            if fault.affects(removed):
                fault.undo()

    def _kill(self, member: MemberProcess) -> None:
        member.kill()
        for fault in self._faults_of(member, "kill", "pause"):
            fault.dismiss()

    def _revive(self, member: MemberProcess, ending: str = "") -> None:
        """Start a member that is down, unless a kill or wipe is still active. Faults of the kind `ending` are being
        undone, and do not count."""
        if (
            member in self.members
            and not member.running()
            and not self._faults_of(member, *{"kill", "wipe"} - {ending})
        ):
            member.start()
            member.wait_started()

    # Links

    def partition(self, *groups: Parties) -> ActiveFault:
        """Cut all links between the groups. Members that are in no group keep their links, and so do clients."""
        names = [self._parties(group) for group in groups]
        if len(names) < 2 or not all(names) or len(set().union(*names)) < sum(map(len, names)):
            raise ValueError(f"cannot partition {names}: pass two or more disjoint groups, such as {{a}}, {{b, c}}")
        links = [link for one, other in itertools.permutations(names, 2) for link in self._between(one, other)]
        return self._begin("partition", " | ".join(map(",".join, names)), self._links.cut(links))

    def isolate(self, member: MemberRef) -> ActiveFault:
        """Cut all links between a member and the others, including future ones. Clients can still reach it."""
        victim = self[member]
        links = self._between(victim, None) + self._between(None, victim)
        return self._begin("isolate", victim, self._links.cut(links), victim)

    def cut(self, source: Parties, target: Parties) -> ActiveFault:
        """Cut the direction from `source` to `target` only."""
        return self._begin("cut", f"{source} -> {target}", self._links.cut(self._between(source, target)))

    def delay(
        self, seconds: float, source: Parties | None = None, target: Parties | None = None, *, jitter: float = 0.0
    ) -> ActiveFault:
        """Delay the data from `source` to `target`, and keep its order. Needs the network of proxies.

        Args:
            seconds: the one-way delay.
            source: the senders; by default, all members.
            target: the receivers; by default, all members.
            jitter: the maximum random time that is added to the delay (seconds).
        """
        undo = self._proxies.delay(self._between(source, target), _duration(seconds), _duration(jitter))
        return self._begin("delay", f"{source or 'members'} -> {target or 'members'} by {seconds:g} s", undo)

    def lose_packets(self, probability: float) -> ActiveFault:
        """Lose packets of members and clients.

        Proxies see TCP streams and not packets, so they break the connection instead.
        """
        return self._begin("lose_packets", f"{probability:.0%}", self._links.lose_packets(_probability(probability)))

    def _parties(self, parties: Parties | None) -> list[str]:
        if parties is None:
            return [MEMBERS]
        several = [parties] if isinstance(parties, MemberProcess | str) else parties
        return sorted(CLIENTS if one == CLIENTS else self[one].name for one in several)

    def _between(self, source: Parties | None, target: Parties | None) -> list[Link]:
        links = itertools.product(self._parties(source), self._parties(target))
        return [link for link in links if link != (CLIENTS, CLIENTS)]

    @property
    def _proxies(self) -> Proxies:
        if not isinstance(self._links, Proxies):
            raise ValueError("namespaces can neither delay data nor read messages: use Cluster(network='proxies')")
        return self._links

    # Raft messages. Observers and `where` run in a thread of their own: they must not block or call the cluster.

    def lose_messages(self, probability: float = 1.0, *, where: Selector = any_message) -> ActiveFault:
        """Drop Raft messages for which `where` is true, each with this probability."""
        return self._add_rule("lose_messages", MessageRule("lost", probability), where)

    def duplicate_messages(
        self, probability: float = 1.0, *, where: Selector = any_message, proposals: bool = False
    ) -> ActiveFault:
        """Deliver Raft messages twice. Forwarded `proposals` are exempt by default: the leader relies on TCP to deliver
        them at most once, and a duplicate would repeat a write."""
        rule = MessageRule("duplicated", probability, exempt=() if proposals else ("propose",))
        return self._add_rule("duplicate_messages", rule, where)

    def reorder_messages(
        self, probability: float = 0.5, *, seconds: float = 0.1, where: Selector = any_message
    ) -> ActiveFault:
        """Delay single Raft messages by a random time of up to `seconds`, so that later ones overtake them."""
        return self._add_rule("reorder_messages", MessageRule("late", probability, _duration(seconds)), where)

    def hold_messages(self, *, where: Selector = any_message) -> ActiveFault:
        """Hold Raft messages back. Undoing this delivers them in order, unless their connection has ended."""
        return self._add_rule("hold_messages", MessageRule("held", 1.0), where)

    def observe(self, observer: Callable[[Envelope], object]) -> contextlib.ExitStack:
        """Call `observer` with every Raft message until the result is closed or its `with` block ends.

        Messages do not wait for it. It has seen all earlier ones when a fault of links or messages begins or ends.
        """
        observing = contextlib.ExitStack()
        observing.callback(self._proxies.observe(observer))
        return observing

    @property
    def message_counts(self) -> Counter[tuple[str, str]]:
        """Number of messages that faults have affected, by `Envelope.fate` (or `overtaken`) and `Envelope.kind`."""
        return self._proxies.message_counts()

    def _add_rule(self, kind: str, rule: MessageRule, where: Selector) -> ActiveFault:
        return self._begin(kind, f"{_probability(rule.probability):.0%}", self._proxies.add_rule(rule, where))

    # Disks

    def slow_disk(self, member: MemberRef, seconds: float = 0.2) -> ActiveFault:
        """Make each sync of a member's log and store take `seconds` longer."""
        victim, action = self[member], f"delay({_duration(seconds):f})"
        undo = self._arm(victim, f"wal-sync={action},store-flush={action}")
        return self._begin("slow_disk", f"{victim} by {seconds:g} s", undo, victim)

    def full_disk(self, member: MemberRef) -> ActiveFault:
        """Leave no space on a member's disk, and wait for its NOSPACE alarm, after which all members refuse puts.

        Undoing this frees the space, and waits until the member has cleared the alarm. Alarms need a quorum: without
        one, the alarm is raised or cleared later.
        """
        victim = self[member]
        free = self._arm(victim, "free-space=enospc,wal-create=enospc,store-flush=enospc")

        def undo() -> None:
            free()
            self._revive(victim)
            if len(self._faults_of(victim, "full_disk")) == 1:
                with self._if_quorum() as seconds:
                    self._wait_cleared(victim, seconds)

        def alarmed() -> bool:
            return not victim.serving() or any("NOSPACE" in one for one in victim.status(**self._client_options).errors)

        fault = self._begin("full_disk", victim, undo, victim)
        with self._if_quorum() as seconds:
            until(alarmed, f"{victim} raises the NOSPACE alarm", seconds)
        return fault

    def wipe(self, member: MemberRef) -> ActiveFault:
        """Kill a member and delete its data. It has forgotten its votes, so it refuses to `restart`.

        Undoing this removes the member and adds it again with a new ID, as an operator would. That needs a quorum.
        """
        victim = self[member]
        self._kill(victim)
        shutil.rmtree(victim.data, ignore_errors=True)

        def replace() -> None:
            if victim in self.members:
                self._leave(victim)
                shutil.rmtree(victim.data, ignore_errors=True)
                self._join(victim, learner=victim in self._learners)

        return self._begin("wipe", victim, replace, victim)

    def damage(
        self, member: MemberRef, file: str = "segment", fault: str = "flip", *, earlier: Copy | None = None
    ) -> Damage:
        """Damage one of a member's files, as `damage_file` describes. This cannot be undone: the member must find the
        damage and repair it.

        Args:
            member: the member, which may be running.
            file: the kind of file: `log`, `vote`, `extent`, `known-peers`, `manifest` (with its deltas) or `segment`.
            fault: `flip`, `zero`, `stale`, `truncate` or `delete`.
            earlier: an earlier result of `copy_files`, from which `stale` takes its block.

        Raises:
            TimeoutError: the member has no such file.
        """
        victim = self[member]
        damage = damage_file(victim.data, file, fault, self._rng, earlier)
        self.note(f"damage {victim}: {damage}")
        return damage

    def failpoint(self, member: MemberRef, name: str, action: str) -> ActiveFault:
        """Arm a failpoint (docs/formats.md) with `exit`, `delay(SECONDS)`, `enospc`, `edquot` or `eio`.
        Undoing this also restarts the member if it has exited."""
        victim = self[member]
        disarm = self._arm(victim, f"{name}={action}")

        def undo() -> None:
            disarm()
            self._revive(victim)

        return self._begin("failpoint", f"{victim} {name}={action}", undo, victim)

    def _arm(self, member: MemberProcess, items: str) -> Undo:
        failpoints.parse(items)
        path, line = self._failpoints_file(member.name), f"{items}\n"

        def edit(change: Callable[[str], str]) -> None:
            with _FAILPOINTS_LOCK:
                draft = path.with_suffix(".draft")
                draft.write_text(change(path.read_text() if path.exists() else "\n"))
                # Replace the file atomically, because the member may read it at any time.
                draft.replace(path)

        edit(lambda text: text + line)
        return lambda: edit(lambda text: text.replace(f"\n{line}", "\n", 1))

    @contextlib.contextmanager
    def _if_quorum(self) -> Iterator[float]:
        """Yield the timeout (seconds) of a step that needs a quorum.

        While other faults are active, there may be no quorum, so the timeout is short and a TimeoutError is ignored.
        """
        if len(self.faults) > 1:
            with contextlib.suppress(TimeoutError):
                yield _QUORUM_SECONDS
        else:
            yield WAIT_TIMEOUT_SECONDS

    def _end_alarms(self) -> None:
        for member in {fault.member for fault in self._faults if fault.kind == "full_disk"}:
            self._wait_cleared(member)

    def _wait_cleared(self, member: MemberProcess, seconds: float = WAIT_TIMEOUT_SECONDS) -> None:
        def cleared() -> bool:
            with self._leader_client(seconds) as client:
                return ("NOSPACE", member.id) not in {(one.kind, one.member_id) for one in client.admin.alarms()}

        until(cleared, f"{member} clears its NOSPACE alarm", seconds)


def _probability(value: float) -> float:
    if not 0 <= value <= 1:
        raise ValueError(f"{value} is not a probability: pass a number from 0 to 1")
    return value


def _duration(seconds: float) -> float:
    if not 0 <= seconds < math.inf:
        raise ValueError(f"{seconds} is not a duration: pass 0 or more seconds")
    return seconds
