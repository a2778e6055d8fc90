"""A simulated archive: the `Bucket` port in memory, with seeded faults, and the threads that call it."""

import contextlib
import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from raftkv.backup.archive.errors import ArchiveError, ObjectMissing
from raftkv.backup.archive.names import DAMAGED, PROBE
from raftkv.replica.runtime.background import Done, Work
from raftkv.simulation.world.scheduler import ProcessLoop, Scheduler

CALL_SECONDS = 0.02
"""Mean duration of a job that calls a healthy archive."""
FAST_CALL_SECONDS = 0.004
"""That duration after the faults. A run has tiny objects and short intervals, and its checks must get through them."""
OPERATIONS = ("put", "get", "list", "delete")


class MemoryBucket:
    """Objects in memory, without faults."""

    def __init__(self, objects: dict[str, bytes]) -> None:
        self.url = "memory://simulation"
        self.objects = objects

    def put(self, name: str, data: bytes) -> None:
        self.objects[name] = data

    def get(self, name: str) -> bytes:
        if name not in self.objects:
            raise ObjectMissing(f"{name} is missing")
        return self.objects[name]

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        return {
            name: len(data) for name, data in sorted(self.objects.items()) if name > after and name.startswith(prefix)
        }

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            self.objects.pop(name, None)


class FaultyBucket:
    """The archive as the members see it. A call that fails may take effect in part, or later."""

    def __init__(self, scheduler: Scheduler, rng: random.Random, on_delete: Callable[[list[str]], None]) -> None:
        """`on_delete` is called before each deletion by a member, with the names."""
        self.contents = MemoryBucket({})
        self.url = self.contents.url
        self.stored: set[str] = set()
        """Names of all objects that members have ever stored."""
        self.unacknowledged: set[str] = set()
        """Names of the objects whose last upload has failed, although it may have taken effect."""
        self.checked: set[str] = set()
        """Names of the objects that a member has read undamaged, and that no member has deleted."""
        self.foreign: set[str] = set()
        """Names of the objects of an unrelated cluster."""
        self.forged: set[int] = set()
        """Indexes of the entries of which a fault has stored a wrong version, with valid checksums."""
        self.damaged_at = -1
        """Time (ns) at which a fault last changed an object; -1: never."""
        self._sound: dict[str, bytes] = {}
        """The contents with valid checksums that each object was given last."""
        self.has_failed = False
        self._scheduler = scheduler
        self._rng = rng
        self._on_delete = on_delete
        self._failing: dict[str, float] = {}
        """Probability that a call fails, by operation."""
        self._call_seconds = CALL_SECONDS
        self._stale: dict[str, int] | None = None
        self._stale_at = 0

    def disturb(self, rng: random.Random) -> None:
        """Begin a random fault, in addition to the current ones."""
        kind = rng.randrange(5)
        if kind == 0:
            self._failing = dict.fromkeys(OPERATIONS, 1.0)
        elif kind == 1:
            self._failing = dict.fromkeys(OPERATIONS, 0.3)
        elif kind == 2:
            self._failing[rng.choice(OPERATIONS)] = 1.0
        elif kind == 3:
            self._call_seconds = rng.choice((0.5, 3.0))
        else:
            self._stale, self._stale_at = self.contents.list(), self._scheduler.now

    def calm(self, call_seconds: float = CALL_SECONDS) -> None:
        """End all faults, and set the mean duration of a job."""
        self._failing, self._call_seconds, self._stale = {}, call_seconds, None

    def damage(self, name: str, data: bytes | None) -> None:
        """Replace the contents of an object, or delete it if `data` is None."""
        self.damaged_at = self._scheduler.now
        if data is None:
            self.contents.delete([name])
        else:
            self.contents.put(name, data)

    def forge(self, name: str, data: bytes, indexes: Iterable[int]) -> None:
        """Store wrong contents with valid checksums. `indexes` are those of the wrong entries."""
        self.damage(name, data)
        self._sound[name] = data
        self.forged.update(indexes)

    @property
    def is_damaged(self) -> bool:
        """Whether a fault has ever changed an object."""
        return self.damaged_at >= 0

    @property
    def listed_at(self) -> int:
        """The time (ns) whose objects a listing shows now."""
        return self._scheduler.now if self._stale is None else self._stale_at

    def is_sound(self, name: str) -> bool:
        """Return whether an object of the simulated cluster exists, and has valid checksums."""
        return name in self._sound and self._sound[name] == self.contents.objects.get(name)

    def sound(self) -> set[str]:
        """Return the names of all objects for which `is_sound` holds."""
        return {*filter(self.is_sound, self.contents.objects)}

    def copy(self) -> MemoryBucket:
        """Return the current objects. They are what would remain if all members were lost now."""
        return MemoryBucket(dict(self.contents.objects))

    def job_seconds(self) -> float:
        """Draw the duration of a thread's next job."""
        return self._call_seconds * (0.5 + self._rng.random())

    def _fails(self, operation: str) -> bool:
        fails = self._rng.random() < self._failing.get(operation, 0.0)
        self.has_failed |= fails
        return fails

    def _store(self, name: str, data: bytes) -> None:
        self._scheduler.note(len(name), len(data))
        self.stored.add(name)
        self._sound[name] = data
        self.contents.put(name, data)

    # The Bucket port

    def put(self, name: str, data: bytes) -> None:
        if self._fails("put"):
            self.unacknowledged.add(name)
            if self._rng.random() < 0.4:
                self._scheduler.after(self._rng.choice((0.0, 0.3, 3.0)), self._store, name, data)
            raise ArchiveError(f"upload of {name} timed out")
        self.unacknowledged.discard(name)
        self._store(name, data)

    def get(self, name: str) -> bytes:
        if self._fails("get"):
            raise ArchiveError(f"download of {name} timed out")
        return self.contents.get(name)

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        if self._fails("list"):
            raise ArchiveError("listing timed out")
        listing = self.contents.list() if self._stale is None else self._stale
        return {name: size for name, size in listing.items() if name > after and name.startswith(prefix)}

    def delete(self, names: Sequence[str]) -> None:
        fails = self._fails("delete")
        if deleted := [name for name in names if not fails or self._rng.random() < 0.5]:
            self._on_delete(deleted)
            self.contents.delete(deleted)
            self.checked.difference_update(deleted)
        if fails:
            raise ArchiveError("deletion timed out")


class MemberBucket:
    """One member's access to the archive. It records what the member reads, and protects foreign objects (I48)."""

    def __init__(self, bucket: FaultyBucket, scheduler: Scheduler, fail: Callable[[str], None]) -> None:
        self.url = bucket.url
        self.read_at: dict[str, int] = {}
        """Time (ns) at which the member last read each object while that was undamaged."""
        self._seen_damaged: set[str] = set()
        self._bucket = bucket
        self._scheduler = scheduler
        self._fail = fail

    def _check_own(self, name: str) -> None:
        if name.removesuffix(DAMAGED) in self._bucket.foreign:
            self._fail(f"I48: a member writes or deletes {name}, which belongs to another cluster")

    def put(self, name: str, data: bytes) -> None:
        self._check_own(name)
        self._bucket.put(name, data)

    def get(self, name: str) -> bytes:
        data = self._bucket.get(name)
        if self._bucket.is_sound(name):
            self.read_at[name] = self._scheduler.now
            self._bucket.checked.add(name)
            self._seen_damaged.discard(name)
        else:
            self._seen_damaged.add(name)
        return data

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        return self._bucket.list(prefix, after)

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            self._check_own(name)
        if names != [PROBE]:
            # This member can no longer rely on the earlier checks of these objects.
            self._bucket.checked -= self._seen_damaged
        self._bucket.delete(names)


class BucketThread:
    """A simulated thread that runs jobs that call the archive, one after another.

    The job in progress may take effect after its process has died, like a request that was already sent.
    """

    def __init__(self, bucket: FaultyBucket, loop: ProcessLoop, rng: random.Random) -> None:
        self._bucket = bucket
        self._loop = loop
        self._rng = rng
        self._jobs: deque[tuple[Work, Done]] = deque()

    def run(self, work: Work, done: Done) -> None:
        """Run `work` after earlier jobs, and then call `done` in the event loop."""
        self._jobs.append((work, done))
        if len(self._jobs) == 1:
            self._begin()

    def _begin(self) -> None:
        self._loop.scheduler.after(self._bucket.job_seconds(), self._take_effect)

    def _take_effect(self) -> None:
        work, done = self._jobs[0]
        if self._loop.dead:
            if self._rng.random() < 0.5:
                with contextlib.suppress(ArchiveError):
                    work()
            return
        error: Exception | None = None
        try:
            work()
        except Exception as raised:
            error = raised
        # The response takes time too, so a listing is out of date when it arrives.
        self._loop.call_later(self._bucket.job_seconds() / 2, self._finish, done, error)

    def _finish(self, done: Done, error: Exception | None) -> None:
        self._jobs.popleft()
        if self._jobs:
            self._begin()
        done(error)
