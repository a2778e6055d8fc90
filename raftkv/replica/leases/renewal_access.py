"""Lets the leader check the credentials of a lease renewal, for a member that has not caught up since its start.

Such a member has lost its simple tokens, and may lack new users and permissions. Its clients would lose their leases if
they waited until it has caught up.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.pb import peer_pb2
from raftkv.replica.auth.authentication import TOKEN_NAMES, Authenticator
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.runtime.protocols import Linearizable
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.store.auth import AuthStore
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.auth.permissions import NOBODY
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient


@dataclass(eq=False, repr=False)
class RenewalAccess:
    """Both sides of `Peer.CheckRenewal`."""

    store: AuthStore
    authorizer: Authorizer
    authenticator: Authenticator
    linearizable: Linearizable
    scheduler: ReadScheduler
    forwarder: Forwarder
    peers: PeerClient
    call_seconds: float
    """The time limit of one call to the leader."""

    async def ask_leader(
        self, lease_id: int, metadata: Mapping[str, str | bytes], certificate_user: str
    ) -> peer_pb2.RenewalVerdict:
        """Return whether the client with this metadata and certificate may renew a lease.

        Raises:
            NoLeader, Timeout: no leader has answered in time.
        """
        tokens = {name: str(metadata[name]) for name in TOKEN_NAMES if name in metadata}
        request = peer_pb2.RenewalCheck(id=lease_id, metadata=tokens, certificate_user=certificate_user)
        return await self.forwarder.at_leader(
            partial(self.answer, request),
            lambda leader, _: self.peers.call(leader, rpcs.CHECK_RENEWAL, request, timeout=self.call_seconds),
            repeatable=True,
        )

    async def answer(self, request: peer_pb2.RenewalCheck) -> peer_pb2.RenewalVerdict:
        """Check a renewal against the current tokens and access rules.

        Raises:
            Stopped, Timeout: this member cannot confirm that they are current.
        """
        await self.linearizable()
        if not self.store.enabled:
            return peer_pb2.RenewalVerdict()
        caller = NOBODY
        try:
            caller = await self.authenticator.identify(dict(request.metadata), request.certificate_user) or NOBODY
            await self.scheduler.run_check(partial(self.authorizer.check_renewal, caller, request.id))
        except (errors.InvalidAuthToken, errors.UserEmpty, errors.AuthOldRevision, errors.PermissionDenied) as error:
            return peer_pb2.RenewalVerdict(code=error.code, message=error.message, user=caller.user)
        return peer_pb2.RenewalVerdict(user=caller.user)
