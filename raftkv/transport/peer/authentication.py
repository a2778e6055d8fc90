"""Authentication of calls between members: their metadata names the cluster, its history, the sender and the recipient.

The IDs of a cluster and its members follow from flags, so they recur. The history ID does not: every founding, restore
and forced start begins a new history. A member of another history is a stranger (docs/design.md#histories).

Without client certificates, any caller can claim these IDs. So a member that has no other member admits nobody.

Such a member refuses every call that could carry keys, entries or a store, and drops what arrives on streams that are
still open. It answers `Describe`, `/members` and `/version`, and tells a removed member of its removal. Another member
counts as soon as the log adds it, also as a learner.
"""

import asyncio
import logging
from collections.abc import AsyncIterable, AsyncIterator, Callable, Sequence
from typing import Protocol
from urllib.parse import quote, unquote

from raftkv import errors
from raftkv.protocol import cluster_version
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.urls import url_problem
from raftkv.raft import NodeId
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc import Context
from raftkv.transport.grpc.method import parse_metadata
from raftkv.transport.peer.addresses import Announcement
from raftkv.transport.peer.histories import is_agreed, same_history

logger = logging.getLogger(__name__)

CLUSTER_ID = "x-raftkv-cluster-id"
CLUSTER_VERSION = "x-raftkv-cluster-version"
"""Highest cluster version that the caller supports. 1.0.0rc2 refuses a caller without it."""
HISTORY = "x-raftkv-history"
TOOK_PART = "x-raftkv-took-part"
"""Present if the caller knows that the recipient has learned the ID of their restored history."""
FROM = "x-raftkv-member-id"
TO = "x-raftkv-to"
URLS = "x-raftkv-peer-urls"
URLS_AS_OF = "x-raftkv-peer-urls-index"
REFUSAL_LOG_SECONDS = 60.0
STRANGER_SECONDS = 5.0
"""Time for which a stranger is reported after its last refusal. A running one tries again within 2 s."""
MAX_STRANGERS = 16
OTHER_CLUSTER_REMEDY = "check --initial-cluster and --initial-cluster-token of both"
REMOVED = "raftkv: the member has been permanently removed from the cluster"
"""Response to a member that has been removed, from which it learns of its removal."""
ALONE = "raftkv: this member has no other member, and serves only its clients: add the caller (`raftctl member add`)"
"""Response of a member that is alone in its cluster."""
STRANGER = "raftkv: the members belong to different histories"
"""Start of the response to a member of another history."""
STRANGER_REMEDY = (
    "The cluster was restored, forced or founded again without one of them, or they were restored from different "
    "snapshots or with different flags. No data was changed. Decide which history to keep. Stop the members of the "
    "other one, and save any writes that only they have (`raftctl snapshot salvage DATA_DIR FILE`). To use one again, "
    "move `member` out of its data directory, remove it if it is still listed, and add it as a new member"
)


class Agreement(Protocol):
    """What a replica knows of the agreement on its history ID."""

    def claim(self) -> str:
        """Return what the calls of this member carry until it knows the ID."""

    def took_part(self, member: NodeId) -> bool:
        """Return whether a restored member must know the ID, because it has taken part in this history."""


class Company(Protocol):
    """What a replica knows of the other members."""

    def is_alone(self) -> bool:
        """Return whether there is no other member, not even a learner."""

    def is_removed(self, member: NodeId) -> bool:
        """Return whether a member has been removed."""


def announcement_metadata(own: Announcement) -> tuple[tuple[str, str], ...]:
    """Return the metadata that tells the recipient where to respond."""
    return ((URLS, ",".join(quote(url, safe=":/") for url in own.urls)), (URLS_AS_OF, f"{own.as_of:x}"))


def announcement(context: Context) -> Announcement:
    """Return the peer URLs that a caller announces in its metadata, without the invalid ones."""
    listed = context.metadata.get(URLS)
    urls = map(unquote, listed.split(",") if isinstance(listed, str) else ())
    valid = tuple(url for url in urls if url.isprintable() and not url_problem(url, listen=False))
    return Announcement(valid, _hexadecimal(context.metadata.get(URLS_AS_OF)))


def claimed_cluster(context: Context) -> int:
    """Return the cluster ID in a caller's metadata; 0 if there is none."""
    return _hexadecimal(context.metadata.get(CLUSTER_ID))


def claimed_sender(context: Context) -> NodeId:
    """Return the member ID in a caller's metadata; 0 if there is none."""
    return _hexadecimal(context.metadata.get(FROM))


def claims_membership(cluster_id: int, headers: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return whether the headers of a request name this cluster, and a member as their sender."""
    metadata = parse_metadata(headers)
    is_own = cluster_id != 0 and _hexadecimal(metadata.get(CLUSTER_ID)) == cluster_id
    return is_own and _hexadecimal(metadata.get(FROM)) != 0


def claimed_history(context: Context) -> str:
    """Return the history ID in a caller's metadata; empty if there is none."""
    return str(context.metadata.get(HISTORY, ""))


class PeerAuthenticator:
    """Identifies one member in its calls, and admits calls from its own cluster and history that are meant for it."""

    def __init__(self, cluster_id: int, member_id: NodeId, history: Callable[[], str]) -> None:
        """`history` returns the member's history ID. It may change once, when the members have agreed on it."""
        self.cluster_id = cluster_id
        self.member_id = member_id
        self._history = history
        self._agreement: Agreement | None = None
        self._company: Company | None = None
        self._refusals = LogLimit(REFUSAL_LOG_SECONDS)
        self._strangers: dict[NodeId, float] = {}
        """Time of the last refusal (seconds) by stranger, oldest first."""
        self._listeners: list[Callable[[], None]] = []
        self.refused_strangers = 0
        """Number of refused calls from members of other histories or clusters."""

    @property
    def history(self) -> str:
        """This member's history ID. Until it `is_agreed`, it is empty or only the hash of a restore."""
        return self._history()

    @property
    def claim(self) -> str:
        """What this member's calls say about its history."""
        history = self._history()
        return history if self._agreement is None or is_agreed(history) else self._agreement.claim()

    def follow(self, agreement: Agreement, company: Company | None = None) -> None:
        """Take the claim, the members that have taken part, and the current ones from a replica."""
        self._agreement, self._company = agreement, company

    def is_alone(self) -> bool:
        """Return whether this member is known to have no other member."""
        return self._company is not None and self._company.is_alone()

    def took_part(self, member: NodeId) -> bool:
        """Return whether a member that lacks the ID of this history must have been restored again."""
        return self._agreement is not None and is_agreed(self.history) and self._agreement.took_part(member)

    def metadata(self, to: NodeId) -> tuple[tuple[str, str], ...]:
        """Return the metadata that identifies this member as the caller, and the intended recipient."""
        return (
            (CLUSTER_ID, f"{self.cluster_id:x}"),
            (CLUSTER_VERSION, f"{cluster_version.SUPPORTED_VERSION:x}"),
            (HISTORY, self.claim),
            (FROM, f"{self.member_id:x}"),
            (TO, f"{to:x}"),
            *([(TOOK_PART, "1")] if self.took_part(to) else ()),
        )

    def is_own(self, cluster_id: int, history: str) -> bool:
        """Return whether a caller or a response with these IDs belongs to this member's cluster and history."""
        return cluster_id == self.cluster_id and same_history(history, self.claim)

    def strangers(self) -> list[NodeId]:
        """Return the members of other histories or clusters that were refused recently, or have refused this one."""
        since = asyncio.get_running_loop().time() - STRANGER_SECONDS
        return sorted(member for member, met in self._strangers.items() if met > since)

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever a member is about to be added to `strangers`, and on `note_dissent`."""
        self._listeners.append(listener)

    def note_dissent(self) -> None:
        """Report that another member does not count this one as a member of its cluster."""
        for listener in self._listeners:
            listener()

    def note_stranger(self, member: NodeId) -> None:
        """Add a member to `strangers`."""
        if member not in self.strangers():
            self.note_dissent()
        self._strangers.pop(member, None)
        self._strangers[member] = asyncio.get_running_loop().time()
        if len(self._strangers) > MAX_STRANGERS:
            del self._strangers[next(iter(self._strangers))]

    def _count_refusal(self, stranger: NodeId) -> None:
        self.refused_strangers += 1
        self.note_stranger(stranger)

    def check_history(self, history: str, sender: NodeId, address: str) -> None:
        """Refuse a stranger: the member `sender` at `address`, if its `history` is not this member's.

        Raises:
            StatusError: FAILED_PRECONDITION, with a message that begins with `STRANGER`.
        """
        if same_history(history, self.claim):
            return
        problem = (
            f"member {sender:x} has {_describe(history)}, but member {self.member_id:x} has {_describe(self.claim)}"
        )
        self._refuse(sender, address, problem)

    def _check_not_restored_again(self, sender: NodeId, context: Context) -> None:
        """Refuse a call if one side has taken part in the other's history, and has lost its data by a new restore."""
        history = claimed_history(context)
        if not is_agreed(history) and self.took_part(sender):
            member, history = sender, self.history
        elif TOOK_PART in context.metadata and not is_agreed(self.history):
            member = self.member_id
        else:
            return
        self._refuse(
            sender, context.peer, f"member {member:x} was restored again after its part in {_describe(history)}"
        )

    def _refuse(self, sender: NodeId, address: str, problem: str) -> None:
        self._count_refusal(sender)
        self._refusals.log(
            logger, "refused a member of another history: %s. %s", problem, STRANGER_REMEDY, remote=address
        )
        raise StatusError(Code.FAILED_PRECONDITION, f"{STRANGER}: {problem}")

    async def checked(self, requests: AsyncIterable[bytes], context: Context) -> AsyncIterator[bytes]:
        """Yield the requests of a stream, and raise as `sender` does once the caller is no longer admitted."""
        async for request in requests:
            self.sender(context)
            yield request

    def sender(self, context: Context, *, or_itself: bool = False) -> NodeId:
        """Return the member that makes this call, if it may be served. Every refusal is logged occasionally.

        Raises:
            StatusError: as in `identify`, or FAILED_PRECONDITION with `REMOVED` or `ALONE` if this member is alone.
        """
        sender = self.identify(context, or_itself=or_itself)
        if sender == self.member_id or self._company is None or not self._company.is_alone():
            return sender
        if self._company.is_removed(sender):
            raise StatusError(Code.FAILED_PRECONDITION, REMOVED)
        self._refusals.log(logger, "refused member %x: this member has no other member", sender, remote=context.peer)
        raise StatusError(Code.FAILED_PRECONDITION, ALONE)

    def identify(self, context: Context, *, or_itself: bool = False) -> NodeId:
        """Return the member that a caller claims to be, even if this member is alone.

        Raises:
            ClusterIDMismatch: the caller belongs to another cluster.
            StatusError: FAILED_PRECONDITION if it belongs to another history, addresses another member, or has the ID
                of this one although `or_itself` is not set.
        """
        cluster, sender, to = (_hexadecimal(context.metadata.get(name)) for name in (CLUSTER_ID, FROM, TO))
        if cluster == self.cluster_id and sender:
            self.check_history(claimed_history(context), sender, context.peer)
            self._check_not_restored_again(sender, context)
            if to == self.member_id and (or_itself or sender != self.member_id):
                return sender
        elif sender and claimed_history(context):
            self._count_refusal(sender)
        refusal: StatusError
        if cluster != self.cluster_id or not sender:
            refusal = errors.ClusterIDMismatch()
            problem = f"this member belongs to cluster {self.cluster_id:x}; {OTHER_CLUSTER_REMEDY}"
        else:
            problem = self._confusion(sender, to)
            refusal = StatusError(Code.FAILED_PRECONDITION, f"raftkv: {problem}")
        message = "refused messages from member %x of cluster %x: %s"
        self._refusals.log(logger, message, sender, cluster, problem, remote=context.peer)
        raise refusal

    def _confusion(self, sender: NodeId, to: NodeId) -> str:
        """Return why a call from the right cluster is refused, with the remedy."""
        if sender == self.member_id:
            return (
                f"member {sender:x} has called itself, or a copy of itself, at the peer URL of member {to:x}. Unless "
                "it has just replaced that member, stop the copy, or correct that URL (`raftctl member update`)"
            )
        return (
            f"member {self.member_id:x} listens at the peer URL of member {to:x}. If it has just replaced that "
            "member, nothing needs to be done. Otherwise correct the URL (`raftctl member update`)"
        )


def _describe(history: str) -> str:
    # Quote and shorten the ID, because any caller can choose it.
    return f"history {history[:64]!r}" if history else "an unfinished founding"


def _hexadecimal(value: str | bytes | None) -> int:
    """Parse an ID or an index in metadata. Return 0, which no member or entry has, if it is malformed."""
    try:
        return int(value, 16) if isinstance(value, str) and len(value) <= 16 else 0
    except ValueError:
        return 0
