"""A local mapping that follows a prefix."""

import copy
import logging
import os
from collections.abc import AsyncGenerator, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Self

from raftkv.client import codecs
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.follower import AsyncFollower
from raftkv.client._async.recipes.keeper import CHECK_SECONDS, AsyncKeeper
from raftkv.client._async.runtime import sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.scope import Scope, key_text
from raftkv.client._core.view import MirrorView
from raftkv.client._process import uwsgi
from raftkv.client.errors import ClientError, Closed, Unavailable, is_transient
from raftkv.protocol.status import Code

PROGRESS_SECONDS = 1.0
"""Time for which `catch_up` waits for the watch to advance, before the keys are listed instead."""
_CLOSED = "it is closed"

log = logging.getLogger("raftkv.client")


class _Copier[V](AsyncKeeper):
    """The background task of a mirror. It reads the watch, and replaces `view` after each change."""

    def __init__(self, session: AsyncSession, scope: Scope[V]) -> None:
        super().__init__(session, f"the mirror of {key_text(scope.prefix)!r}")
        self._scope = scope
        self.reopening = False
        """Whether the first attempt to replace the view of a parent process is still running."""
        stored = Scope(scope.prefix, codecs.BYTES)
        self.keys = AsyncKeyspace(session, stored)
        self.follower = AsyncFollower(session, stored, "")
        self.view = MirrorView(scope, {}, {}, 0, 0)
        self.problem: ClientError | None = None
        """The error of the last attempt to update the view; None if it succeeded."""
        self._overdue = 0
        """A revision that the watch has not reached in time."""
        self._compared: object = None
        """The watch and its `creations` when the view was last compared with the revision of the store."""

    def successor(self) -> _Copier[V]:
        """Return the copier for a child process. It has this view until its first step has read all keys."""
        copier = _Copier(self.session, self._scope)
        copier.view, copier.reopening = self.view, True
        copier.problem = Unavailable(Code.UNAVAILABLE, "the keys have not been read since the fork")
        return copier

    async def load(self, timeout: float | None) -> None:
        """Read all keys."""
        self.view = self.view.after(await self.follower.read(timeout))

    async def store_revision(self, timeout: float | None) -> int:
        """Return the current revision of the store.

        Raises:
            Closed: it is older than the view. The watch would wait for its next revision, and miss all earlier changes.
        """
        seen = self.view.revision
        # Any linearizable read returns the current revision. Use a key in the mirrored range, which the user may read.
        revision = (await self.keys.range(b"\0", timeout=timeout)).revision
        if revision < seen:
            self.stop(f"the store went back from revision {seen} to {revision}, as it does when a backup is restored")
        self.check()
        return revision

    async def reach(self, revision: int, deadline: Deadline) -> bool:
        """Wait until the view has a revision that the cluster has reached. Return whether it has."""
        progress_due, seen = Deadline(PROGRESS_SECONDS), self.view.revision
        while self.view.revision < revision and deadline.remaining and not self.ended:
            if seen != self.view.revision:
                progress_due, seen = Deadline(PROGRESS_SECONDS), self.view.revision
            # Have the background task reload all keys if no progress notification arrives in time. etcd sends none
            # while any watcher of the stream lags, and those of old etcd versions are not trusted.
            if not progress_due.remaining:
                self._overdue = max(self._overdue, revision)
            elif (watch := self.follower.watch) is not None:
                watch.request_progress()
            until = min(deadline.at, Deadline(PAUSE_SECONDS).at)
            await self.changed.wait_for(lambda: self.view.revision >= revision or self.ended, until)
        self.check()
        return self.view.revision >= revision

    async def _step(self) -> None:
        try:
            if (watch := self.follower.watch) is not None and (created := (watch, watch.creations)) != self._compared:
                await self.store_revision(None)
                self._compared = created
            elif self.reopening:
                await self.store_revision(None)
            if self._overdue > self.view.revision:
                await self.load(None)
            elif (update := await self.follower.next(Deadline(CHECK_SECONDS), self.session.timeout)) is not None:
                self.view = self.view.after(update)
            self.problem = None
        except ClientError as error:
            if not is_transient(error):
                raise
            if self.problem is None:
                log.warning("%s is out of date: %s", self.name, error)
            self.problem = error
            await sleep(PAUSE_SECONDS)
        self.reopening = False

    async def _finish(self) -> None:
        await self.follower.close()


class AsyncMirror[V](Mapping[str, V]):
    """A read-only copy of the keys with a prefix, which follows the store. Its keys are given without the prefix.

    Each lookup or iteration sees the store at one revision, and sends no request. Use `view` for several lookups at
    the same revision: `dict(mirror)` is one lookup for each key. Values are shared, and must not be modified.

    During an outage the mirror keeps its last contents, and `problem` says so. It ends with `close`, at the end of
    an `async with` block, with its client, if the server refuses its watch, or if the store goes back to an older
    revision. From then on, every use raises `Closed`.

    After a fork, the first use in the child reopens the mirror. With threads, that use waits for the current keys, up
    to the timeout of the client. With asyncio it cannot wait, so `problem` is set until they have arrived.
    """

    def __init__(self, copier: _Copier[V]) -> None:
        self._latest = copier
        self._successors: dict[int, _Copier[V]] = {}
        """The copier that has reopened the mirror in each process, so that racing tasks agree on one."""
        self._deferred = uwsgi.will_fork()
        """Whether no copier has been started, because its task could disturb a fork."""
        if self._deferred:
            copier.problem = Unavailable(Code.UNAVAILABLE, "the mirror is not updated in uWSGI's master")
        else:
            copier.start(self)

    @property
    def _copier(self) -> _Copier[V]:
        """The copier that answers lookups."""
        return self._latest if self._deferred and uwsgi.will_fork() else self._started()

    def _started(self) -> _Copier[V]:
        """Return the copier of this process, and start it if necessary."""
        deferred, copier = self._deferred, self._latest
        if copier.inherited or (deferred and not copier.ended):
            copier = self._successors.setdefault(os.getpid(), copier.successor())
            copier.session.connections.check()
            copier.start(self)
            self._latest, self._deferred = copier, False
        if copier.reopening:
            copier.changed.block_for(lambda: not copier.reopening or copier.ended, Deadline(copier.session.timeout).at)
        return copier

    @classmethod
    async def start(cls, session: AsyncSession, scope: Scope[V], timeout: float | None) -> Self:
        """Return a mirror of all keys of a scope. Programs use `AsyncClient.mirror`, which lists the errors."""
        copier = _Copier(session, scope)
        await copier.load(timeout)
        return cls(copier)

    def __repr__(self) -> str:
        return (
            f"<{self._latest.name} at revision {self._latest.view.revision}{', ended' if self._latest.ended else ''}>"
        )

    async def __aenter__(self) -> Self:
        self._copier.check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __getitem__(self, key: str) -> V:
        return self.view()[key]

    def __contains__(self, key: object) -> bool:
        return key in self.view()

    def __iter__(self) -> Iterator[str]:
        return iter(self.view())

    def __len__(self) -> int:
        return len(self.view())

    def keys(self) -> KeysView[str]:
        """Return the keys at the current revision. The result does not follow later changes.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                print(list(config.keys()))  # ['colour']
        """
        return self.view().keys()

    def values(self) -> ValuesView[V]:
        """Return the values at the current revision. The result does not follow later changes.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                print(list(config.values()))  # [b'red']
        """
        return self.view().values()

    def items(self) -> ItemsView[str, V]:
        """Return the keys and values at the current revision. The result does not follow later changes.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                print(list(config.items()))  # [('colour', b'red')]
        """
        return self.view().items()

    @property
    def revision(self) -> int:
        """The revision of the store that the mirror shows."""
        return self.view().revision

    @property
    def problem(self) -> ClientError | None:
        """Why the mirror may differ from the store; None: this client knows of no reason.

        That is the error of an outage, or a `DecodeError` that names the keys which the codec rejects. Those count as
        absent. During an outage, its message names them too. Its `key` is the first of them, or None.

        A frozen member, or one without a leader, is noticed after several seconds. To be certain, use `catch_up`.
        """
        self._copier.check()
        watch = self._copier.follower.watch
        outage = copy.copy(self._copier.problem) or (None if watch is None else watch.problem)
        rejected = self._copier.view._problem()
        if outage and rejected:
            outage.message += f"; {rejected}"
            outage.key = rejected.key
        return outage or rejected

    def view(self) -> MirrorView[V]:
        """Return the current contents, which later changes do not affect. This copies nothing.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                before = config.view()
                await client.put("config/colour", "blue")
                await config.catch_up()
                print(before["colour"], config["colour"])  # b'red' b'blue'
        """
        self._copier.check()
        return self._copier.view

    async def views(self, *, timeout: float | None = None) -> AsyncGenerator[MirrorView[V]]:
        """Yield the current contents, and again after each change. A slow reader skips to the newest contents.

        The iteration ends without an error only after `close`.

        Raises:
            TimeoutError: there was no change for `timeout` seconds; None: no limit.
            Closed: the mirror was closed before the iteration began, or has ended in another way.

        Example:
            await client.put("config/colour", "red")
            async with client.mirror("config/") as config:
                async for view in config.views():
                    print(dict(view))  # {'colour': b'red'}
                    break
        """
        view = self.view()
        while True:
            yield view
            try:
                if not await self.wait_changed(timeout, since=view.revision):
                    raise Deadline(timeout).error(f"{self._copier.name} did not change")
                view = self.view()
            except Closed:
                if self._latest.ended != _CLOSED:
                    raise
                return

    async def wait_changed(self, timeout: float | None = None, *, since: int | None = None) -> bool:
        """Wait up to `timeout` seconds for a change; None: no limit. Return whether there was one.

        Any change after the revision `since` counts, even one before this call. The default is the current revision.

        Example:
            async with client.mirror("config/") as config:
                seen = config.revision
                await client.put("config/colour", "blue")
                print(await config.wait_changed(since=seen))  # True
        """
        copier, seen = self._started(), self.revision if since is None else since
        await copier.changed.wait_for(lambda: copier.view.changed > seen or copier.ended, Deadline(timeout).at)
        return self.view().changed > seen

    async def catch_up(self, *, timeout: float | None = None) -> None:
        """Wait until the mirror includes every write that was acknowledged before this call, to any client.

        `timeout` is in seconds; None: three times that of the client.

        etcd RPCs: `KV.Range`, and a progress request on `Watch.Watch`.

        Raises:
            Unavailable: the cluster did not respond.
            TimeoutError: the changes did not arrive in time.

        Example:
            async with client.mirror("config/") as config:
                await client.put("config/colour", "blue")
                await config.catch_up()
                print(config["colour"])  # b'blue'
        """
        copier = self._started()
        copier.check()
        deadline = copier.session.deadline(timeout)
        revision = await copier.session.repeat(copier.store_revision, deadline)
        if not await copier.reach(revision, deadline):
            raise deadline.error(f"{copier.name} did not reach revision {revision}")

    async def close(self) -> None:
        """End the mirror. This also ends loops over `views`, and makes other waits raise `Closed`.

        Example:
            config = await client.mirror("config/")
            await config.close()
        """
        self._latest.stop(_CLOSED)
        await self._latest.follower.close()
        await self._latest.join()
