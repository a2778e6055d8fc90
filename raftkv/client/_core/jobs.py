"""The states of a job, and the keys that record them. Without I/O.

The keys of a queue begin with its name and `/.raftkv/`:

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

A reservation ends with its lease, so only the cluster measures time, and the clocks of workers do not matter. If there
are fewer owners than reserved jobs, a delay is over or a worker has failed. The next worker to claim moves that job on.
"""

import json
import math
import secrets
from dataclasses import asdict, dataclass, field
from typing import Generic, Literal, TypeVar

from raftkv.client._core.operations import Put
from raftkv.client._core.scope import Scope

V = TypeVar("V")

JobState = Literal["waiting", "delayed", "running", "dead"]

FOLDERS: dict[JobState, str] = {"waiting": "waiting/", "delayed": "reserved/", "running": "reserved/", "dead": "dead/"}
"""The prefix of the records of each state."""
MAX_ERROR_CHARACTERS = 1000


@dataclass(frozen=True, slots=True)
class Record:
    """The state of a job, as it is stored."""

    state: JobState = "waiting"
    attempts: int = 0
    error: str = ""
    owner: str = ""

    def encode(self) -> bytes:
        """Return the record as JSON."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def decode(cls, stored: bytes) -> "Record":
        """Return a stored record. A damaged one counts as new, because an error would stop every worker."""
        try:
            fields = json.loads(stored)
            return cls(fields["state"], int(fields["attempts"]), str(fields["error"]), str(fields["owner"]))
        except (ValueError, TypeError, KeyError):
            return cls()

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

    def after(self, attempts: int, error: str, delay: int | None = None) -> tuple[Record, int]:
        """Return the record of a job whose attempt has failed, and its delay in seconds; by default, the backoff."""
        error = error[:MAX_ERROR_CHARACTERS]
        if self.max_attempts is not None and attempts >= self.max_attempts:
            return Record("dead", attempts, error), 0
        if delay is None:
            delay = math.ceil(min(self.backoff * 2.0 ** min(attempts - 1, 64), self.max_backoff))
        return Record("delayed" if delay else "waiting", attempts, error), delay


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
