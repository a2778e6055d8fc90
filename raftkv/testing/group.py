"""Member processes that form a cluster: starting them, finding the leader, and changing the membership.

The test library, the test suite, the benchmarks and `make cluster` all start their local clusters here, also those of
etcd. A stall of the machine can cause an election, but repeating a test could hide a bug. So a test that depends on the
leader uses the longest election timeout, 50 seconds.
"""

import contextlib
import itertools
import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from raftkv import errors
from raftkv.client import Client, ClientTls, Member
from raftkv.supervision.program import RAFTKV, Program
from raftkv.system import platforms, signals
from raftkv.system.clocks import real_monotonic
from raftkv.testing.addresses import Address
from raftkv.testing.endpoints import Endpoints
from raftkv.testing.links import Loopback, NetworkLayout
from raftkv.testing.process import MemberProcess, reported_leader
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS, until

type MemberRef = MemberProcess | str
"""A member or its name."""


class MemberGroup(Endpoints):
    """A cluster of processes on this machine, with the default settings of their program and without faults."""

    member_class: ClassVar[type[MemberProcess]] = MemberProcess
    """The class of the members, for subclasses that extend it."""

    def __init__(
        self,
        members: int = 3,
        *,
        flags: Sequence[str] = (),
        program: Program = RAFTKV,
        directory: Path | str | None = None,
        network: NetworkLayout | None = None,
        tls: ClientTls | None = None,
        peer_tls: bool = False,
        start: bool = True,
    ) -> None:
        """Start members named m0, m1 and so on, and wait until all are ready.

        Args:
            members: the number of members.
            flags: additional arguments of every member, such as `["--snapshot-count", "100"]`.
            program: the server that the members run.
            directory: where data and logs are kept; by default, a temporary directory that `close` removes.
            network: chooses the addresses, by default free ports on loopback. It is closed with the group.
            tls: if set, the client URLs use https, and the group's clients use these settings. `flags` must name the
                members' certificates.
            peer_tls: whether the peer URLs use https. `flags` must name the members' certificates.
            start: False leaves the start to `start()`, so that single members can be given other flags first.

        Raises:
            ValueError: an argument is not valid.
            OSError: the system is Windows.
            MemberExited: a member refused to start, for example because of a flag.
        """
        platforms.require_unix("a test cluster")
        super().__init__(tls)
        self._network = network or Loopback()
        self._flags = flags
        self._program = program
        self._peer_tls = peer_tls
        self._names = (f"m{number}" for number in itertools.count())
        self._learners: set[MemberProcess] = set()
        try:
            self._exit.callback(self._network.close)
            if members < 1:
                raise ValueError(f"members={members}: a cluster needs at least one member")
            if isinstance(flags, str):
                raise ValueError(f"flags={flags!r}: pass a list, such as {flags.split()}")
            self.directory = Path(directory or self._exit.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-")))
            self.directory.mkdir(parents=True, exist_ok=True)
            self.members: Sequence[MemberProcess] = [self._new_member(next(self._names)) for _ in range(members)]
            """The current members, including those that are down."""
            for member in self.members:
                self._introduce(member)
            if start:
                self.start()
        except BaseException:
            self._exit.close()
            raise

    def _new_member(self, name: str) -> MemberProcess:
        def create(address: Address) -> MemberProcess:
            return self.member_class(
                name,
                self.directory.absolute(),
                address,
                flags=self._flags,
                program=self._program,
                environment=self._environment_of(name),
                tls=self._tls,
                peer_tls=self._peer_tls,
            )

        member = self._network.attach(name, create)
        self._exit.callback(member.kill)
        return member

    def _environment_of(self, name: str) -> dict[str, str]:
        """Return additional environment variables for the member with this name."""
        return {}

    def _introduce(self, member: MemberProcess) -> None:
        member.set_flag("--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in self.members))

    def start(self) -> None:
        """Start all members that are not running, and wait until all are ready.

        Raises:
            MemberExited: a member has exited.
        """
        for member in self.members:
            if not member.running():
                member.start()
        self.wait_ready()

    def stop(self) -> None:
        """Stop all members with SIGTERM, and keep their data for `start()`."""
        running = [member for member in self.members if member.running()]
        for member in running:
            member.signal(signal.SIGTERM)
            member.signal(signals.SIGCONT)
        for member in running:
            member.wait()

    def __getitem__(self, member: MemberRef) -> MemberProcess:
        """Return the member with this name.

        Raises:
            KeyError: no member has this name.
        """
        for one in self.members:
            if member in (one, one.name):
                return one
        raise KeyError(f"{member!r} is not a member: choose one of {self.members}")

    @property
    def endpoints(self) -> str:
        return ",".join(member.endpoint for member in self.members)

    def others(self, *without: MemberRef) -> list[MemberProcess]:
        """Return all members except these."""
        excluded = [self[member] for member in without]
        return [member for member in self.members if member not in excluded]

    def leader(self, *, other_than: MemberRef | None = None, timeout: float = WAIT_TIMEOUT_SECONDS) -> MemberProcess:
        """Wait for a leader that a majority follows, and return it.

        Raises:
            TimeoutError: there is no such leader after `timeout` seconds.
        """
        voters = [member for member in self.members if member not in self._learners]
        asked = [member for member in voters if other_than is None or member is not self[other_than]]
        began = real_monotonic()

        def found() -> MemberProcess | None:
            # The timeout grows, because links or the machine may be slow.
            options = {"timeout": 1.0 + (real_monotonic() - began) / 4, **self._client_options}
            leader = reported_leader(asked, len(voters), **options)
            return leader if leader is not None and self._still_leads(leader, options) else None

        return until(found, f"one of {asked} leads a quorum", timeout)

    def _still_leads(self, leader: MemberProcess, options: dict[str, Any]) -> bool:
        """Return whether the reported leader can still reach a quorum. Always true here, where links have no faults."""
        return True

    def followers(self) -> list[MemberProcess]:
        """Wait for a leader, and return the other members.

        Raises:
            TimeoutError: no leader is elected in time.
        """
        return self.others(self.leader())

    def wait_ready(self, *members: MemberRef) -> None:
        """Wait until these members, or all, serve linearizable reads.

        Raises:
            MemberExited: a member has exited.
            TimeoutError: a member is not ready in time.
        """
        for member in [self[one] for one in members] or self.members:
            if member in self._learners:
                member.wait_started()
            else:
                member.wait_ready(**self._client_options)

    # Membership. A change whose response is lost may have taken effect, so each attempt allows for that.

    def add_member(self, *, learner: bool = False) -> MemberProcess:
        """Add a learner, start it, and promote it unless `learner` is set.

        Raises:
            TimeoutError: the cluster has no quorum.
        """
        member = self._new_member(next(self._names))
        self._join(member, learner=learner)
        return member

    def promote(self, member: MemberRef) -> None:
        """Make a learner a voter as soon as it has caught up.

        Raises:
            TimeoutError: the cluster has no quorum.
        """
        learner = self[member]

        def promoted() -> bool:
            with self._leader_client() as client, contextlib.suppress(errors.MemberNotLearner):
                client.admin.promote_member(learner.id)
            return True

        until(promoted, f"{learner} is promoted")
        self._learners.discard(learner)
        self.wait_ready(learner)

    def remove_member(self, member: MemberRef) -> None:
        """Remove a member from the cluster and end its process.

        Raises:
            TimeoutError: the cluster refuses.
        """
        removed = self[member]
        self._leave(removed)
        self.members = self.others(removed)

    def _join(self, member: MemberProcess, *, learner: bool) -> None:
        def added() -> Member:
            with self._leader_client() as client:
                listed = [one for one in client.admin.members() if member.peer_url in one.peer_urls]
                return listed[0] if listed else client.admin.add_member(member.peer_url, learner=True)

        member_id = until(added, f"{member} is added").id
        self._learners.add(member)
        if member not in self.members:
            self.members = [*self.members, member]
        self._introduce(member)
        member.join(member_id)
        member.wait_started()
        if not learner:
            self.promote(member)

    def _leave(self, member: MemberProcess) -> None:
        def removed() -> bool:
            with self._leader_client() as client, contextlib.suppress(errors.MemberNotFound):
                client.admin.remove_member(member.id)
            return True

        until(removed, f"{member} is removed")
        member.kill()

    def _leader_client(self, timeout: float = WAIT_TIMEOUT_SECONDS) -> Client:
        return self.leader(timeout=timeout).client(direct=True, **self._client_options)
