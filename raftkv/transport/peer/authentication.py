"""Authentication of calls between members: their metadata names the cluster, the sender and the recipient."""

import asyncio
import logging
from urllib.parse import quote, unquote

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.transport.grpc import Context
from raftkv.transport.peer.addresses import Announcement, url_problem

logger = logging.getLogger(__name__)

CLUSTER_ID = "x-raftkv-cluster-id"
FROM = "x-raftkv-member-id"
TO = "x-raftkv-to"
URLS = "x-raftkv-peer-urls"
URLS_AS_OF = "x-raftkv-peer-urls-index"
REFUSAL_LOG_SECONDS = 60.0
OTHER_CLUSTER_REMEDY = "check --initial-cluster and --initial-cluster-token of both"
REMOVED = "raftkv: the member has been permanently removed from the cluster"
"""Response to a member that has been removed, from which it learns of its removal."""


def call_metadata(cluster_id: int, sender: NodeId, to: NodeId) -> tuple[tuple[str, str], ...]:
    """Return the metadata that identifies the caller and the intended recipient."""
    return ((CLUSTER_ID, f"{cluster_id:x}"), (FROM, f"{sender:x}"), (TO, f"{to:x}"))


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


class PeerAuthenticator:
    """Admits calls from members of the same cluster that are meant for this member."""

    def __init__(self, cluster_id: int, member_id: NodeId) -> None:
        self._cluster_id = cluster_id
        self._member_id = member_id
        self._refusals = LogThrottle(REFUSAL_LOG_SECONDS)

    def sender(self, context: Context) -> NodeId:
        """Return the member that makes this call.

        Raises:
            ClusterIDMismatch: the caller belongs to another cluster. Every refusal is logged occasionally.
            StatusError: FAILED_PRECONDITION if it addresses another member, or has the ID of this one.
        """
        cluster, sender, to = (_hexadecimal(context.metadata.get(name)) for name in (CLUSTER_ID, FROM, TO))
        if cluster == self._cluster_id and to == self._member_id and sender not in (0, self._member_id):
            return sender
        refusal: StatusError
        if cluster != self._cluster_id or not sender:
            refusal = errors.ClusterIDMismatch()
            problem = f"this member belongs to cluster {self._cluster_id:x}; {OTHER_CLUSTER_REMEDY}"
        else:
            problem = self._confusion(sender, to)
            refusal = StatusError(Code.FAILED_PRECONDITION, f"raftkv: {problem}")
        if self._refusals.allows((cluster, sender, to)):
            logger.warning(
                "refused messages from member %x of cluster %x, at %s: %s", sender, cluster, context.peer, problem
            )
        raise refusal

    def _confusion(self, sender: NodeId, to: NodeId) -> str:
        """Return why a call from the right cluster is refused, with the remedy."""
        if sender == self._member_id:
            return (
                f"member {sender:x} has called itself, or a copy of itself, at the peer URL of member {to:x}. Unless "
                "it has just replaced that member, stop the copy, or correct that URL (`raftctl member update`)"
            )
        return (
            f"member {self._member_id:x} listens at the peer URL of member {to:x}. If it has just replaced that "
            "member, nothing needs to be done. Otherwise correct the URL (`raftctl member update`)"
        )


class LogThrottle:
    """Limits how often the same event is logged."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._last: dict[object, float] = {}

    def allows(self, event: object) -> bool:
        """Return whether an event may be logged now. If so, suppress it for the next interval."""
        now = asyncio.get_running_loop().time()
        if now - self._last.get(event, float("-inf")) < self._seconds:
            return False
        if len(self._last) >= 100:
            self._last.clear()
        self._last[event] = now
        return True


def _hexadecimal(value: str | bytes | None) -> int:
    """Parse an ID or an index in metadata. Return 0, which no member or entry has, if it is malformed."""
    try:
        return int(value, 16) if isinstance(value, str) and len(value) <= 16 else 0
    except ValueError:
        return 0
