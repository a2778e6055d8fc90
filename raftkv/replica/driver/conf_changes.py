"""Puts applied membership changes into force: in Raft, in the addresses of peers, and for the calls that wait."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.pb import log_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import EntryKind, RaftNode
from raftkv.replica.state.membership import Membership, forced_member
from raftkv.transport.peer.addresses import AddressBook


@dataclass(eq=False, repr=False)
class ConfChanges:
    """Passes each applied membership change on to the Raft node, the network and the waiting call."""

    node: RaftNode
    membership: Membership
    set_addresses: Callable[[AddressBook], None]
    """Gives the network the addresses of the other members."""
    on_removed: Callable[[], None]
    """Called if this member has been removed from the cluster."""

    def __post_init__(self) -> None:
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
            self.node.apply_conf_state(self.membership.conf_state, index)
            self.refresh()
        waiting = self._waiting.get(change.id)
        if waiting is not None and not waiting.done():
            if error is None:
                waiting.set_result(None)
            else:
                waiting.set_exception(error)

    def refresh(self) -> None:
        """Act on the current members, after an entry or a snapshot has changed them."""
        self.learner = self.node.id not in self.node.conf_state.voters
        if self.membership.is_removed(self.node.id) and not self._is_forced():
            self.on_removed()
        self.update_addresses()

    def _is_forced(self) -> bool:
        """Return whether an unapplied entry of --force-new-cluster takes this member's removal back."""
        log = self.node.log
        changes = [one for one in log.slice(log.applied + 1, log.last_index + 1) if one.kind is EntryKind.CONF_CHANGE]
        return bool(changes) and self.node.id == forced_member(log_pb2.ConfChange.FromString(changes[-1].data)).ID

    def update_addresses(self) -> None:
        """Pass on the addresses of the other members, including those in entries that are not applied yet."""
        log = self.node.log
        unapplied = log.slice(log.applied + 1, log.last_index + 1)
        self.set_addresses(self.membership.address_book(self.node.id, unapplied))
