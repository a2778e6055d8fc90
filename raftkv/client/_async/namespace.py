"""Namespaces: a keyspace with the recipes that are built on it."""

from datetime import timedelta
from typing import Any, TypeVar, overload

from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.election import AsyncElection
from raftkv.client._async.recipes.lock import AsyncLock
from raftkv.client._async.recipes.mirror import AsyncMirror
from raftkv.client._async.recipes.queue import AsyncQueue
from raftkv.client._async.recipes.registration import AsyncRegistration
from raftkv.client._async.recipes.schedule import AsyncSchedule
from raftkv.client._async.runtime import opens
from raftkv.client._core.deadline import in_seconds
from raftkv.client._core.jobs import QueueSpec, Retries
from raftkv.client._core.schedules import MissedRuns, ScheduleSpec
from raftkv.client._core.scope import AnyKey, Scope, key_bytes
from raftkv.client._core.timetable import Timetable
from raftkv.client.codecs import Codec, Value

V = TypeVar("V")
W = TypeVar("W")


class AsyncNamespace(AsyncKeyspace[V]):
    """The keys under a prefix, with values of type `V`. Keys are given and returned without the prefix.

    It has the methods of `AsyncClient` for keys, transactions, watches, leases and recipes, with the same errors.
    """

    @overload
    def namespace(self, prefix: AnyKey = "") -> "AsyncNamespace[V]": ...

    @overload
    def namespace(self, prefix: AnyKey = "", *, codec: Codec[W]) -> "AsyncNamespace[W]": ...

    def namespace(self, prefix: AnyKey = "", *, codec: Codec[Any] | None = None) -> "AsyncNamespace[Any]":
        """Return the keys under `prefix`, with another codec if one is given. It shares the client's connections.

        Example:
            shop = client.namespace("shop/", codec=codecs.JSON)
            await shop.put("order", {"pears": 2})
            item = await client.get("shop/order")
            print(item.value)  # b'{"pears":2}'
        """
        if not isinstance(codec, Codec | None):
            raise TypeError(f"codec must be one of raftkv.client.codecs or a Codec(encode, decode), not {codec!r}")
        return AsyncNamespace(self._session, Scope(self._scope.key(prefix), codec or self._scope.codec))

    def lock(self, name: AnyKey, *, ttl: int = 10, timeout: float | None = None, owner: str | None = None) -> AsyncLock:
        """Return a lock for `async with`. If its holder fails, it is released after `ttl` seconds.

        Args:
            name: the name of the lock. Its keys begin with it and a slash.
            ttl: the TTL of the holder's lease, in seconds.
            timeout: the seconds to wait for the lock; 0: do not wait, None: no limit.
            owner: the name that `AsyncLock.owner` and the console show for the holder; None: HOST:PID.

        Example:
            async with client.lock("nightly", ttl=30) as held:
                await client.put("report", "done", fence=held)
        """
        return AsyncLock(self._session, self._scope, name, ttl, timeout, owner)

    def election(self, name: AnyKey, *, ttl: int = 10) -> AsyncElection[V]:
        """Return an election to campaign in or to observe. If the leader fails, it is replaced after `ttl` seconds.

        Example:
            async with client.election("billing", ttl=30).campaign("web/1") as term:
                await client.put("invoices", "sent", fence=term)
        """
        return AsyncElection(self._session, self._scope, name, ttl)

    @opens
    async def mirror(self, prefix: AnyKey = "", *, timeout: float | None = None) -> AsyncMirror[V]:
        """Load all keys with a prefix into a local mapping that stays up to date. `timeout` applies to each page.

        etcd RPCs: `KV.Range`, then `Watch.Watch`.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                print(config["colour"])  # b'red'
        """
        return await AsyncMirror.start(self._session, Scope(self._scope.key(prefix), self._scope.codec), timeout)

    @opens
    async def register(
        self, key: AnyKey, value: Value[V], *, ttl: int = 10, timeout: float | None = None
    ) -> AsyncRegistration[V]:
        """Write a key, and keep it in place during an `async with` block, for example to announce a service.

        etcd RPCs: `Lease.LeaseGrant`, `KV.Range` and `KV.Txn`, then `Watch.Watch` and `Lease.LeaseKeepAlive`.

        Args:
            key: the key, which exists when this returns. An existing key is replaced.
            value: its value, such as the address of a service.
            ttl: the seconds for which the key outlasts a crash of this program.
            timeout: the seconds to wait for the first write; None: three times the timeout of the client.

        Raises:
            EmptyKey: a key is empty.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.register("web/1", "10.0.0.1:80", ttl=30):
                print(await client.count("web/"))  # 1
            print(await client.count("web/"))  # 0
        """
        return await AsyncRegistration.start(self._session, self._scope, key, value, ttl, timeout)

    def queue(
        self,
        name: AnyKey,
        *,
        max_attempts: int | None = 12,
        backoff: float | timedelta = 2,
        max_backoff: float | timedelta = 3600,
    ) -> AsyncQueue[V]:
        """Return a work queue. The limits are not stored, so give the same ones to all its workers.

        By default, a job that fails is retried for 68 minutes.

        Args:
            name: the name of the queue. Its keys begin with it and `.raftkv-queue/`.
            max_attempts: the number of claims after which a job that fails is dead; None: no limit.
            backoff: the seconds for which a job is delayed after its first failure. Each further failure doubles them.
            max_backoff: the longest such delay in seconds.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                print(job.value)  # b'ada@example.com'
        """
        retries = Retries(max_attempts, in_seconds(backoff), in_seconds(max_backoff))
        return AsyncQueue(self._session, QueueSpec(self._scope, key_bytes(name), retries))

    def schedule(
        self,
        name: AnyKey,
        *,
        every: int | timedelta | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        catch_up: int = 1,
        max_late: float | timedelta | None = None,
        max_attempts: int | None = 12,
        backoff: float | timedelta = 2,
        max_backoff: float | timedelta = 3600,
    ) -> AsyncSchedule[V]:
        """Return a periodic job that runs once among all its workers.

        `start` and `claim` store the timetable: `every`, `cron` and `timezone`. The other methods need only the name.
        The limits are not stored, so give the same ones to all workers. By default, a run that fails is retried for 68
        minutes, or until the next one is due.

        Args:
            name: the name of the schedule. Its keys begin with it and `.raftkv-schedule/`.
            every: the seconds or the `timedelta` between due times, which are counted from 1970 in UTC.
            cron: instead of `every`, an expression of Debian's cron, such as "0 3 * * *" or "@daily". A sixth field, in
                front, gives the seconds.
            timezone: the IANA name of the time zone for `cron`, such as "Europe/Berlin".
            catch_up: how many of the latest due times are run, the oldest first, if several have passed. With 1, a
                run that has failed is given up when the next one is due. Otherwise, later due times wait for it.
            max_late: the seconds after which a due time is skipped, unless its run has begun; None: no limit.
            max_attempts: the number of claims after which a run that fails is given up; None: no limit.
            backoff: the seconds for which a run is delayed after its first failure. Each further failure doubles them.
            max_backoff: the longest such delay in seconds.

        Raises:
            TypeError: both `every` and `cron` are given.
            ValueError: the expression, the time zone or a number is invalid.

        Example:
            async def report(run):
                await client.put(f"reports/{run.due.date()}", "sent", fence=run)
            worker = await client.schedule("report", cron="0 3 * * *").start(report, time_limit=3600)
            await worker.close()
        """
        times = None if every is None and cron is None else Timetable(every, cron, timezone)
        retries = Retries(max_attempts, in_seconds(backoff), in_seconds(max_backoff))
        spec = ScheduleSpec(self._scope, key_bytes(name), retries)
        return AsyncSchedule(self._session, spec, times, MissedRuns(catch_up, in_seconds(max_late)))
