"""Puts applied membership changes into force: in Raft, in the addresses of peers, and for the calls that wait."""

import asyncio
from collections.abc import Callable

from raftkv.pb import log_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import EntryKind, RaftNode
from raftkv.replica.state.membership import Membership, forced_member
from raftkv.transport.peer.addresses import AddressBook


class ConfChanges:
    """Passes each applied membership change on to the Raft node, the network and the waiting call."""

    def __init__(
        self,
        node: RaftNode,
        membership: Membership,
        *,
        set_addresses: Callable[[AddressBook], None],
        on_removed: Callable[[], None],
    ) -> None:
        """Start with the current members.

        Args:
            node: receives each new configuration.
            membership: the applied members, which are only read.
            set_addresses: gives the network the addresses of the other members.
            on_removed: called if this member has been removed from the cluster.
        """
        self._node = node
        self._membership = membership
        self._set_addresses = set_addresses
        self._on_removed = on_removed
        self._waiting: dict[int, asyncio.Future[None]] = {}
        self.learner = False
        """Whether this member is a learner: it does not vote, and serves only part of the API."""
        self.refresh()

    def expect(self, change_id: int) -> asyncio.Future[None]:
        """Return a future that completes when a change is applied, or raises the error that refused it.

        The caller must call `forget` afterwards.
        """
        future = self._waiting[change_id] = asyncio.get_running_loop().create_future()
        return future

    def forget(self, change_id: int) -> None:
        """Stop waiting for a change."""
        del self._waiting[change_id]

    def applied(self, change: log_pb2.ConfChange, index: int, error: StatusError | None) -> None:
        """Act on the change in the entry at `index`, which was applied, or refused with `error`."""
        if error is None:
            self._node.apply_conf_state(self._membership.conf_state, index)
            self.refresh()
        waiting = self._waiting.get(change.id)
        if waiting is not None and not waiting.done():
            if error is None:
                waiting.set_result(None)
            else:
                waiting.set_exception(error)

    def refresh(self) -> None:
        """Act on the current members, after an entry or a snapshot has changed them."""
        self.learner = self._node.id not in self._node.conf_state.voters
        if self._membership.is_removed(self._node.id) and not self._is_forced():
            self._on_removed()
        self.update_addresses()

    def _is_forced(self) -> bool:
        """Return whether an unapplied entry of --force-new-cluster takes this member's removal back."""
        log = self._node.log
        changes = [one for one in log.slice(log.applied + 1, log.last_index + 1) if one.kind is EntryKind.CONF_CHANGE]
        return bool(changes) and self._node.id == forced_member(log_pb2.ConfChange.FromString(changes[-1].data)).ID

    def update_addresses(self) -> None:
        """Pass on the addresses of the other members, including those in entries that are not applied yet."""
        log = self._node.log
        unapplied = log.slice(log.applied + 1, log.last_index + 1)
        self._set_addresses(self._membership.address_book(self._node.id, unapplied))
