"""Ask: one survey of the peers, for every member that needs to find its cluster.

A peer may be at any URL: one in the settings, the store, the log, another peer's list, or a caller's announcement. A
URL only says where to ask. Whether the answer counts depends on the cluster that it speaks for:

- A member with data follows it, and sees only the history in its log, or else in its store.
- Any other member sees the clusters that have answered at a URL in its settings or its store. Until one has, it
  also sees the cluster that was founded with exactly its settings, which may have grown or moved since.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from raftkv.pb.peer_pb2 import DescribeRequest, Description, KnownMembers
from raftkv.pb.rpc_pb2 import Member
from raftkv.raft import NodeId
from raftkv.replica.members.replacement import listed_at
from raftkv.server.assembly import replica_options
from raftkv.server.config import Config
from raftkv.server.datadir.host_names import LookUp, counterparts
from raftkv.server.datadir.identity import Identity, founded_with, own_urls
from raftkv.server.start.directory import Directory
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.addresses import AddressBook, Announcement
from raftkv.transport.peer.client import NoAnswer, PeerClient
from raftkv.transport.peer.histories import is_agreed, same_history

type Callers = Sequence[tuple[NodeId, Announcement]]
"""The members that have called the peer port, and the URLs that they have announced."""


class Cluster(NamedTuple):
    """The answers of the members of one history."""

    identity: Identity
    """The identity that they share. Its member ID is 0."""
    answers: Mapping[str, Description]
    """By URL."""

    @property
    def lists(self) -> list[KnownMembers]:
        """The member lists. Only a member with a replica has one."""
        return [one.known for one in self.answers.values() if one.HasField("known")]

    @property
    def known(self) -> KnownMembers:
        """The newest member list; empty if there is none."""
        return max(self.lists, key=lambda one: (one.changed_at, one.leading, len(one.awaited)), default=KnownMembers())

    @property
    def members(self) -> list[Member]:
        """The members in `known`, and the voters that an election awaits before their addition is applied."""
        awaited = [one for known in self.lists for one in known.awaited if one.ID not in self.known.removed]
        return list({one.ID: one for one in (*awaited, *self.known.members)}.values())

    @property
    def leader(self) -> str:
        """The URL of the leader; empty if none has answered."""
        leaders = [url for url, one in self.answers.items() if one.known.leading]
        return max(leaders, key=lambda url: self.answers[url].known.changed_at, default="")

    def has_added(self, urls: Sequence[str]) -> bool:
        """Return whether an operator has added a member at these URLs, which has not published its name yet."""
        own = listed_at(self.members, urls)
        return own is not None and not own.name and all(own.ID != one.ID for one in self.known.initial_members)


@dataclass(eq=False, frozen=True, slots=True, kw_only=True)
class Survey:
    """The result of asking every peer once."""

    answers: Mapping[str, Description] = field(default_factory=dict)
    """All answers by URL, including those of empty members and of strangers."""
    silent: Mapping[str, str] = field(default_factory=dict)
    """Why there is no answer, by URL."""
    clusters: Sequence[Cluster] = ()
    """The existing clusters that have answered, and that this member's data or settings point to."""
    saw_cluster: bool = False
    """Whether such a cluster has answered this survey or an earlier one."""
    seconds: float = 0.0
    """Time from the beginning of the first survey to that of this one."""
    spelling: Mapping[str, str] = field(default_factory=dict)
    """The listed URL for each URL in the settings that has the same address under another name."""
    callers: Callers = ()
    own: Description = field(default_factory=Description)
    """What this member has answered meanwhile."""
    timelines: Sequence[str] = ()
    """The IDs of the timelines in its --backup-url, if it may found a cluster."""

    def spelled(self, urls: Iterable[str]) -> list[str]:
        """Return URLs from the settings as the member lists have them, sorted."""
        return sorted(self.spelling.get(url, url) for url in urls)

    def answers_of(self, members: Sequence[Member], identity: Identity, *, may_have_moved: bool) -> list[Description]:
        """Return at most one answer for each of these members of the cluster of `identity`.

        An answer counts only at the member's listed URL, because a copy may have been left at a former one. If the
        members `may_have_moved`, it also counts at the URL that the member has announced.
        """
        listed = {one.ID: one.peerURLs for one in members}
        moved = AddressBook(listed).moved(self.callers) if may_have_moved else {}
        found = {
            member: answer
            for member, urls in listed.items()
            for url in (*urls, *moved.get(member, ()))
            if (answer := self.answers.get(url)) is not None
            and answer.identity.member_id == member
            and identity.shares_history(answer.identity)
        }
        return list(found.values())


class Surveyor:
    """Makes the surveys for one look at a directory, and remembers the URLs and the clusters that they have found."""

    def __init__(
        self, config: Config, directory: Directory, peers: PeerClient, callers: Callable[[], Callers], look_up: LookUp
    ) -> None:
        """Prepare to ask.

        Args:
            directory: the member's identity and its stored members, if it has any.
            callers: returns the recent callers of the peer port.
            look_up: returns the addresses of a host name.
        """
        self._config = config
        self._identity = directory.identity
        self._stored_history = directory.history
        self._peers = peers
        self._callers = callers
        self._look_up = look_up
        self._own = own_urls(config)
        self._given = {url for _, urls in config.initial_cluster for url in urls} | self._own
        self._listed = (self._given | _urls(directory.members) | _urls(directory.logged)) - self._own
        self._learned: set[str] = set()
        self._seen: list[Identity] = []
        self._began = asyncio.get_running_loop().time()

    async def ask(self, timeout: float = 0.0) -> Survey:
        """Ask all peers at once. `timeout` limits each call (seconds); by default, it is that of a client's request.

        This waits for every call, so that a quick `empty` cannot overtake a slow answer that knows this member.
        """
        seconds, callers = asyncio.get_running_loop().time() - self._began, self._callers()
        timeout = timeout or replica_options(self._config).request_seconds
        outcomes: dict[str, Description | str] = {}
        announced = {url for _, one in callers for url in one.urls}
        await self._ask_at((self._listed | self._learned | announced) - self._own, timeout, outcomes)
        clusters = self._clusters(outcomes)
        if any(one.lists and not one.leader for one in clusters):
            # The leader may be the member that this process duplicates, or one that has been given its URL.
            await self._ask_at(self._own & _urls(clusters[0].members), timeout, outcomes)
            clusters = self._clusters(outcomes)
        listed = _urls(member for one in clusters for member in one.members)
        self._learned = listed or self._learned
        return Survey(
            answers={url: one for url, one in outcomes.items() if not isinstance(one, str)},
            silent={url: one for url, one in outcomes.items() if isinstance(one, str)},
            clusters=clusters,
            saw_cluster=bool(self._seen),
            seconds=seconds,
            spelling=await counterparts(self._given, listed, 0, self._look_up),
            callers=callers,
        )

    async def _ask_at(self, urls: set[str], timeout: float, outcomes: dict[str, Description | str]) -> None:
        """Add the answer or the problem at each new URL, and at those that the answers list."""

        async def ask(url: str) -> None:
            try:
                answer = outcomes[url] = await self._peers.call_at(
                    url, rpcs.DESCRIBE, DescribeRequest(), timeout=timeout
                )
            except NoAnswer as error:
                outcomes[url] = str(error)
            else:
                await self._ask_at(_urls(answer.known.members) - self._own, timeout, outcomes)

        new = sorted(urls - outcomes.keys())
        outcomes.update(dict.fromkeys(new, ""))
        await asyncio.gather(*map(ask, new))

    def _clusters(self, outcomes: Mapping[str, Description | str]) -> list[Cluster]:
        answers = {url: one for url, one in outcomes.items() if not isinstance(one, str) and one.HasField("identity")}
        # A founder that has neither a term nor a history only intends to form a cluster.
        existing = {
            url: replace(Identity.from_message(one.identity), member_id=0)
            for url, one in answers.items()
            if one.identity.history or not one.empty
        }
        if self._identity is not None:
            wanted = [self._identity]
        elif self._stored_history:
            wanted = [
                one for one in existing.values() if one.history and same_history(one.history, self._stored_history)
            ]
        else:
            wanted = [*self._seen, *(one for url, one in existing.items() if url in self._listed)]
            wanted = wanted or [one for one in existing.values() if founded_with(self._config, one)]
        found: list[Identity] = []
        # A member that has not learned its history yet comes last, and counts towards a cluster that has one.
        for one in sorted(existing.values(), key=lambda one: not is_agreed(one.history)):
            if any(map(one.shares_history, wanted)) and not any(map(one.shares_history, found)):
                found.append(one)
        self._seen += [one for one in found if one not in self._seen]
        return [
            Cluster(one, {url: answer for url, answer in answers.items() if one.shares_history(answer.identity)})
            for one in found
        ]


def _urls(members: Iterable[Member]) -> set[str]:
    return {url for member in members for url in member.peerURLs}
