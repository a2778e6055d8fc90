"""Elections: the owner of the oldest key in a queue is the leader, and the key's value is what it proclaims."""

import contextlib
import functools
import logging
from collections.abc import AsyncGenerator
from typing import Any

from raftkv.client import rpcs
from raftkv.client._async.holder import AsyncHolder, oldest
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import valid_ttl
from raftkv.client._async.recipes.follower import AsyncFollower
from raftkv.client._async.runtime import opens, sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.candidates import Candidates
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.operations import Put
from raftkv.client._core.scope import AnyKey, Scope, key_bytes
from raftkv.client._results import Batch, Item, Range
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, LeadershipLost, Lost, is_transient

log = logging.getLogger("raftkv.client")


class AsyncTerm[V](AsyncHolder[V]):
    """One period of leadership, with its own lease and fencing token. Its loss raises `LeadershipLost`."""

    LOST = LeadershipLost
    NOUN = "leadership of"

    async def proclaim(self, value: Value[V], *, timeout: float | None = None) -> None:
        """Change the value that observers see.

        etcd RPC: `KV.Txn`.

        Raises:
            LeadershipLost: the term has ended.
            OutcomeUnknown: the value may have been changed.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            election = client.election("billing")
            async with election.campaign("web/1") as term:
                await term.proclaim("web/1, stopping")
                leader = await election.leader()
                print(leader.value)  # b'web/1, stopping'
        """
        put = Put(self.key, value, keep_lease=True)
        await AsyncKeyspace(self._session, self._scope.showing_recipes()).txn(then=[put], fence=self, timeout=timeout)


class _Terms[V](AsyncGenerator[AsyncTerm[V]]):
    """A generator of terms that shows when a loop over it has ended, even if the program keeps it in a variable.

    Each loop gets an iterator of its own, which Python frees when the loop ends in any way.
    """

    def __init__(self, terms: AsyncGenerator[AsyncTerm[V]], latest: list[AsyncTerm[V]]) -> None:
        self._terms = terms
        self._latest = latest
        """The last term that was yielded, if any. All iterators share the list."""

    def __aiter__(self) -> _Terms[V]:
        return _Terms(self._terms, self._latest)

    async def asend(self, value: None) -> AsyncTerm[V]:
        self._take_over()
        term = await self._terms.asend(value)
        term.end_with(self)
        self._latest[:] = [term]
        return term

    async def athrow(self, *error: Any) -> AsyncTerm[V]:
        self._take_over()
        return await self._terms.athrow(*error)

    def _take_over(self) -> None:
        for term in self._latest:
            term.end_with(self)


class AsyncElection[V]:
    """An election to campaign in or to observe, compatible with `etcdctl elect`. Several tasks may share it."""

    def __init__(self, session: AsyncSession, scope: Scope[V], name: AnyKey, ttl: int) -> None:
        """Create an election without sending a request. Programs use `AsyncClient.election`.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            name: name of the election within the namespace.
            ttl: TTL of each candidate's lease, in seconds.
        """
        self._session = session
        self._scope = scope
        self._name = name
        self._ttl = valid_ttl(ttl)

    @opens
    async def campaign(self, value: Value[V], *, timeout: float | None = None) -> AsyncTerm[V]:
        """Become a candidate with `value`, and wait up to `timeout` seconds to be elected; None: no limit.

        The term lasts until its `release`, or the end of an `async with` block.

        etcd RPCs: `Lease.LeaseGrant` and `KV.Txn`, then `Watch.Watch` while waiting.

        Raises:
            TimeoutError: this client was not elected in time, and is no longer a candidate.
            LeadershipLost: the place in the queue was lost.
            Unavailable, Refused: the cluster did not respond, or refused.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.election("billing", ttl=30).campaign("web/1") as term:
                await client.put("invoices", "sent", fence=term)
        """
        return (await self._campaign(value, Deadline(timeout))).kept()

    def terms(self, value: Value[V], *, timeout: float | None = None) -> AsyncGenerator[AsyncTerm[V]]:
        """Campaign again and again, and yield each term. It is released when the body of the loop ends.

        Outages and lost leases only delay the next term. `timeout` limits the wait for each one, in seconds.

        etcd RPC: those of `campaign`, and `Lease.LeaseRevoke`.

        Raises:
            TimeoutError, Unavailable, Lost: this client was not elected in time.
            Refused: the cluster does not permit it.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async for term in client.election("billing").terms("web/1"):
                await client.put("invoices", "sent", fence=term)
                break  # A real job would work until the term is lost.
        """
        return _Terms(self._terms(value, timeout), [])

    async def leader(self, *, timeout: float | None = None) -> Item[V] | None:
        """Return the key and value of the leader, or None if there is no leader.

        etcd RPC: `KV.Range`.

        Raises:
            DecodeError: the codec does not accept a stored value.

        Example:
            election = client.election("billing")
            async with election.campaign("web/1"):
                leader = await election.leader()
                print(leader.value)  # b'web/1'
        """
        request = oldest(self._name).request(self._scope)
        return self._scope.first(await self._session.connections.call(rpcs.RANGE, request, timeout))

    async def observe(self, *, timeout: float | None = None) -> AsyncGenerator[Item[V]]:
        """Yield the leader, and again after each change of the leader or its value, in order.

        Leaders are left out only if the history was compacted during an outage. `timeout` limits the wait for each one.

        etcd RPCs: `KV.Range`, then `Watch.Watch`.

        Raises:
            TimeoutError: there was no change in time.
            Unavailable: the cluster did not respond at the start, or until the timeout.
            DecodeError: the codec does not accept a stored value.

        Example:
            election = client.election("billing")
            async with election.campaign("web/1"):
                async for leader in election.observe():
                    print(leader.value)  # b'web/1'
                    break
        """
        follower = AsyncFollower(self._session, self._scope.showing_recipes(), key_bytes(self._name) + b"/")
        candidates = Candidates[V]()
        deadline = Deadline(timeout)
        update: Range[V] | Batch[V] | None = await follower.read(deadline.request_seconds(self._session.timeout))
        try:
            while update is not None:
                leaders = (
                    candidates.reset(update.items) if isinstance(update, Range) else candidates.apply(update.events)
                )
                for leader in leaders:
                    yield leader
                    deadline = Deadline(timeout)
                update = await self._session.repeat(functools.partial(follower.next, deadline), deadline)
            raise deadline.error(f"the leader of {self._name!r} did not change")
        finally:
            await follower.close()

    async def _terms(self, value: Value[V], timeout: float | None) -> AsyncGenerator[AsyncTerm[V]]:
        while True:
            term = await self._campaign_until_elected(value, Deadline(timeout))
            try:
                yield term
            finally:
                with contextlib.suppress(ClientError):
                    await term.release()

    async def _campaign(self, value: Value[V], deadline: Deadline) -> AsyncTerm[V]:
        stored = self._scope.encode(value)
        return await AsyncTerm.acquire(self._session, self._scope, self._name, stored, self._ttl, deadline)

    async def _campaign_until_elected(self, value: Value[V], deadline: Deadline) -> AsyncTerm[V]:
        while True:
            try:
                return await self._campaign(value, deadline)
            except ClientError as error:
                if not (isinstance(error, Lost) or is_transient(error)) or not deadline.remaining:
                    raise
                self._session.connections.check()
                log.warning("campaigning again in %r: %s", self._name, error)
            await sleep(PAUSE_SECONDS)
