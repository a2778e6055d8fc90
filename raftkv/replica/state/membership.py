"""The members of the cluster: IDs, URLs and names, stored with the keys so that both have the same applied index.

Everything here is a function of the log. A change that is not possible is refused when it is applied, on every member
alike.
"""

from collections.abc import Iterable, Sequence
from copy import deepcopy
from dataclasses import asdict
from typing import NamedTuple

from raftkv import errors
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import ChangeRefused, ConfState, Entry, EntryKind, NodeId
from raftkv.replica.runtime.failures import UnknownEntry
from raftkv.replica.state.versions import Versions
from raftkv.store.engine import META, Tables
from raftkv.store.mvcc import Store
from raftkv.transport.peer.addresses import AddressBook, Announcement
from raftkv.transport.peer.histories import agreed_id, is_agreed

_MEMBERS = b"members"
_CONF_STATE = b"conf_state"
_HISTORY = b"member_history"


def encode_conf_state(conf_state: ConfState) -> bytes:
    """Encode a configuration for the log and the store."""
    return log_pb2.ConfState(**asdict(conf_state)).SerializeToString()


def _decode_conf_state(stored: log_pb2.ConfState) -> ConfState:
    return ConfState(voters=tuple(stored.voters), learners=tuple(stored.learners))


def decode_conf_state(encoded: bytes) -> ConfState:
    """Decode the result of `encode_conf_state`."""
    return _decode_conf_state(log_pb2.ConfState.FromString(encoded))


def added_voter(data: bytes) -> NodeId:
    """Return the member that the data of a membership change adds as a voter or promotes; 0 if there is none."""
    change = log_pb2.ConfChange.FromString(data)
    return change.promote or (0 if change.add.isLearner else change.add.ID)


def forced_member(change: log_pb2.ConfChange) -> rpc_pb2.Member:
    """Return the member that a forced start leaves alone; its ID is 0 for any other change."""
    return change.force.member if change.HasField("force") else change.sole


def stored_conf_state(tables: Tables) -> ConfState:
    """Return the configuration that a store holds."""
    return decode_conf_state(tables.get(META, _CONF_STATE) or b"")


def stored_members(tables: Tables) -> tuple[Sequence[rpc_pb2.Member], Sequence[NodeId]]:
    """Return the members that a store holds, and the IDs of removed ones, both ordered by ID."""
    members = rpc_pb2.MemberListResponse.FromString(tables.get(META, _MEMBERS) or b"").members
    return members, log_pb2.MemberHistory.FromString(tables.get(META, _HISTORY) or b"").removed


def stored_history(tables: Tables) -> str:
    """Return the history ID that a store holds; empty if it has none yet."""
    return log_pb2.MemberHistory.FromString(tables.get(META, _HISTORY) or b"").history


def replicated_meta(key: bytes, value: bytes) -> bytes:
    """Return an item of a store's metadata without the parts that differ between members."""
    if key == _MEMBERS:
        return rpc_pb2.MemberListResponse(
            members=_in_order(rpc_pb2.MemberListResponse.FromString(value).members)
        ).SerializeToString()
    if key != _HISTORY:
        return value
    # Drop `introduced` and `points`, which depend on when this member joined and on the start of its log.
    history = log_pb2.MemberHistory.FromString(value)
    history.ClearField("introduced")
    history.ClearField("points")
    initial_members = _in_order(history.initial_members)
    history.ClearField("initial_members")
    history.initial_members.extend(initial_members)
    return history.SerializeToString()


def _in_order(members: Iterable[rpc_pb2.Member]) -> list[rpc_pb2.Member]:
    """Sort members and their peer URLs. Each initial member takes their order from its own --initial-cluster."""
    copies = sorted(map(deepcopy, members), key=lambda member: member.ID)
    for member in copies:
        member.peerURLs.sort()
    return copies


class ConfPoint(NamedTuple):
    """A configuration, and the index of the entry from which it is in force."""

    index: int  # type: ignore[assignment]
    conf_state: ConfState


class Membership:
    """The current members and Raft's configuration.

    Invariants:
    1. The IDs of `members` are those of the configuration, and none of them was ever removed.
    2. `lineages` has only current members, and all their predecessors are in `removed`.
    """

    def __init__(self, store: Store) -> None:
        """Load the members from a store. Changes are saved in its metadata."""
        self._store = store
        self._members: dict[NodeId, rpc_pb2.Member] = {}
        self.initial_members: tuple[rpc_pb2.Member, ...] = ()
        """The members before the first entry of the log."""
        self._introduced: tuple[rpc_pb2.Member, ...] = ()
        """For a member that joined a running cluster: the members it was given, until it has learned of them from the
        log."""
        self.removed: set[NodeId] = set()
        """IDs of all members that have been removed; they are never used again."""
        self.lineages: dict[NodeId, log_pb2.Lineage] = {}
        """The members that have replaced others, by ID. This tells a replacement from a removal by an operator."""
        self.points: list[ConfPoint] = []
        """The configurations since the start of the log."""
        self.changed_at = 0
        """Log index of the last membership change."""
        self._listed_at: dict[str, int] = {}
        """The part of `listed_at` that is not 0."""
        self.history = ""
        """The history ID as of the applied entries. Until it is agreed, it is empty or the hash of a restore."""
        self.versions = Versions(store)
        """The versions of the members, and the cluster version."""
        self.load()

    def load(self) -> None:
        """Load the members that the store holds now."""
        encoded = self._store.get_meta(_MEMBERS)
        if encoded is None:
            return
        self._members = {member.ID: member for member in rpc_pb2.MemberListResponse.FromString(encoded).members}
        history = log_pb2.MemberHistory.FromString(self._store.get_meta(_HISTORY) or b"")
        self.initial_members = tuple(history.initial_members)
        self._introduced = tuple(history.introduced)
        self.removed = set(history.removed)
        self.lineages = {lineage.member: lineage for lineage in history.lineages}
        self.changed_at = history.changed_at
        self._listed_at = {one.url: one.index for one in history.listed}
        self.history = history.history
        self.points = [ConfPoint(point.index, _decode_conf_state(point.conf_state)) for point in history.points]
        self.versions.load(self._members)

    def bootstrap(self, initial_members: Iterable[rpc_pb2.Member], introduced: Iterable[rpc_pb2.Member] = ()) -> None:
        """Start with the initial members of the cluster, on every member alike: the log contains all later changes.

        A member that joins later also gets the current members (`introduced`), because one of them may be the leader.
        """
        self.initial_members = tuple(rpc_pb2.Member(ID=one.ID, peerURLs=one.peerURLs) for one in initial_members)
        self._introduced = tuple(
            rpc_pb2.Member(ID=member.ID, peerURLs=member.peerURLs, isLearner=member.isLearner) for member in introduced
        )
        self._members = {member.ID: deepcopy(member) for member in self.initial_members}
        self.removed = set()
        self.lineages = {}
        self.changed_at = 0
        self._listed_at = {}
        self.history = ""
        self.points = [ConfPoint(0, ConfState(voters=tuple(sorted(self._members))))]
        self.versions.set_members(self._members, anew=True)
        self._save()

    def begin_history(self, history: str) -> None:
        """Record the hash by which the members of a restored cluster find each other."""
        self.history = history
        self._save()

    def _save(self) -> None:
        if self._members.keys() | self.removed >= {member.ID for member in self._introduced}:
            self._introduced = ()
        history = log_pb2.MemberHistory(
            initial_members=self.initial_members,
            introduced=self._introduced,
            removed=sorted(self.removed),
            lineages=[self.lineages[member] for member in sorted(self.lineages)],
            changed_at=self.changed_at,
            listed=[log_pb2.ListedUrl(url=url, index=index) for url, index in sorted(self._listed_at.items())],
            history=self.history,
            points=[log_pb2.ConfPoint(index=index, conf_state=asdict(conf)) for index, conf in self.points],
        )
        self._store.set_meta(_MEMBERS, rpc_pb2.MemberListResponse(members=self.members).SerializeToString())
        self._store.set_meta(_HISTORY, history.SerializeToString())
        self._store.set_meta(_CONF_STATE, encode_conf_state(self.conf_state))

    # The members

    @property
    def members(self) -> Sequence[rpc_pb2.Member]:
        """All members, ordered by ID."""
        return [self._members[member_id] for member_id in sorted(self._members)]

    @property
    def peers(self) -> dict[NodeId, Sequence[str]]:
        """Peer URLs of each member, by ID."""
        # The members received on joining take precedence: they are newer than the applied part of the log.
        known = [*self._members.values(), *self._introduced]
        return {member.ID: member.peerURLs for member in known if member.ID not in self.removed}

    @property
    def listed_at(self) -> dict[str, int]:
        """For each applied peer URL, the log index since which it has been listed; 0: from the start."""
        return {url: self._listed_at.get(url, 0) for member in self._members.values() for url in member.peerURLs}

    @property
    def latest_voters(self) -> set[NodeId]:
        """The newest known voters: those received on joining until the log has caught up, and then the applied ones."""
        return {member.ID for member in self._introduced or self._members.values() if not member.isLearner}

    def address_book(self, own: NodeId, unapplied: Iterable[Entry]) -> AddressBook:
        """Return the addresses at which the member `own` looks for the others, given the end of its log.

        The URLs of an unapplied update count in addition to the applied ones. The update may be committed, and its
        member moved, although no running member knows that. Without the new URLs, no leader could be elected to find
        out. An election may also need the vote of a member that an unapplied entry adds (`RaftNode.electorate`).
        """
        urls = {member: tuple(listed) for member, listed in self.peers.items()}
        as_of = self.changed_at
        for entry in unapplied:
            if entry.kind is EntryKind.CONF_CHANGE and entry.index > self.changed_at:
                change = log_pb2.ConfChange.FromString(entry.data)
                if change.add.ID and not change.add.isLearner:
                    urls.setdefault(change.add.ID, tuple(change.add.peerURLs))
                update = change.update
                if update.ID in urls:
                    urls[update.ID] = tuple(dict.fromkeys([*urls[update.ID], *update.peerURLs]))
                    if own == update.ID:
                        as_of = entry.index
        return AddressBook(urls, self.changed_at, Announcement(urls.get(own, ()), as_of))

    @property
    def conf_state(self) -> ConfState:
        """The current configuration of Raft."""
        return self.points[-1].conf_state if self.points else ConfState(voters=())

    def get(self, member: NodeId) -> rpc_pb2.Member:
        """Return the member with this ID.

        Raises:
            MemberNotFound: no member has this ID.
        """
        found = self._members.get(member)
        if found is None:
            raise errors.MemberNotFound
        return found

    def is_removed(self, member: NodeId) -> bool:
        """Whether the member with this ID has been removed."""
        return member in self.removed

    def is_joining(self, member: NodeId) -> bool:
        """Return whether `member`, whose store this is, has never caught up with its cluster.

        A member publishes its name through the log. Once its own store has that name, it also has all that was
        committed before. A member that has replaced a voter must also have been promoted: clients still use its
        address, and would not try another member after the error of a learner.
        """
        if self.conf_state.voters == (member,):
            return False
        own = self._members.get(member)
        return own is None or not own.name or self.lineage(member).promote

    def serves_unnamed(self, member: NodeId) -> bool:
        """Return whether `member` has skipped joining as the only voter, and has not published its name yet."""
        return self.conf_state.voters == (member,) and not self.get(member).name

    def lineage(self, member: NodeId) -> log_pb2.Lineage:
        """Return the record of the members that `member` has replaced; empty if it has replaced none."""
        return self.lineages.get(member) or log_pb2.Lineage()

    def check_urls(self, urls: Iterable[str], owner: NodeId = 0) -> None:
        """Check that no member except `owner` uses one of these peer URLs.

        Raises:
            PeerURLExist: a member does.
        """
        known = {url for member in self._members.values() if owner != member.ID for url in member.peerURLs}
        if known & {*urls}:
            raise errors.PeerURLExist

    # Changes

    def publish(self, attributes: log_pb2.MemberAttributes, term: int = 0) -> None:
        """Apply the name, client URLs and version that a member has published; ignored if the member is unknown.

        The first candidate for the history ID wins, whichever member has published it. `term` is that of the entry.
        """
        if attributes.history and not is_agreed(self.history):
            self.history = agreed_id(attributes.history, term)
        member = self._members.get(attributes.member_id)
        if member is not None:
            member.name = attributes.name
            member.clientURLs[:] = attributes.client_urls
            self.versions.publish(attributes)
        self._save()

    def compact(self, index: int) -> None:
        """Drop the configurations that were superseded by `index`, up to which the log has been compacted."""
        while len(self.points) > 1 and self.points[1].index <= index:
            del self.points[0]

    def apply(self, change: log_pb2.ConfChange, index: int) -> None:
        """Apply the membership change of the entry at `index`.

        Raises:
            EtcdError: the change is refused; nothing has changed.
        """
        before = self.listed_at
        try:
            conf_state = self._changed(change)
        except ChangeRefused as error:
            raise errors.Unhealthy from error
        if conf_state != self.conf_state:
            self.points.append(ConfPoint(index, conf_state))
        self.changed_at = index
        self._listed_at = {url: since for url in self.listed_at if (since := before.get(url, index))}
        self.history = change.history or self.history
        self.versions.set_members(self._members)
        self._save()

    def _changed(self, change: log_pb2.ConfChange) -> ConfState:
        kind = change.WhichOneof("change")
        if kind == "add":
            return self._add(change.add)
        if kind == "remove":
            return self._remove(change.remove)
        if kind == "promote":
            return self._promote(change.promote)
        if kind == "update":
            return self._update(change.update)
        if kind in ("force", "sole"):
            return self._stay_alone(forced_member(change))
        if kind == "replace":
            return self._replace(change.replace)
        raise UnknownEntry("a kind of membership change")

    def _add(self, member: rpc_pb2.Member) -> ConfState:
        if member.ID in self._members or member.ID in self.removed:
            raise errors.MemberExist
        self.check_urls(member.peerURLs)
        add = self.conf_state.add_learner if member.isLearner else self.conf_state.add_voter
        conf_state = add(member.ID)
        self._members[member.ID] = deepcopy(member)
        return conf_state

    def _remove(self, member: NodeId) -> ConfState:
        self.get(member)
        if self.conf_state.voters == (member,):
            raise errors.MemberNotEnoughStarted
        conf_state = self.conf_state.remove(member)
        del self._members[member]
        self.removed.add(member)
        self.lineages.pop(member, None)
        return conf_state

    def _replace(self, change: log_pb2.Replacement) -> ConfState:
        """Remove a member and add a learner. The voters change by at most one, as in any other change."""
        old, before = self.get(change.old), self.lineage(change.old)
        if change.new in self._members or change.new in self.removed:
            raise errors.MemberExist
        conf_state = self._remove(change.old).add_learner(change.new)
        self._members[change.new] = rpc_pb2.Member(
            ID=change.new, name=change.name, peerURLs=old.peerURLs, clientURLs=old.clientURLs, isLearner=True
        )
        self.lineages[change.new] = log_pb2.Lineage(
            member=change.new,
            predecessors=[*before.predecessors, change.old],
            promote=before.promote or not old.isLearner,
            attempts=before.attempts + 1,
        )
        return conf_state

    def _promote(self, member: NodeId) -> ConfState:
        found = self.get(member)
        if not found.isLearner:
            raise errors.MemberNotLearner
        conf_state = self.conf_state.add_voter(member)
        self._make_voter(found)
        return conf_state

    def _make_voter(self, member: rpc_pb2.Member) -> None:
        member.isLearner = False
        if (lineage := self.lineages.get(member.ID)) is not None:
            lineage.promote, lineage.attempts = False, 0

    def _update(self, member: rpc_pb2.Member) -> ConfState:
        found = self.get(member.ID)
        self.check_urls(member.peerURLs, member.ID)
        found.peerURLs[:] = member.peerURLs
        return self.conf_state

    def _stay_alone(self, member: rpc_pb2.Member) -> ConfState:
        own = self._members.get(member.ID) or deepcopy(member)
        self._make_voter(own)
        self.lineages = {own.ID: self.lineages[own.ID]} if own.ID in self.lineages else {}
        self.removed.update(other for other in self._members if other != own.ID)
        self.removed.discard(own.ID)
        self._members = {own.ID: own}
        return ConfState(voters=(own.ID,))
