"""Keeps the requests of users from spending the log and the store without permission.

Permissions count when an entry is applied, but by then every member has written it. So the member that receives a
request checks them first. Some operations need no permission, such as granting a lease. They are limited for users who
may write no key. All of this only decides whether to propose, so it cannot change the result of an entry.
"""

import asyncio
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.load.policy import NO_PERMISSION_BYTES, READ_ONLY_USER_BYTES, REFILL_SECONDS
from raftkv.load.tasks import finish
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.phases import Phases
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.state.entries import Proposal
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import Caller
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.auth.permissions import ROOT
from raftkv.store.mvcc.interval import EVERYTHING
from raftkv.system.token_bucket import TokenBucket


@dataclass(eq=False, repr=False)
class ProposalCheck:
    """Decides whether a client's request is proposed."""

    state: ReplicatedState
    consensus: Consensus
    quota: Quota
    scheduler: ReadScheduler

    def __post_init__(self) -> None:
        self._auth = self.state.auth
        self._leases = self.state.leases
        # The keys of leases are left to the final check, because they could change between the steps of this one.
        self._authorizer = Authorizer(self.state.auth, lambda lease: (), lambda lease: (EVERYTHING, None))
        self._allowances: dict[tuple[str, int], TokenBucket] = {}
        """Bytes that may still be proposed, by user and the size of the allowance."""
        self._pending_grants = 0

    async def propose(
        self, operation: str, request: bytes, caller: Caller | None, cost_bytes: int = 0, phases: Phases | None = None
    ) -> list[bytes]:
        """Check and replicate an operation, with the errors of `check`, `Quota.admit` and `Consensus.propose`.

        Args:
            operation, request, caller: as for `Consensus.propose`.
            cost_bytes: the space that the operation needs in the store.
            phases: records the progress of the proposal.
        """
        proposal = self.consensus.prepare(operation, request, caller)
        proposal.phases = phases
        await self.check(proposal)
        await self.quota.admit(cost_bytes)
        applied = self.consensus.submit(proposal)
        if operation != "lease_grant" or not self._auth.enabled:
            return await applied
        # A grant takes effect even if its call is cancelled, so it counts until it is applied.
        self._pending_grants += 1
        applied.add_done_callback(self._grant_ended)
        return await asyncio.shield(applied)

    def _grant_ended(self, applied: asyncio.Future[list[bytes]]) -> None:
        self._pending_grants -= 1
        if not applied.cancelled():
            applied.exception()

    async def check(self, proposal: Proposal) -> None:
        """Return if the caller of a proposal may add it to the log.

        Raises:
            UserEmpty, AuthOldRevision, PermissionDenied: applying it would fail with this error.
            StatusError: the caller may write no key, and has reached a limit or revokes a lease that is not its own.
        """
        try:
            await self._check(proposal)
        except StatusError:
            # Catch up and check again: a permission may have just been granted through another member.
            await self.consensus.linearizable()
            await self._check(proposal)

    async def _check(self, proposal: Proposal) -> None:
        if not self._auth.enabled:
            return
        user = proposal.message.caller.user
        if self._auth.has_role(user, ROOT) and proposal.message.caller.revision == self._auth.revision:
            return
        check = partial(self._authorizer.check_proposal, proposal.operation, proposal.message)
        if proposal.operation == "txn" and proposal.compare_and_put is None:
            await self.scheduler.run_check(check)
        else:
            finish(check())
        permissions = self._auth.user_permissions(user)
        if not (permissions.root or permissions.write):
            if proposal.operation == "lease_revoke":
                self._check_creator(proposal.request.ID, user)
            self._limit(proposal, user, NO_PERMISSION_BYTES if permissions.empty else READ_ONLY_USER_BYTES)

    def _check_creator(self, lease_id: int, user: str) -> None:
        """Protect a lease until its first key does. Otherwise any user could make the put of that key fail."""
        lease = self._leases.get(lease_id)
        if lease is None:
            raise errors.LeaseNotFound
        if lease.creator != user:
            raise errors.PermissionDenied

    def _limit(self, proposal: Proposal, user: str, allowed_bytes: int) -> None:
        if proposal.operation == "lease_grant" and not self.quota.can_spare_leases(self._pending_grants + 1):
            raise StatusError(
                Code.RESOURCE_EXHAUSTED,
                f"raftkv: the remaining room for leases is reserved for users who may write keys: grant {user} a "
                "permission to write, or revoke leases",
            )
        full = TokenBucket(allowed_bytes, allowed_bytes / REFILL_SECONDS)
        allowance = self._allowances.setdefault((user, allowed_bytes), full)
        if not allowance.take(asyncio.get_running_loop().time(), len(proposal.framed)):
            raise Overloaded("changes by a user who may write no key")
