"""--auto-rejoin: a member whose data is lost asks the leader for a new ID (docs/design.md#rejoining).

1. `ask_leader` asks until the leader has committed the replacement. It does not touch the disk.
2. `quarantine_old_files` makes way for the data of the new member.

After a crash before the new log exists, the data is still lost, and both steps begin again.

A script that removes, adds and promotes in three calls would lose track of the member if it crashed in between. Keeping
the old ID without voting until the log has caught up is unsafe: the member may have voted in a term that it cannot
know. Only a learner that has replaced a voter is promoted; one that an operator added stays a learner.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Iterable

from raftkv import errors
from raftkv.pb.peer_pb2 import KnownMembers, RejoinRequest, RejoinResponse
from raftkv.server.assembly import replica_options
from raftkv.server.config.settings import Config, StartError
from raftkv.server.datadir import known_peers, markers
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import DataLost
from raftkv.server.datadir.quarantine import DIFFERED, LOST, Quarantine
from raftkv.server.repair.store_repair import quarantine_differing_store
from raftkv.store.wal.retired import delete_retired
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)

NO_MAJORITY = (
    "Nothing has been deleted. Start the other members. If this member's data was only moved or not mounted, stop the "
    "member, put the data back in place of its --data-dir (never an older copy), and start it again. If a majority is "
    "lost for good, stop all members, move `member` out of each data directory, and restore a backup (--restore-from; "
    "in the Helm chart, restore.from). If members have separate flags, unlike in the chart, you can instead restart "
    "one that has its data with --force-new-cluster"
)


class RejoinRefused(StartError):
    """The member cannot rejoin, because another process runs in its place."""


async def ask_leader(
    config: Config, peers: PeerClient, url: str, wanted: RejoinRequest, waiting: Callable[[str], None]
) -> RejoinResponse:
    """Ask one leader for as long as it may still replace this member. Without a new ID, the caller decides again.

    Args:
        config: provides the timeouts.
        url: the leader's peer URL.
        wanted: names the member and its cluster.
        waiting: called with each reason for a delay.

    Raises:
        RejoinRefused: the member that is to be replaced keeps responding to the leader.
    """
    failpoint("rejoin-asking")
    clock, options = asyncio.get_running_loop().time, replica_options(config)
    began = silent_at = clock()
    while True:
        try:
            response = await peers.call_at(url, rpcs.REJOIN, wanted, timeout=options.request_seconds)
        except (NoAnswer, errors.NotLeader) as error:
            waiting(f"the leader at {url}: {error}")
            return RejoinResponse()
        if response.outcome == RejoinResponse.REPLACED:
            return response
        # The leader briefly reports a dead process as alive, so give up only if it keeps doing so.
        if response.outcome != RejoinResponse.ALIVE:
            silent_at = clock()
        elif clock() - silent_at > options.request_seconds:
            raise RejoinRefused(
                f"member {config.name} has no usable data in {config.data_dir}. It cannot rejoin, and has deleted "
                f"nothing: {response.reason}: another process has its --name and URLs; stop one of them"
            )
        if response.outcome == RejoinResponse.NOT_A_MEMBER:
            waiting(f"{response.reason}: correct the flags, or add a member with an empty --data-dir")
            return response
        stuck = response.outcome == RejoinResponse.NO_MAJORITY and clock() - began > 4 * options.election_seconds
        waiting(f"{response.reason}. {NO_MAJORITY}" if stuck else response.reason)
        await asyncio.sleep(options.election_seconds / 2)


def check_not_interrupted(disk: Disk, data_dir: DataDir) -> None:
    """Raise DataLost if a crash has interrupted a rejoin. The remaining old files must not be used."""
    quarantine = Quarantine(disk, data_dir.path)
    if quarantine.unfinished(LOST) or (quarantine.directories(LOST) and not data_dir.has_log(disk)):
        problem = f"{data_dir.path} has no usable log, and this member has rejoined before"
        raise DataLost(problem, f"{problem}: remove the member and add it as a new one, with an empty --data-dir")


def quarantine_old_files(disk: Disk, data_dir: DataDir, reason: str, known: KnownMembers, segment_bytes: int) -> None:
    """Move aside the files of a member that has been given a new ID. Blocks.

    Args:
        data_dir: the locked data directory.
        reason: why the files are given up, which is recorded with them.
        known: the member list with the new ID. Old files are deleted for space only if it reports a healthy majority.
        segment_bytes: the size of a log segment.

    Raises:
        OSError: the disk is full or not writable.
    """
    quarantine = Quarantine(disk, data_dir.path)
    delete_retired(disk, data_dir.wal)
    # The new log needs a segment, and the store must still be able to flush.
    wanted_bytes = 2 * segment_bytes
    if known.healthy_majority:
        _make_room_for_quarantine(disk, data_dir, wanted_bytes)
    if markers.DIFFERS in disk.list(data_dir.store) or quarantine.unfinished(DIFFERED):
        # Quarantine a differing store separately, because the other old files may be deleted for space.
        quarantine_differing_store(disk, data_dir, "it differed from a majority")
    paths = [os.path.join(part, name) for part in (data_dir.wal, data_dir.store) for name in disk.list(part)]
    if known_peers.FILE in disk.list(data_dir.path):
        paths.append(os.path.join(data_dir.path, known_peers.FILE))

    def moving() -> Iterable[str]:
        for path in paths:
            yield path
            failpoint("rejoin-moving")

    if paths or quarantine.unfinished(LOST):
        logger.warning("the old files are quarantined in %s", quarantine.add(LOST, moving(), reason))
    if known.healthy_majority:
        quarantine.make_room(wanted_bytes)


def _make_room_for_quarantine(disk: Disk, data_dir: DataDir, wanted_bytes: int) -> None:
    """Delete quarantined files, and then the segments of the replaced member, until this much space is free.

    On a full disk, not even the directory for the old files could be created. All segments of a directory are deleted,
    the oldest first. Votes, marker files and the manifest stay, so after a crash the rest still counts as damaged or
    lost.
    """
    quarantine = Quarantine(disk, data_dir.path)
    quarantine.make_room(wanted_bytes)
    differed = markers.DIFFERS in disk.list(data_dir.store) or quarantine.unfinished(DIFFERED)
    for directory in filter(None, (quarantine.unfinished(LOST), None if differed else data_dir.store, data_dir.wal)):
        names = sorted(name for name in disk.list(directory) if name.endswith((".seg", ".wal")))
        if names and disk.free_bytes(directory) < wanted_bytes:
            logger.warning("deleting the segments in %s: their space is needed", directory)
            for name in names:
                disk.remove(os.path.join(directory, name))
                if name.endswith(".wal"):
                    # Sync each removal, so that segments vanish oldest first even if the power fails. Otherwise older
                    # segments could survive without the newer ones.
                    disk.sync_directory(directory)
            disk.sync_directory(directory)
