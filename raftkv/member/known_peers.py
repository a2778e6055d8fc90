"""The members whose messages this one has ever accepted: recorded durably before the first message, and never removed.

This record distinguishes a member that starts for the first time from one that has lost its data
(`raftkv.member.rejoin_check`). It has a file of its own, written at most once for each other member: 16 hexadecimal
digits per line, then a line with their checksum. It is replaced as a whole.
"""

import asyncio
import os
from collections.abc import Iterable

import google_crc32c

from raftkv.config import StartError
from raftkv.disk import Disk
from raftkv.raft import NodeId

FILE = "heard"


def _encode(members: Iterable[NodeId]) -> bytes:
    lines = "".join(f"{member:016x}\n" for member in sorted(members)).encode()
    return lines + b"crc32c %08x\n" % google_crc32c.value(lines)


def _decode(data: bytes) -> frozenset[NodeId]:
    members = frozenset(int(line, 16) for line in data.splitlines()[:-1])
    if _encode(members) != data:
        raise ValueError("the checksum is wrong")
    return members


def note_heard(disk: Disk, directory: str, members: Iterable[NodeId]) -> None:
    """Replace the file in a data directory, durably. Blocks."""
    data = _encode(members)
    path = os.path.join(directory, FILE)
    file = disk.create(path + ".tmp", len(data))
    try:
        file.write(0, data)
        file.sync()
    finally:
        file.close()
    disk.rename(path + ".tmp", path)
    disk.sync_directory(directory)


class KnownPeers:
    """The members in the file `heard` of a data directory.

    Invariants:
    1. A member is in `_noted` before its first message is considered, and in `_durable` before Raft processes it.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        """Read the file; a missing one means no members.

        Raises:
            StartError: the file is damaged.
        """
        self._disk = disk
        self._directory = directory
        self._durable: frozenset[NodeId] = frozenset()
        path = os.path.join(directory, FILE)
        if FILE in disk.list(directory):
            try:
                self._durable = _decode(disk.read(path))
            except ValueError as error:
                raise StartError(f"{path} is damaged: restore it, or replace this member") from error
        self._noted = set(self._durable)
        self._writing = asyncio.Lock()

    def __contains__(self, member: NodeId) -> bool:
        return member in self._noted

    async def remember(self, member: NodeId) -> None:
        """Record a member, durably. After an OSError, the member must stop."""
        if member in self._durable:
            return
        self._noted.add(member)
        # This call is cancelled when its stream ends, but the write must complete before the next one starts.
        await asyncio.shield(asyncio.ensure_future(self._make_durable()))

    async def _make_durable(self) -> None:
        async with self._writing:
            members = frozenset(self._noted)
            if not members <= self._durable:
                await asyncio.to_thread(note_heard, self._disk, self._directory, members)
                self._durable = members
