"""Lets the leader check the credentials of a lease renewal, for a member that has not caught up since its start.

Such a member has lost its simple tokens, and may lack new users and permissions. Its clients would lose their leases if
they waited until it has caught up.
"""

from collections.abc import Mapping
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
from raftkv.transport.peer.client import PeerClient


class RenewalAccess:
    """Both sides of `Peer.CheckRenewal`."""

    def __init__(
        self,
        store: AuthStore,
        authorizer: Authorizer,
        authenticator: Authenticator,
        *,
        linearizable: Linearizable,
        scheduler: ReadScheduler,
        forwarder: Forwarder,
        peers: PeerClient,
        call_seconds: float,
    ) -> None:
        """Create the checker of one replica.

        Args:
            store: the users and roles, which are only read.
            authorizer: checks permissions.
            authenticator: identifies callers.
            linearizable: waits until a read of the local state is linearizable.
            scheduler: checks the keys of a large lease over several event loop iterations.
            forwarder: finds the leader.
            peers: calls other members.
            call_seconds: the time limit of one call to the leader.
        """
        self._store = store
        self._authorizer = authorizer
        self._authenticator = authenticator
        self._linearizable = linearizable
        self._scheduler = scheduler
        self._forwarder = forwarder
        self._peers = peers
        self._call_seconds = call_seconds

    async def ask_leader(
        self, lease_id: int, metadata: Mapping[str, str | bytes], certificate_user: str
    ) -> peer_pb2.RenewalVerdict:
        """Return whether the client with this metadata and certificate may renew a lease.

        Raises:
            NoLeader, Timeout: no leader has answered in time.
        """
        tokens = {name: str(metadata[name]) for name in TOKEN_NAMES if name in metadata}
        request = peer_pb2.RenewalCheck(id=lease_id, metadata=tokens, certificate_user=certificate_user)
        return await self._forwarder.at_leader(
            partial(self.answer, request),
            lambda leader, _: self._peers.check_renewal(leader, request, timeout=self._call_seconds),
            repeatable=True,
        )

    async def answer(self, request: peer_pb2.RenewalCheck) -> peer_pb2.RenewalVerdict:
        """Check a renewal against the current tokens and access rules.

        Raises:
            Stopped, Timeout: this member cannot confirm that they are current.
        """
        await self._linearizable()
        if not self._store.enabled:
            return peer_pb2.RenewalVerdict()
        caller = NOBODY
        try:
            caller = await self._authenticator.identify(dict(request.metadata), request.certificate_user) or NOBODY
            await self._scheduler.run_check(partial(self._authorizer.check_renewal, caller, request.id))
        except (errors.InvalidAuthToken, errors.UserEmpty, errors.AuthOldRevision, errors.PermissionDenied) as error:
            return peer_pb2.RenewalVerdict(code=error.code, message=error.message, user=caller.user)
        return peer_pb2.RenewalVerdict(user=caller.user)
