"""The releases that the members have published, and the cluster version in force (CONTRIBUTING.md#cluster-versions).

The cluster version rises in two rounds. First every member publishes a higher one. Then every member confirms it,
because a member may have been rolled back since it published. Everything here is a function of the log.
"""

import logging
from collections.abc import Collection, Mapping

from raftkv.pb import log_pb2
from raftkv.protocol import cluster_version
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.replica.runtime.failures import UnknownEntry
from raftkv.store.mvcc import Store

logger = logging.getLogger(__name__)

_VERSIONS = b"versions"


class Versions:
    """What each member supports, and what the cluster uses.

    Invariants:
    1. `in_force` never falls, and is at most `cluster_version.SUPPORTED_VERSION`.
    2. The confirmations are from one term, and newer than the last publication and the last membership change.
    """

    def __init__(self, store: Store) -> None:
        """Start empty. `load` reads the metadata of `store`, and changes are saved there."""
        self._store = store
        self._members: frozenset[NodeId] = frozenset()
        self._published: dict[NodeId, log_pb2.MemberVersion] = {}
        self._confirmed: set[NodeId] = set()
        self._term = 0
        self.in_force = cluster_version.BASE_VERSION
        """The cluster version in force."""

    def load(self, members: Collection[NodeId]) -> None:
        """Load what the store holds now, given its members."""
        stored = log_pb2.Versions.FromString(self._store.get_meta(_VERSIONS) or b"")
        self._members = frozenset(members)
        self._published = {one.member: one for one in stored.members}
        self._confirmed, self._term = set(stored.confirmed), stored.term
        self.in_force = cluster_version.decode(self._store.get_meta(cluster_version.META_KEY))

    @property
    def published(self) -> Mapping[NodeId, tuple[str, int]]:
        """Release and highest cluster version of each member; "" and `BASE_VERSION` before its first start."""
        found = {member: self._published.get(member) or log_pb2.MemberVersion() for member in sorted(self._members)}
        return {
            member: (one.version, one.cluster_version or cluster_version.BASE_VERSION) for member, one in found.items()
        }

    @property
    def offered(self) -> int:
        """The highest cluster version that all members, including learners, have published."""
        return min((number for _, number in self.published.values()), default=cluster_version.BASE_VERSION)

    def awaits(self, member: NodeId, term: int) -> bool:
        """Return whether `offered` is above `in_force`, and lacks a member's confirmation in this term."""
        return self.offered > self.in_force and not (term == self._term and member in self._confirmed)

    def require(self, operation: str) -> None:
        """Check that an operation or a membership change may be proposed.

        Raises:
            StatusError: FAILED_PRECONDITION if it needs a higher cluster version.
        """
        needed = cluster_version.OPERATION_VERSIONS[operation]
        if needed > self.in_force:
            raise StatusError(
                Code.FAILED_PRECONDITION,
                f"raftkv: {operation} needs cluster version {needed}, but the cluster is at version {self.in_force}: "
                "upgrade all members",
            )

    # Changes

    def set_members(self, members: Collection[NodeId], *, anew: bool = False) -> None:
        """Follow a membership change. With `anew`, the members form a new cluster, which keeps the cluster version."""
        self._members = frozenset(members)
        self._published = {member: one for member, one in self._published.items() if member in members and not anew}
        self._start_again()

    def publish(self, attributes: log_pb2.MemberAttributes) -> None:
        """Record the release and the cluster version that a current member has published at its start."""
        member, version, number = attributes.member_id, attributes.version, attributes.cluster_version
        self._published.pop(member, None)
        if version or number:
            # Copy only the known fields, so that fields of later releases never become part of the state.
            self._published[member] = log_pb2.MemberVersion(member=member, version=version, cluster_version=number)
        self._start_again()

    def confirm(self, confirmation: log_pb2.ClusterVersionConfirmation, term: int) -> None:
        """Apply a confirmation in an entry of this term. The last one puts the cluster version into force.

        Raises:
            UnknownEntry: this member was rolled back too late, and does not support that cluster version.
        """
        member, number = confirmation.member_id, confirmation.cluster_version
        if member not in self._members or number != self.offered or number <= self.in_force:
            return
        # Discard the confirmations of earlier terms, because a majority may have been rolled back since.
        confirmed = {member, *(self._confirmed if term == self._term else ())}
        if confirmed != self._members:
            self._confirmed, self._term = confirmed, term
            self._save()
            return
        if number > cluster_version.SUPPORTED_VERSION:
            raise UnknownEntry(f"a cluster version ({number})")
        self.raise_to(number)

    def raise_to(self, number: int) -> None:
        """Put a cluster version into force that all members are known to support, unless a higher one is."""
        if number > self.in_force:
            self.in_force = number
            self._store.set_meta(cluster_version.META_KEY, cluster_version.encode(number))
            self._start_again()
            logger.info("cluster version %d is in force: releases that do not support it can no longer be used", number)

    def _start_again(self) -> None:
        self._confirmed, self._term = set(), 0
        self._save()

    def _save(self) -> None:
        members = [self._published[member] for member in sorted(self._published)]
        stored = log_pb2.Versions(members=members, confirmed=sorted(self._confirmed), term=self._term)
        encoded = stored.SerializeToString()
        if encoded != (self._store.get_meta(_VERSIONS) or b""):
            self._store.set_meta(_VERSIONS, encoded)
