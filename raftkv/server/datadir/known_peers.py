"""Known peers: the members whose messages this one has ever accepted.

Each is recorded durably before its first message is processed, and is never removed.
The record also lists the members that have registered with this one (`raftkv.server.start.registration`).

This record distinguishes a member that starts for the first time from one that has lost its data
(`raftkv.server.start.decision`). It has a file of its own, written at most once for each other member: 16
hexadecimal digits per line, then a line with their checksum. It is replaced as a whole. The first start creates it, so
that its loss is noticed.
"""

import asyncio
import errno
import logging
import os
from collections.abc import Iterable

from raftkv.pb import log_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.raft import EntryKind, NodeId
from raftkv.replica.state.membership import Membership
from raftkv.store.wal import WalContents
from raftkv.system.disk import Disk, replace_file, with_retries

logger = logging.getLogger(__name__)

FILE = "known-peers"


def _encode(members: Iterable[NodeId]) -> bytes:
    lines = "".join(f"{member:016x}\n" for member in sorted(members)).encode()
    return lines + b"crc32c %08x\n" % crc32c(lines)


def _decode(data: bytes) -> frozenset[NodeId]:
    members = frozenset(int(line, 16) for line in data.splitlines()[:-1])
    if _encode(members) != data:
        raise ValueError("the checksum is wrong")
    return members


def write_known_peers(disk: Disk, directory: str, members: Iterable[NodeId]) -> None:
    """Replace the file in a data directory, durably. Blocks."""
    replace_file(disk, os.path.join(directory, FILE), _encode(members))


def _added(contents: WalContents) -> set[NodeId]:
    """Return the members that are added by the entries of a log."""
    changes = [
        log_pb2.ConfChange.FromString(entry.data) for entry in contents.entries if entry.kind == EntryKind.CONF_CHANGE
    ]
    return {change.add.ID or change.replace.new for change in changes} - {0}


class KnownPeers:
    """The members in the file `known-peers` of a data directory.

    Invariants:
    1. A member is in `_noted` before its first message is considered, and in `_durable` before Raft processes it.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        """Read the file. Unless it is `complete`, `repair` must be called before `remember`.

        Raises:
            OSError: it cannot be synced, or cannot be read for a reason other than its absence or an I/O error.
        """
        self._disk = disk
        self._directory = directory
        self._durable: frozenset[NodeId] = frozenset()
        self._path = os.path.join(directory, FILE)
        self._noted: set[NodeId] = set()
        self._problem = self._read()
        self._reported = False
        self._writing = asyncio.Lock()

    def _read(self) -> str:
        """Load the members. Return what is wrong with the file, or an empty string."""
        try:
            members = _decode(with_retries(self._disk, lambda: self._disk.read(self._path)))
        except FileNotFoundError:
            return "missing"
        except ValueError:
            return "damaged"
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return "unreadable"
        # A process that was killed may have replaced the file, but not synced the directory.
        self._disk.sync_directory(self._directory)
        self._durable, self._noted = members, set(members)
        return ""

    def repair(self, membership: Membership, contents: WalContents) -> None:
        """Write the file if it is missing or damaged. `contents` are those of the log. Blocks.

        Every member that the store or the log names then counts as a known peer. At worst, one that has never started
        is refused, and must be added again. If a member without a term has no file, its first start was interrupted
        before it could accept any message.
        """
        if not self._problem:
            return
        if contents.hard_state.term or self._problem != "missing":
            logger.warning("%s is %s: rewriting it with all known members", self._path, self._problem)
            # Use `peers`: unlike `members`, it includes the member list that this member received when it joined.
            self._noted.update(membership.peers)
            self._noted.update(_added(contents))
        write_known_peers(self._disk, self._directory, self._noted)
        self._durable, self._problem = frozenset(self._noted), ""

    def __contains__(self, member: NodeId) -> bool:
        return member in self._noted

    @property
    def members(self) -> list[NodeId]:
        """The known peers in order, including those that are still being written."""
        return sorted(self._noted)

    @property
    def complete(self) -> bool:
        """Whether the file was intact, or has been repaired. Otherwise any member may have been in it."""
        return not self._problem

    def remember_now(self, member: NodeId) -> bool:
        """Record a member durably in the calling thread, for use while there is no store to `repair` from. Blocks.

        A damaged file stays as it is, because the next `repair` then records all members. Return False if the file
        cannot be read. The caller must then ignore the member, because the file would look complete without it once the
        error has passed.
        """
        if self._problem == "unreadable":
            self._problem = self._read()
        if self._problem == "unreadable":
            if not self._reported:
                logger.error(
                    "cannot vote, because %s cannot be read. If the error persists, delete the file", self._path
                )
            self._reported = True
            return False
        if not self._problem and member not in self._durable:
            self._noted.add(member)
            write_known_peers(self._disk, self._directory, self._noted)
            self._durable = frozenset(self._noted)
        return True

    async def remember(self, member: NodeId) -> None:
        """Record a peer, durably.

        Raises:
            OSError: the file cannot be written. This member must then stop.
        """
        if member in self._durable:
            return
        self._noted.add(member)
        # This call is cancelled when its stream ends, but the write must complete before the next one starts.
        write = asyncio.ensure_future(self._make_durable())
        # An error without a caller is harmless: the peer was not accepted, and its next stream repeats the write.
        write.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([write])
        write.result()

    async def _make_durable(self) -> None:
        async with self._writing:
            members = frozenset(self._noted)
            if not members <= self._durable:
                await asyncio.to_thread(write_known_peers, self._disk, self._directory, members)
                self._durable = members
