"""The states of a job, and the keys that record them. Without I/O.

The keys of a queue begin with its name and `.raftkv-queue/`:

    jobs/ID              the value, from the put until the completion
    waiting/PLACE/ID     the `Record` of a job that can be claimed
    postponed/DUE/ID     the record of a delayed job; DUE is in milliseconds since 1970
    reserved/ID          the record of a running job
    owners/ID/LEASE      attached to the lease of its worker
    dead/ID              the record of a job that is not tried again
    claims/ID            the ID of the job's latest claim, and the key of the job's record
    done/ID/LEASE        the receipt of a completion with further operations, attached to the worker's lease
    idle/RANDOM          an idle worker, attached to its lease; the revisions of these keys give the order of the line
    barrier              written to stop a put that got no response from taking effect later

PLACE is a revision just before the job was added, or that of its last claim. So the order of the keys is the order of
the jobs. An ID begins with such a revision as well.

A worker takes a delayed job directly, when it is due by that worker's clock. The records that can be claimed sort after
`jobs/`, so that an import in several transactions never shows one before its value.

If there are fewer owners than reserved jobs, a worker has lost its lease. The next worker to claim moves that job on,
but only a new claim replaces the old one. Until then, the result of the old claim counts.
"""

import json
import logging
import math
import time
from dataclasses import asdict, dataclass, field, replace
from typing import ClassVar, Generic, Literal, TypeVar

from raftkv.client import codecs
from raftkv.client._core.operations import Delete, Operation, Put
from raftkv.client._core.scope import QUEUE_MARK, Scope, key_text, queue_of

V = TypeVar("V")

JobState = Literal["waiting", "delayed", "running", "dead"]

FOLDERS: dict[JobState, str] = {"waiting": "waiting/", "delayed": "postponed/", "running": "reserved/", "dead": "dead/"}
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
    """When the job was added, or its last attempt began or ended: seconds since 1970 on the clock of the writer."""
    limit: float = 0
    """Seconds after which a running job is given up; 0: it has no time limit."""
    delay: float = 0
    """Seconds after `time` at which a delayed job is due."""
    claim: str = ""
    """The random ID of the job's latest claim, if any. A revert would change a revision, but not this."""

    def encode(self, **more: str) -> bytes:
        """Return the record as JSON, with any further fields."""
        return json.dumps(asdict(self) | more, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, stored: bytes) -> "Record":
        """Return a stored record. A damaged one counts as new, because an error would stop every worker."""
        try:
            fields = json.loads(stored)
            error, owner, claim = (str(fields[name]) for name in ("error", "owner", "claim"))
            since, limit, delay = (float(fields[name]) for name in ("time", "limit", "delay"))
            return cls(fields["state"], int(fields["attempts"]), error, owner, since, limit, delay, claim)
        except (ValueError, TypeError, KeyError):
            return cls()

    @property
    def abandoned(self) -> str:
        """The error of a running job whose claim has ended without a result."""
        return f"its worker {self.owner} has died, or lost its lease"

    def key(self, job: str, revision: int = 0) -> str:
        """Return the key for this record. A waiting job needs a recent `revision`."""
        if self.state == "delayed":
            return f"postponed/{math.ceil((self.time + self.delay) * 1000):016d}/{job}"
        return f"waiting/{revision:016x}/{job}" if self.state == "waiting" else FOLDERS[self.state] + job

    def writes(self, key: str) -> list[Operation[bytes]]:
        """Return the writes that store this record under a key, where a late result of its claim will find it."""
        claim = f"claims/{job_id(key)}"
        return [Put(key, self.encode()), Put(claim, f"{self.claim} {key}".encode()) if self.claim else Delete(claim)]

    def replaces(self, key: str, revision: int = 0) -> list[Operation[bytes]]:
        """Return the writes that replace the record under a key, which is that of another state."""
        return [Delete(key), *self.writes(self.key(job_id(key), revision))]


def removal(key: str) -> list[Operation[bytes]]:
    """Return the writes that delete the job whose record has this key."""
    return [Delete(key), Delete(f"jobs/{job_id(key)}"), Delete(f"claims/{job_id(key)}")]


def due_time(key: str) -> float:
    """Return when the job with this record's key may run, in seconds since 1970; 0 unless it is delayed."""
    folder, milliseconds, *_ = key.split("/")
    return int(milliseconds) / 1000 if folder == "postponed" and milliseconds.isdecimal() else 0


def job_id(key: str) -> str:
    """Return the ID of the job in the key of its record."""
    return key.rpartition("/")[2]


def valid_delay(name: str, delay: float) -> float:
    """Return a delay in seconds.

    Raises:
        TypeError: it is not a number.
        ValueError: it is negative or infinite.
    """
    if not isinstance(delay, int | float):
        raise TypeError(f"{name} must be a number of seconds, not {delay!r}")
    if not 0 <= delay < math.inf:
        raise ValueError(f"{name} must be finite and at least 0 seconds, not {delay}")
    return delay


@dataclass(frozen=True, slots=True)
class Retries:
    """What happens to a job after a failed attempt. `Client.queue` describes the fields."""

    max_attempts: int | None
    backoff: float
    max_backoff: float

    def __post_init__(self) -> None:
        if self.max_attempts is not None and not (isinstance(self.max_attempts, int) and self.max_attempts > 0):
            raise ValueError(f"max_attempts must be None or a whole number above 0, not {self.max_attempts!r}")
        valid_delay("backoff", self.backoff)
        valid_delay("max_backoff", self.max_backoff)

    def delay(self, attempts: int) -> float:
        """Return the backoff in seconds after this many attempts."""
        return min(self.backoff * 2.0 ** min(attempts - 1, 64), self.max_backoff)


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
            _, mark = other
            raise ValueError(f"the name of {self} contains {key_text(mark)}, which is reserved: choose another")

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

    def outcome(self, job: str, record: Record) -> list[Operation[bytes]]:
        """Return further writes for the end of an attempt. The record of a completed job is still that of its claim."""
        return []

    def failed(self, attempt: Record, error: str, delay: float | None = None, *, final: bool = False) -> Record:
        """Return the record of a job whose attempt has failed.

        Args:
            attempt: the record of that attempt.
            error: why it has failed.
            delay: the seconds until the next attempt; None: the backoff.
            final: whether the job is given up even if it has attempts left.
        """
        record = Record("dead", attempt.attempts, error[:MAX_ERROR_CHARACTERS], time=self.now(), claim=attempt.claim)
        limit = self.retries.max_attempts
        if final or (limit is not None and record.attempts >= limit):
            return record
        delay = self.retries.delay(record.attempts) if delay is None else delay
        return replace(record, state="delayed" if delay else "waiting", delay=delay)

    def abandoned(self, running: Record) -> Record:
        """Return the result of `failed` for a job whose worker has died."""
        elapsed, backoff = self.now() - running.time, self.retries.delay(running.attempts)
        # That may be long ago. A script that does not wait would only start the backoff, and run nothing.
        delay = 0 if elapsed >= backoff else backoff
        if 0 < running.limit <= elapsed:
            delay = max(delay, RECONNECT_SECONDS)
        return self.failed(running, running.abandoned, delay)

    def log_failure(self, job: str, record: Record, cause: BaseException | None = None) -> None:
        """Log the error in a result of `failed`, with the traceback of its `cause`."""
        log.error("attempt %d of %s failed: %s", record.attempts, self.describe(job), record.error, exc_info=cause)

    def log_decision(self, job: str, record: Record) -> None:
        """Log a result of `failed`, after it was stored."""
        if record.state == "dead":
            attempts = f"{record.attempts} attempt{'' if record.attempts == 1 else 's'}"
            log.error("gave up %s after %s: %s", self.describe(job), attempts, record.error)
        else:
            log.warning("%s is tried again in %g s: %s", self.describe(job), record.delay, record.error)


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
