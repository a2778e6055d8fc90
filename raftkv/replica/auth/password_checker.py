"""Password checks, which take turns in a few threads and are not repeated after a success.

etcd's Go client logs in for every stream, so a fleet sends the same password thousands of times after a restart. Only
the first of these logins needs bcrypt. Later ones are recognized by a keyed hash of user, password and stored hash.

Such a cache must not speed up guessing. If every login could consult it on arrival, an attacker would abandon each
guess that is not answered at once, and never pay for bcrypt. After a miss, the logins of that user therefore consult
the cache only in their turn, where another miss starts bcrypt. This allows at most two guesses per bcrypt.

A guess thus delays every login that looks the same to the server. A login with a valid token of its user does not look
like an attacker's guess, so the two kinds have separate turns, and the misses of one do not affect the other.
"""

import asyncio
import hmac
import secrets
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from raftkv.load.fair_queue import FairQueue
from raftkv.replica.runtime.background import Blocking
from raftkv.store.auth import passwords

MAX_REMEMBERED_USERS = 100_000
"""Maximum number of users whose last valid password is remembered, in about 200 bytes each."""


class Origin(NamedTuple):
    """Where a call comes from. Host and port are those of its connection, and empty if they are unknown."""

    host: str = ""
    port: str = ""
    logged_in: bool = False
    """Whether the call carries a valid token of the user as whom it logs in."""

    @property
    def group(self) -> tuple[str, bool]:
        """The clients that share their turns and their limit on waiting calls with this one."""
        return self.host, self.logged_in


@dataclass(eq=False, repr=False, slots=True)
class _Job:
    work: Callable[[], Any]
    result: asyncio.Future[Any]
    user: str | None
    """The user whose password is checked; None if a new password is hashed."""
    logged_in: bool
    digest: bytes
    """Equal for jobs that can share a result."""


@dataclass(eq=False, repr=False)
class PasswordChecker:
    """Checks and hashes passwords. Client hosts take turns, and so do the users and the connections of a host.

    Each job waits in two queues, which are served alternately. One groups a host's jobs by user first, and the other by
    connection first. With only one of them, a client could gain turns by inventing user names or opening connections.

    Invariants:
    1. Jobs wait only while all threads are busy.
    2. `_missed` holds only users that are in `_valid`.
    3. Both queues hold the same jobs.
    """

    threads: Blocking
    """Runs `thread_count` jobs at a time."""
    thread_count: int
    bcrypt_cost: int
    """Cost factor of new hashes."""

    def __post_init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._decoy = passwords.decoy_hash(self.bcrypt_cost)
        self._valid: OrderedDict[str, bytes] = OrderedDict()
        """The digest of each user's last successful check, oldest first."""
        self._missed: set[tuple[str, bool]] = set()
        """The users, each with `Origin.logged_in`, whose logins have missed the cache since their last bcrypt."""
        self._by_user: FairQueue[_Job] = FairQueue()
        self._by_connection: FairQueue[_Job] = FairQueue()
        self._waiting = self._by_user
        """The queue that is served next."""
        self._running: set[bytes] = set()
        """The digests of the jobs in the threads."""
        self._equal: dict[bytes, dict[_Job, None]] = {}
        """The jobs whose callers still wait, by digest."""

    async def matches(self, user: str, password: str, hashed: bytes | None, origin: Origin) -> bool:
        """Return whether a password matches the stored hash of a user. A call cancelled before its turn costs nothing.

        Args:
            hashed: the stored hash. Without one, the check fails but takes as long, so as not to reveal user names.
            origin: the client, whose turn the check uses.
        """
        if not passwords.is_possible(password):
            # Its check would need no bcrypt, and so must not earn another guess at the cache.
            return False
        stored = hashed or self._decoy
        digest = self._digest(user.encode(), password.encode(), stored)
        if user in self._valid and (user, origin.logged_in) not in self._missed:
            if self._is_valid(user, digest):
                return True
            self._missed.add((user, origin.logged_in))
        return await self._run(lambda: passwords.matches(password, stored) and bool(hashed), origin, user, digest)

    async def hash(self, password: str, origin: Origin) -> str:
        """Return the hash that goes through the log instead of a password.

        Raises:
            StatusError: the password is too long, or contains a NUL.
        """
        work = partial(passwords.hash_password, password, self.bcrypt_cost)
        # Each hash needs a salt of its own, so no two jobs are equal.
        return await self._run(work, origin, None, secrets.token_bytes(16))

    def _digest(self, *parts: bytes) -> bytes:
        return hmac.digest(self._key, b"".join(len(part).to_bytes(8) + part for part in parts), "sha256")

    def _is_valid(self, user: str | None, digest: bytes) -> bool:
        return user is not None and hmac.compare_digest(self._valid.get(user, b""), digest)

    async def _run[T](self, work: Callable[[], T], origin: Origin, user: str | None, digest: bytes) -> T:
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        job = _Job(work, result, user, origin.logged_in, digest)
        self._by_user.add(job, (origin.group, user, origin.port))
        self._by_connection.add(job, (origin.group, origin.port, user))
        equal = self._equal.setdefault(digest, {})
        equal[job] = None
        try:
            self._dispatch()
            return await result
        finally:
            self._dequeue(job)
            del equal[job]
            if not equal:
                del self._equal[digest]

    def _dispatch(self) -> None:
        """Serve waiting jobs until all threads are busy. Only a job that needs a thread ends its client's turn."""
        while self._waiting and len(self._running) < self.thread_count:
            job = self._waiting.first()
            if job.result.done() or job.digest in self._running:
                pass
            elif self._is_valid(job.user, job.digest):
                job.result.set_result(True)
            else:
                self._waiting.end_turn(job)
                self._waiting = self._by_connection if self._waiting is self._by_user else self._by_user
                self._start(job)
            self._dequeue(job)

    def _dequeue(self, job: _Job) -> None:
        self._by_user.discard(job)
        self._by_connection.discard(job)

    def _start(self, job: _Job) -> None:
        results: list[Any] = []
        self._running.add(job.digest)
        self.threads(lambda: results.append(job.work()), partial(self._finished, job, results))

    def _finished(self, job: _Job, results: list[Any], error: BaseException | None) -> None:
        if error is None and job.user is not None:
            self._missed.discard((job.user, job.logged_in))
            if results[0]:
                self._remember(job.user, job.digest)
        self._running.remove(job.digest)
        for equal in self._equal.get(job.digest, ()):
            if equal.result.done():
                continue
            if error is not None:
                equal.result.set_exception(error)
            elif not (results[0] and equal in self._waiting):
                # A failure is shared at once, so a fleet with an outdated password is cheap. A success is shared only
                # in turn, or it would confirm one of any number of waiting guesses.
                equal.result.set_result(results[0])
        self._dispatch()

    def _remember(self, user: str, digest: bytes) -> None:
        self._valid[user] = digest
        self._valid.move_to_end(user)
        if len(self._valid) > MAX_REMEMBERED_USERS:
            oldest, _ = self._valid.popitem(last=False)
            self._missed -= {(oldest, False), (oldest, True)}
