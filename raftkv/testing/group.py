"""The members of a test cluster: starting them, finding the leader, and changing the membership."""

import contextlib
import itertools
import platform
import random
import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal

from raftkv import errors
from raftkv.client import Client
from raftkv.observe import failpoints
from raftkv.pb import rpc_pb2
from raftkv.testing.endpoints import Endpoints
from raftkv.testing.faults import ActiveFault
from raftkv.testing.links import Links
from raftkv.testing.namespaces import Namespaces
from raftkv.testing.process import MemberProcess, reported_leader
from raftkv.testing.proxies import Proxies
from raftkv.testing.waiting import PATIENCE_SECONDS, until

HEARTBEAT_MS, ELECTION_MS = 50, 500
"""Default timeouts: half of those in production, so that tests wait less."""

MemberRef = MemberProcess | str
"""A member or its name."""


class MemberGroup(Endpoints):
    """The part of `Cluster` that causes no faults."""

    def __init__(
        self,
        members: int = 3,
        *,
        flags: Sequence[str] = (),
        network: Literal["proxies", "namespaces"] = "proxies",
        directory: Path | str | None = None,
        seed: int | None = None,
        start: bool = True,
    ) -> None:
        """Start a cluster, and wait until all its members are ready.

        members: the number of members, which are named m0, m1 and so on.
        flags: additional arguments of every member, such as `["--snapshot-count", "100"]`.
        network: proxies need no privileges. Namespaces drop real packets, and need root, `ip` and `iptables`.
        directory: an empty directory for data and logs. By default, a temporary one is used and removed at the end.
        seed: the seed for the random decisions of proxies.
        start: False leaves it to `start()`, so that single members can be given other flags first.

        Raises:
            ValueError: an argument is not valid.
            OSError: the system is not Linux, or namespaces are not available.
            MemberExited: a member refused to start, for example because of a flag.
        """
        if (system := platform.system()) != "Linux":
            raise OSError(f"a test cluster needs Linux, not {system}: run it in a container or a virtual machine")
        if members < 1:
            raise ValueError(f"members={members}: a cluster needs at least one member")
        if network not in ("proxies", "namespaces"):
            raise ValueError(f"network={network!r}: choose 'proxies' or 'namespaces'")
        if isinstance(flags, str):
            raise ValueError(f"flags={flags!r}: pass a list, such as {flags.split()}")
        super().__init__()
        self.seed = random.getrandbits(32) if seed is None else seed
        self.network = network
        self.history: list[tuple[int, str]] = []
        """Time (`time.monotonic_ns`) and description of each fault and of its end."""
        self._faults: list[ActiveFault] = []
        self._flags = flags
        self._names = (f"m{number}" for number in itertools.count())
        self._learners: set[MemberProcess] = set()
        try:
            self.directory = Path(directory or self._exit.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-")))
            self.directory.mkdir(parents=True, exist_ok=True)
            self._links: Links = Proxies(self.seed) if network == "proxies" else Namespaces()
            self._exit.callback(self._links.close)
            self.members = [self._new_member() for _ in range(members)]
            """The current members, including those that are down."""
            for member in self.members:
                self._introduce(member)
            if start:
                self.start()
        except BaseException:
            self._exit.close()
            raise

    def _new_member(self) -> MemberProcess:
        member = self._links.attach(next(self._names), self.directory.absolute())
        self._exit.callback(member.kill)
        member.arguments += self._flags
        member.environment = {
            "RAFTKV_HEARTBEAT_INTERVAL": str(HEARTBEAT_MS),
            "RAFTKV_ELECTION_TIMEOUT": str(ELECTION_MS),
            failpoints.VARIABLE: f"@{failpoints_file(member)}",
        }
        return member

    def _introduce(self, member: MemberProcess) -> None:
        member.set_flag("--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in self.members))

    def start(self) -> None:
        """Start all members that are not running, and wait until all are ready. Raises MemberExited."""
        for member in self.members:
            if not member.running():
                member.start()
        for fault in self._faults:
            fault.active &= fault.kind != "kill"
        self.wait_ready()
        if not all(member.id for member in self.members):
            with self.members[0].client(direct=True, **self.credentials) as client:
                ids = {one.peerURLs[0]: one.ID for one in until(client.member_list, "the members are listed").members}
            for member in self.members:
                member.id = ids[member.peer_url]

    def stop(self) -> None:
        """Stop all members with SIGTERM, and keep their data for `start()`."""
        for member in self.members:
            member.signal(signal.SIGTERM)
            member.signal(signal.SIGCONT)
        for member in self.members:
            member.wait()

    def __getitem__(self, member: MemberRef) -> MemberProcess:
        """Return the member with this name. Raises KeyError if there is none."""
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

    def leader(self, *, other_than: MemberRef | None = None, timeout: float = PATIENCE_SECONDS) -> MemberProcess:
        """Wait for a leader that can reach a quorum, and return it. Raises TimeoutError after `timeout` seconds."""
        voters = [member for member in self.members if member not in self._learners]
        asked = [member for member in voters if other_than is None or member is not self[other_than]]
        options: dict[str, Any] = {"timeout": 1.0, **self.credentials}

        def confirmed() -> MemberProcess | None:
            found = reported_leader(asked, len(voters), **options)
            if found is None:
                return None
            # Followers report a leader that was cut off until their election timeout. A read needs a quorum now.
            with found[0].client(direct=True, **options) as client:
                options["timeout"] *= 1.25  # Links may be slow.
                client.range("ready")
                status = client.status()
            return found[0] if status.leader == status.header.member_id else None

        return until(confirmed, f"one of {asked} leads a quorum", timeout)

    def followers(self) -> list[MemberProcess]:
        """Wait for a leader, and return the other members. Raises TimeoutError."""
        return self.others(self.leader())

    def wait_ready(self, *members: MemberRef) -> None:
        """Wait until these members, or all, serve linearizable reads. Raises MemberExited or TimeoutError."""
        for member in [self[one] for one in members] or self.members:
            member.wait_started()
            if member not in self._learners:
                member.wait_ready(**self.credentials)

    # Membership. A change whose response is lost may have taken effect, so each attempt allows for that.

    def add_member(self, *, learner: bool = False) -> MemberProcess:
        """Add a learner, start it, and promote it unless `learner` is set. Raises TimeoutError without a quorum."""
        member = self._new_member()
        self._join(member, learner=learner)
        return member

    def promote(self, member: MemberRef) -> None:
        """Make a learner a voter as soon as it has caught up. Raises TimeoutError without a quorum."""
        learner = self[member]

        def promoted() -> bool:
            with self._leader_client() as client, contextlib.suppress(errors.MemberNotLearner):
                client.member_promote(learner.id)
            return True

        until(promoted, f"{learner} is promoted")
        self._learners.discard(learner)
        self.wait_ready(learner)

    def remove_member(self, member: MemberRef) -> None:
        """Remove a member from the cluster and end its process. Raises TimeoutError if the cluster refuses."""
        removed = self[member]
        self._leave(removed)
        self.members = self.others(removed)

    def _join(self, member: MemberProcess, *, learner: bool) -> None:
        def added() -> rpc_pb2.Member:
            with self._leader_client() as client:
                listed = [one for one in client.member_list().members if member.peer_url in one.peerURLs]
                return listed[0] if listed else client.member_add([member.peer_url], learner=True).member

        member.id = until(added, f"{member} is added").ID
        self._learners.add(member)
        if member not in self.members:
            self.members = [*self.members, member]
        self._introduce(member)
        member.set_flag("--initial-cluster-state", "existing")
        member.start()
        member.wait_started()
        if not learner:
            self.promote(member)

    def _leave(self, member: MemberProcess) -> None:
        def removed() -> bool:
            with self._leader_client() as client, contextlib.suppress(errors.MemberNotFound):
                client.member_remove(member.id)
            return True

        until(removed, f"{member} is removed")
        member.kill()

    def _leader_client(self, timeout: float = PATIENCE_SECONDS) -> Client:
        return self.leader(timeout=timeout).client(direct=True, **self.credentials)


def failpoints_file(member: MemberProcess) -> Path:
    """Return the file from which a member reads its failpoints."""
    return member.directory / f"{member.name}.failpoints"
