"""A sole member with an archiver under virtual time, and a bucket in memory that fails on request."""

import asyncio
import contextlib
import random
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, cast

from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, Catalog, Target
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.errors import ObjectMissing
from raftkv.backup.archive.replay import Replay, restore
from raftkv.backup.archive.verifying import Verification
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver, ArchiveStatus, Problem
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.pb.peer_pb2 import ArchiverDescription
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.state.membership import Membership
from raftkv.server.assembly import assemble
from raftkv.server.datadir.identity import Identity
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.budgets import unlimited_budget
from tests.support.builders.store_steps import open_backend
from tests.support.replica.environment import THREADS, make_environment
from tests.support.replica.threads import Thread

EPOCH_US = 1_800_000_000_000_000
DAY_US = 86_400_000_000


class MemoryBucket:
    """A `Bucket`. `fault` is called with the operation and the name, before and after each operation."""

    url = "memory:"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.fault: Callable[[str, str], None] = lambda operation, name: None

    def put(self, name: str, data: bytes) -> None:
        self.fault("put", name)
        self.objects[name] = data
        self.fault("after put", name)

    def get(self, name: str) -> bytes:
        self.fault("get", name)
        if name not in self.objects:
            raise ObjectMissing(f"{name} is missing")
        return self.objects[name]

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            self.fault("delete", name)
            self.objects.pop(name, None)

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        self.fault("list", prefix)
        names = sorted(name for name in self.objects if name.startswith(prefix) and name > after)
        return {name: len(self.objects[name]) for name in names}

    def fail(self, *operations: str, on: str = "") -> None:
        """Let these operations fail from now on for names that contain `on`, and no others."""

        def fault(operation: str, name: str) -> None:
            if operation in operations and on in name:
                raise ArchiveError(f"cannot {operation}")

        self.fault = fault

    def record(self, wanted: str, on: str = "") -> Sequence[float]:
        """Return a growing list with the loop time of each such operation on a name that contains `on`."""
        times = []

        def fault(operation: str, name: str) -> None:
            if operation == wanted and on in name:
                times.append(asyncio.get_running_loop().time())

        self.fault = fault
        return times

    def flip(self, name: str) -> None:
        """Flip a bit in the first block of an object."""
        data = self.objects[name]
        self.objects[name] = data[:20] + bytes([data[20] ^ 1]) + data[21:]


def true_time_us() -> int:
    return EPOCH_US + round(asyncio.get_running_loop().time() * 1e6)


class _WithPeers:
    """An `ArchiveSource` with imaginary voters, whose clocks are right."""

    def __init__(self, source: ArchiveSource, peers: dict[int, list[str] | None]) -> None:
        self._source = source
        self.other_voters = peers

    def __getattr__(self, name: str) -> Any:
        return getattr(self._source, name)

    async def ask(self, member: int, seconds: float) -> ArchiverDescription | None:
        recipients = self.other_voters[member]
        return None if recipients is None else ArchiverDescription(time_us=true_time_us(), recipients=recipients)


class ArchivedMember:
    """The member, once started, and its archive."""

    def __init__(self, directory: Path, **options: Any) -> None:
        self.data = directory / "data"
        self.bucket = MemoryBucket()
        self.options = ArchiveOptions(**{"retention_seconds": 1e6, **options})
        self.peers: dict[int, list[str] | None] = {}
        """The recipients of the other voters that the archiver sees; None: that one does not respond."""
        self.encoder = BlockEncoder()
        self.verify: Callable[[str, int], Awaitable[None]] | None = None
        """The member's means to verify its archive, such as `replay`."""
        self.upload_thread, self.maintenance_thread, self.proof_thread = Thread(), Thread(), Thread()
        self.offset_us = 0
        """Added to the member's clock."""
        self._directory = directory
        self._rng = random.Random(1)

    def now_us(self) -> int:
        return true_time_us() + self.offset_us

    async def start(self, seconds: float = 5.1) -> None:
        """Start the member, and wait. The default suffices for a base backup, and ends between two uploads."""
        self.data.mkdir(parents=True, exist_ok=True)
        store, log = Store(open_backend(self.data / "store")), str(self.data / "wal")
        membership, contents = Membership(store), None
        if membership.members:
            self._wal, contents = Wal.open(OsDisk(), log)
            self._wal.repair()
        else:
            membership.bootstrap([rpc_pb2.Member(ID=1)])
            store.flush()
            self._wal = Wal.create(OsDisk(), log, b"")
        environment = make_environment(self._rng, **{name: Thread().run for name in THREADS})
        options = ReplicaOptions(tick_seconds=0.5, election_ticks=10)
        identity = Identity(cluster_id=1, member_id=1, cluster_token="")
        self.replica = assemble(identity, self._wal, contents, store, membership, environment, options)
        own = ArchiveEnvironment(
            upload_thread=self.upload_thread.run,
            maintenance_thread=self.maintenance_thread.run,
            proof_thread=self.proof_thread.run,
            store_thread=Thread().run,
            now_us=self.now_us,
            monotonic=asyncio.get_running_loop().time,
            rng=self._rng,
            verify=self.verify,
            memory=unlimited_budget(),
        )
        self.source = cast(ArchiveSource, _WithPeers(self.replica.components.archive_source, self.peers))
        self.context = ArchiveContext(self.source, self.bucket, self.encoder, self.options, own)
        self.archiver = Archiver(self.context)
        self.archiver.start()
        self.replica.start()
        await asyncio.sleep(seconds)

    async def stop(self, *, upload: bool = True) -> None:
        await self.replica.close()
        await self.archiver.close(upload=upload)
        self._wal.close()
        self.store.backend.close()

    async def restart(self, seconds: float = 5.1) -> None:
        await self.stop()
        await self.start(seconds)

    async def __aenter__(self) -> ArchivedMember:
        await self.start()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stop()

    @property
    def store(self) -> Store:
        return self.replica.state.store

    @property
    def timeline(self) -> Timeline:
        """The objects of the member's timeline."""
        return Catalog(self.listing()).timeline(self.source.marker.timeline)

    @property
    def status(self) -> ArchiveStatus:
        return self.archiver.status

    @property
    def problems(self) -> set[Problem]:
        return {*self.status.problems}

    async def replay(self, timeline: str, since: int) -> None:
        """Verify a timeline, as the member's child process would."""
        with tempfile.TemporaryDirectory(dir=self._directory) as directory:
            found = Catalog.read(self.bucket).timeline(timeline)
            Verification(self.bucket, BlockDecoder(), found, OsDisk(), directory).run(since, self.now_us())

    def listing(self) -> dict[str, int]:
        return {name: len(data) for name, data in self.bucket.objects.items()}

    async def entry(self, *operations: dict[str, Any]) -> None:
        """Apply operations, each a field of a proposal with its request, as one entry."""
        calls = []
        for operation in operations:
            (name,) = operation
            request = getattr(log_pb2.Proposal(**operation), name).SerializeToString()
            calls.append(self.replica.api.consensus.propose(name, request))
        index = self.replica.state.index
        await asyncio.gather(*calls)
        assert self.replica.state.index <= index + 2

    async def write(self, count: int, *, pause: float = 0.5, value_bytes: int = 20) -> None:
        """Put values that cannot be compressed, one per entry."""
        for _ in range(count):
            key = b"k%d" % self._rng.randrange(5)
            await self.entry({"put": {"key": key, "value": self._rng.randbytes(value_bytes)}})
            await asyncio.sleep(pause)

    @contextlib.contextmanager
    def restored(self, **target: Any) -> Iterator[Replay]:
        directory = tempfile.mkdtemp(dir=self._directory)
        replay = restore(self.bucket, BlockDecoder(), Target(**target), OsDisk(), directory, now_us=self.now_us())
        with contextlib.closing(replay):
            yield replay
        shutil.rmtree(directory)

    def check_restores(self, revision: int | None = None) -> None:
        """Check that a revision, by default the newest restore point, is restored as the member has it."""
        with self.restored(revision=revision) as replay:
            assert replay.store.revision == (revision or self.store.revision)
            assert keys_of(replay.store) == keys_of(self.store, revision or 0)


def keys_of(store: Store, revision: int = 0) -> bytes:
    """Return all keys with their values and revisions, encoded."""
    return b"".join(store.range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)))
