"""The states of a job, and the keys that record them. Without I/O.

The keys of a queue begin with its name and `.raftkv-queue/`:

    jobs/ID              the value, from the put until the completion
    waiting/PLACE/ID     the `Record` of a job that can be claimed
    reserved/ID          the record of a job that is running or delayed
    owners/ID/LEASE      the lease that reserves it: the worker's, or for a delay one that nobody renews
    dead/ID              the record of a job that is not tried again
    done/ID/LEASE        the receipt of a completion, attached to the worker's lease
    idle/RANDOM          an idle worker, attached to its lease; the revisions of these keys give the order of the line
    barrier              written to stop a put that got no response from taking effect later

PLACE is a revision that was read before the job joined the waiting ones, so the order of the keys is the order of the
jobs. An ID begins with such a revision as well.

A reservation ends with its lease, so the cluster measures the time. If there are fewer owners than reserved jobs, a
delay is over or a worker has failed. The next worker to claim moves that job on. The clock of a worker decides only
whether the backoff or the time limit of a dead worker's attempt has passed already.
"""

import json
import logging
import math
import secrets
import time
from dataclasses import asdict, dataclass, field, replace
from typing import ClassVar, Generic, Literal, TypeVar

from raftkv.client import codecs
from raftkv.client._core.operations import Put
from raftkv.client._core.scope import QUEUE_MARK, Scope, key_text, queue_of

V = TypeVar("V")

JobState = Literal["waiting", "delayed", "running", "dead"]

FOLDERS: dict[JobState, str] = {"waiting": "waiting/", "delayed": "reserved/", "running": "reserved/", "dead": "dead/"}
"""The prefix of the records of each state."""
MAX_ERROR_CHARACTERS = 1000
RECONNECT_SECONDS = 10
"""Minimum delay of a job whose lease has ended and whose time limit has passed. If its worker was only cut off, it can
reconnect in this time and give the job up."""

log = logging.getLogger("raftkv.client")


@dataclass(frozen=True, slots=True)
class Record:
    """The state of a job, as it is stored."""

    state: JobState = "waiting"
    attempts: int = 0
    error: str = ""
    owner: str = ""
    time: float = 0
    """When the last attempt began or, if it has failed, ended: seconds since 1970 on the clock of a worker."""
    limit: float = 0
    """Seconds after which a running job is given up; 0: it has no time limit, or is retried after that."""

    def encode(self, **more: str) -> bytes:
        """Return the record as JSON, with any further fields."""
        return json.dumps(asdict(self) | more, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, stored: bytes) -> "Record":
        """Return a stored record. A damaged one counts as new, because an error would stop every worker."""
        try:
            fields = json.loads(stored)
            error, owner = str(fields["error"]), str(fields["owner"])
            began, limit = float(fields["time"]), float(fields.get("limit", 0))
            return cls(fields["state"], int(fields["attempts"]), error, owner, began, limit)
        except (ValueError, TypeError, KeyError):
            return cls()

    @property
    def abandoned(self) -> str:
        """The error of a running job whose claim has ended without a result."""
        return f"its worker {self.owner} has died, or lost its lease"

    def writes(self, job: str, *, revision: int = 0, lease: int = 0) -> list[Put[bytes]]:
        """Return the writes that store this. A waiting job needs a recent `revision`, a reserved one a `lease`."""
        if self.state == "waiting":
            return [Put(f"waiting/{revision:016x}/{job}", self.encode())]
        owner = [] if self.state == "dead" else [Put(f"owners/{job}/{lease:x}", b"", lease=lease)]
        return [Put(FOLDERS[self.state] + job, self.encode()), *owner]


def new_job_id(revision: int) -> str:
    """Return the ID for a job that is added after this recent revision."""
    return f"{revision:016x}-{secrets.token_hex(8)}"


def job_id(key: str) -> str:
    """Return the ID of the job in the key of its record."""
    return key.rpartition("/")[2]


def delay_seconds(name: str, delay: float) -> int:
    """Return a delay as the TTL of a lease, rounded up.

    Raises:
        TypeError: it is not a number.
        ValueError: it is negative or infinite.
    """
    if not isinstance(delay, int | float):
        raise TypeError(f"{name} must be a number of seconds, not {delay!r}")
    if not 0 <= delay < math.inf:
        raise ValueError(f"{name} must be finite and at least 0 seconds, not {delay}")
    return math.ceil(delay)


@dataclass(frozen=True, slots=True)
class Retries:
    """What happens to a job after a failed attempt. `Client.queue` describes the fields."""

    max_attempts: int | None
    backoff: float
    max_backoff: float

    def __post_init__(self) -> None:
        if self.max_attempts is not None and not (isinstance(self.max_attempts, int) and self.max_attempts > 0):
            raise ValueError(f"max_attempts must be None or a whole number above 0, not {self.max_attempts!r}")
        delay_seconds("backoff", self.backoff)
        delay_seconds("max_backoff", self.max_backoff)

    def delay(self, attempts: int) -> int:
        """Return the backoff in seconds after this many attempts."""
        return math.ceil(min(self.backoff * 2.0 ** min(attempts - 1, 64), self.max_backoff))


@dataclass(frozen=True)
class QueueSpec(Generic[V]):
    """Where a queue keeps its jobs, and how it records and logs their outcomes. A schedule has a subclass.

    Raises:
        ValueError: the name lies within the keys of another queue or schedule.
    """

    MARK: ClassVar[bytes] = QUEUE_MARK
    NOUN: ClassVar[str] = "queue"

    scope: Scope[V]
    """The namespace."""
    name: bytes
    retries: Retries

    def __post_init__(self) -> None:
        if other := queue_of(self.scope.key(self.name)):
            raise ValueError(f"the name of {self} contains {key_text(other[1])}, which is reserved: choose another")

    def __str__(self) -> str:
        return f"{self.NOUN} {key_text(self.name)!r}"

    @property
    def keys(self) -> Scope[bytes]:
        """The scope of the queue's own keys."""
        return Scope(self.scope.key(self.name + self.MARK), codecs.BYTES)

    def now(self) -> float:
        """Return the seconds since 1970."""
        return time.time()

    def describe(self, job: str) -> str:
        """Return how the log names a job."""
        return f"job {job} of {self}"

    def outcome(self, job: str, record: Record) -> list[Put[bytes]]:
        """Return further writes for the end of an attempt. The record of a completed job is still that of its claim."""
        return []

    def failed(self, attempts: int, error: str, delay: int | None = None, *, final: bool = False) -> tuple[Record, int]:
        """Return the record of a job whose attempt has failed, and its delay in seconds.

        Args:
            attempts: the number of that attempt.
            error: why it has failed.
            delay: the seconds until the next attempt; None: the backoff.
            final: whether the job is given up even if it has attempts left.
        """
        record = Record("dead", attempts, error[:MAX_ERROR_CHARACTERS], "", self.now())
        limit = self.retries.max_attempts
        if final or (limit is not None and attempts >= limit):
            return record, 0
        delay = self.retries.delay(attempts) if delay is None else delay
        return replace(record, state="delayed" if delay else "waiting"), delay

    def abandoned(self, running: Record) -> tuple[Record, int]:
        """Return the result of `failed` for a job whose worker has died."""
        elapsed, backoff = self.now() - running.time, self.retries.delay(running.attempts)
        # That may be long ago. A script that does not wait would only start the backoff, and run nothing.
        delay = 0 if elapsed >= backoff else backoff
        if 0 < running.limit <= elapsed:
            delay = max(delay, RECONNECT_SECONDS)
        return self.failed(running.attempts, running.abandoned, delay)

    def log_failure(self, job: str, attempt: int, error: str, cause: BaseException | None = None) -> None:
        """Log that an attempt has failed.

        Args:
            job: the ID of the job.
            attempt: the number of the attempt.
            error: why it has failed.
            cause: the exception whose traceback is logged, if there is one.
        """
        log.error("attempt %d of %s failed: %s", attempt, self.describe(job), error, exc_info=cause)

    def log_decision(self, job: str, record: Record, delay: int) -> None:
        """Log a result of `failed`, after it was stored."""
        if record.state == "dead":
            attempts = f"{record.attempts} attempt{'' if record.attempts == 1 else 's'}"
            log.error("gave up %s after %s: %s", self.describe(job), attempts, record.error)
        else:
            log.warning("%s is tried again in %d s: %s", self.describe(job), delay, record.error)


@dataclass(frozen=True)
class JobInfo(Generic[V]):
    """A job as `Queue.jobs` lists it."""

    id: str
    state: JobState
    attempts: int
    """Number of times that the job has been claimed."""
    error: str
    """Why the last attempt that has ended failed; empty if none has."""
    stored: bytes = field(repr=False)
    """The encoded value."""
    _scope: Scope[V] = field(repr=False)
    owner: str = ""
    """The worker of a running job, as HOST:PID; otherwise empty."""

    @property
    def value(self) -> V:
        """The value of the job. It is decoded here, so that a `DecodeError` does not end the listing."""
        return self._scope.decode(self.id, self.stored)
