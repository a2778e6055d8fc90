"""A follower whose leader, disk and threads are played by the test."""

import asyncio
import errno
import os
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from raftkv.load.allocations import ResponseAllocation
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import AppendEntries, Entry, EntryKind, HardState, Message, Propose, RaftConfig, RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.persistence.disk_space import RESERVE_BYTES
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import Components
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import File, OsDisk
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_account
from tests.support.builders.store_steps import open_backend
from tests.support.faults.disk import WrappedDisk
from tests.support.replica.environment import make_environment
from tests.support.replica.stores import receive
from tests.support.replica.threads import Thread

ALL: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


class ColdFile:
    """A file of which nothing is cached."""

    def __init__(self, file: File) -> None:
        self._file = file

    def read_cached(self, offset: int, length: int) -> None:
        return None

    def sync(self) -> None:
        """Skip the wait: no test that uses this file loses power."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


class ColdDisk(WrappedDisk):
    """A disk whose values can only be read by jobs. While it is `full`, creating a file fails with `error`."""

    full = False
    error = errno.ENOSPC

    def create(self, path: str, size: int) -> Any:
        if self.full:
            raise OSError(self.error, os.strerror(self.error))
        return ColdFile(super().create(path, size))

    def sync_directory(self, path: str) -> None:
        """Skip the wait, as `ColdFile.sync` does."""


def damage(directory: Path, value: bytes) -> Path:
    """Flip a bit of a flushed value, and return its file."""
    (path,) = [path for path in directory.glob("*.seg") if value in path.read_bytes()]
    with path.open("r+b") as file:
        file.seek(path.read_bytes().index(value))
        file.write(bytes([value[0] ^ 1]))
    return path


def put(key: bytes, value: bytes = b"", **fields: Any) -> log_pb2.Proposal:
    return log_pb2.Proposal(put=rpc_pb2.PutRequest(key=key, value=value, **fields))


async def iterations(count: int = 20) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def until(condition: Callable[[], object]) -> None:
    """Run event loop iterations until a condition holds. No time passes."""
    for _ in range(10_000):
        if condition():
            return
        await asyncio.sleep(0)
    raise AssertionError("the condition does not become true")


class FixedVolume:
    """A volume whose free space the test sets."""

    reserve_bytes = RESERVE_BYTES
    inodes = UNLIMITED

    def __init__(self, free_bytes: int) -> None:
        self.free = free_bytes

    def free_bytes(self) -> int:
        return self.free

    def free_inodes(self) -> int:
        return self.inodes

    def quarantined_bytes(self) -> int:
        return 0

    def delete_retired(self) -> None:
        pass

    def delete_quarantined(self, wanted_bytes: int) -> None:
        raise AssertionError("there are no quarantined files")


class Follower:
    """Member 2 of a cluster of two. It never ticks."""

    def __init__(self, directory: Path, free_bytes: int | None = None, **options: Any) -> None:
        self.directory = directory / "store"
        self.disk = ColdDisk()
        self.store = Store(open_backend(self.directory, self.disk))
        self.log, self.reads, self.flushes, self.rewrites = Thread(), Thread(), Thread(), Thread()
        self._sent: list[Message] = []
        self._index = 0
        membership, rng = Membership(self.store), random.Random(1)
        membership.bootstrap([rpc_pb2.Member(ID=1), rpc_pb2.Member(ID=2)])
        self.replica = Replica(
            Components(
                node=RaftNode(RaftConfig(id=2, random=rng), membership.conf_state, HardState(), []),
                wal=Wal.create(OsDisk(), str(directory / "wal"), b""),
                store=self.store,
                membership=membership,
                headers=HeaderEncoder(1, 2),
                environment=make_environment(
                    rng,
                    send=self._sent.extend,
                    wal_thread=self.log.run,
                    background_thread=Thread().run,
                    read_threads=self.reads.run,
                    flush_thread=self.flushes.run,
                    reclaim_thread=self.rewrites.run,
                    volume=None if free_bytes is None else FixedVolume(free_bytes),
                ),
                options=ReplicaOptions(tick_seconds=1.0, election_ticks=10, **options),
            )
        )
        self.components, self.api, self.state = self.replica.components, self.replica.api, self.replica.state

    def commit(self, *batches: list[log_pb2.Proposal]) -> None:
        """Receive one committed entry for each batch."""
        self._append([log_pb2.Batch(proposals=batch).SerializeToString() for batch in batches])

    def _append(self, batches: list[bytes]) -> None:
        before, self._index = self._index, self._index + len(batches)
        entries = [Entry(1, index, EntryKind.NORMAL, data) for index, data in enumerate(batches, before + 1)]
        self.replica.inbox.receive(
            AppendEntries(
                sender=1,
                to=2,
                term=1,
                prev_log_index=before,
                prev_log_term=min(before, 1),
                entries=entries,
                commit=self._index,
            )
        )

    @property
    def caught_up(self) -> bool:
        return self.state.index >= self._index

    async def apply(self, *proposals: log_pb2.Proposal) -> None:
        """Commit an entry, and wait until it is applied."""
        self.commit(list(proposals))
        await until(lambda: self.caught_up)

    async def propose(self, proposal: log_pb2.Proposal) -> asyncio.Future[list[bytes]]:
        """Commit a proposal of this member, and return the future of its call."""
        operation = proposal.WhichOneof("operation") or ""
        call = self.api.consensus.propose(operation, getattr(proposal, operation).SerializeToString())
        await iterations()
        self._append([data for message in self._sent if isinstance(message, Propose) for data in message.data])
        self._sent.clear()
        return call

    async def flush(self) -> None:
        await self.components.flusher.flushed()

    async def compact(self) -> None:
        """Compact at the current revision, and wait for the end."""
        await self.apply(log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=self.store.revision)))
        await self.components.compaction.wait()

    async def range(self, **fields: Any) -> rpc_pb2.RangeResponse:
        """Read serializably."""
        allocation = ResponseAllocation(unlimited_account())
        response = await self.api.reader.read(rpc_pb2.RangeRequest(**fields), None, True, allocation)
        return rpc_pb2.RangeResponse.FromString(response if isinstance(response, bytes) else b"".join(response))

    async def install(self, leader: Path) -> None:
        """Install the store in a leader's directory."""
        receiver = receive(self.store.backend, leader)
        assert await self.components.installer.install(receiver.message, receiver.keep())


@asynccontextmanager
async def follower(directory: Path, *, fails: bool = False, **options: Any) -> AsyncIterator[Follower]:
    """Yield a follower. At the end, check whether it has failed, and close it."""
    member = Follower(directory, **options)
    with closing(member.store.backend):
        yield member
        for thread in (member.log, member.reads, member.flushes, member.rewrites):
            thread.resume()
        await member.replica.close()
        member.store.backend.close()
    failed = member.replica.fail_stop.failed
    assert failed.done() == fails, failed
