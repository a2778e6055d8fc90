"""Creating the data of a new member, and checking the data of an existing one.

The store is created before the log, so a log proves that both are complete. A later start checks that neither is
missing, and that the store is not ahead of the log.
"""

import contextlib
import errno
import logging
import os
import random

from raftkv.load.tasks import BATCH_ITEMS
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.pb.peer_pb2 import KnownMembers
from raftkv.raft import Entry, EntryKind
from raftkv.replica.driver.founding import published_in
from raftkv.replica.persistence.snapshot_files import open_backend
from raftkv.replica.state.membership import Membership, encode_conf_state, stored_conf_state
from raftkv.replica.state.state_machine import applied_position
from raftkv.server.config import Config, StartError
from raftkv.server.config.settings import DEFAULT_PEER_URLS, DEFAULT_TOKEN
from raftkv.server.datadir.data_dir import DataDir, disk_error
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.store.engine import MANIFEST, StoreDamaged, UnsupportedFormat
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.wal import LoggedEntry, LoggedSnapshot, LoggedState, RefusedLog, Wal, WalContents, votes
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system import quoting
from raftkv.system.disk import Disk, with_retries
from raftkv.system.quoting import Operand
from raftkv.transport.peer.histories import FORCED, agreed_id, history_id, is_agreed

logger = logging.getLogger(__name__)

_REPLACE = (
    "remove the member and add it as a new one; a cluster of one member is restored with `raftctl snapshot restore`"
)


def bootstrap(
    disk: Disk, data_dir: DataDir, identity: Identity, known: KnownMembers, segment_bytes: int = SEGMENT_BYTES
) -> None:
    """Durably create the store and the log of a new member. Blocks.

    Args:
        data_dir: the locked data directory, which passes `check_unused`.
        identity: the IDs to record in the log.
        known: the initial members, and the current ones if this member joins a running cluster.
        segment_bytes: the size of a log segment.

    Raises:
        OSError: the disk is full or not writable.
    """
    store = open_store(disk, data_dir, None)
    with contextlib.closing(store.backend):
        Membership(store).bootstrap(known.initial_members, known.members)
        store.backend.tidy()
        store.flush()
    Wal.create(disk, data_dir.wal, identity.encode(), segment_bytes).close()


def check_unused(disk: Disk, data_dir: DataDir) -> None:
    """Raise DataLost if a directory without a log has a vote, or a used or damaged store. Blocks."""
    try:
        with contextlib.closing(open_store(disk, data_dir, None).backend) as backend:
            index, _ = applied_position(backend)
        if index:
            problem = f"{data_dir.store} contains entries up to {index}, but the log is missing"
            remedy = f"if {data_dir.wal} was only moved, put it back, but never an older copy. Otherwise {_REPLACE}"
            raise DataLost(problem, f"{problem}, and with it this member's votes: {remedy}")
        votes.check_unused(disk, data_dir.wal)
    except StoreDamaged as damage:
        raise DataLost(f"{damage.problem}, and the log is missing", damage.message.removeprefix("raftkv: ")) from damage
    except RefusedLog as error:
        raise _refusal(error) from error


def open_log(disk: Disk, data_dir: DataDir, segment_bytes: int = SEGMENT_BYTES) -> tuple[Wal, WalContents]:
    """Open the log without changing it, as `Wal.open` does. Blocks.

    Raises:
        DataLost: acknowledged records or the vote are lost.
        StartError: another version has written the log.
        OSError: a file cannot be read.
    """
    try:
        return Wal.open(disk, data_dir.wal, segment_bytes)
    except RefusedLog as error:
        raise _refusal(error) from error


def _refusal(error: RefusedLog) -> StartError:
    return DataLost(error.problem, str(error)) if error.problem else StartError(str(error))


def open_store(
    disk: Disk,
    data_dir: DataDir,
    contents: WalContents | None,
    *,
    batch_keys: int = BATCH_ITEMS,
    max_index_bytes: int = 0,
) -> Store:
    """Open the store without changing it. Blocks.

    Args:
        data_dir: the locked data directory.
        contents: what the log held when it was opened; None if there is no log yet.
        batch_keys: the number of keys that the store handles in one step of a cooperative task.
        max_index_bytes: the memory that its index may take; 0: unknown.

    Raises:
        StoreDamaged: the store is damaged, or is missing although there is a log.
        StartError: it has another format, or cannot be read.
    """
    try:
        if contents is not None:
            check_store_exists(disk, data_dir)
        index = 0 if contents is None else contents.snapshot.index
        backend = with_retries(disk, lambda: open_backend(disk, data_dir.store, index, max_index_bytes))
    except UnsupportedFormat as error:
        raise StartError(str(error)) from error
    except OSError as error:
        if error.errno == errno.EIO and contents is not None:
            raise StoreDamaged(error.filename or data_dir.store, "cannot be read") from error
        raise disk_error(error, data_dir.store) from error
    return Store(backend, batch_keys=batch_keys)


def etcd_import_command(config: Config) -> str:
    """Return the command that imports the data of an etcd in `--data-dir` into a new directory beside it."""
    path = config.data_dir.rstrip("/")
    words: list[str | Operand] = [
        "raftctl",
        "snapshot",
        "restore",
        Operand(f"{path}/member/snap/db"),
        "--skip-hash-check",
        f"--data-dir={path.removesuffix('.etcd')}.raftkv",
    ]
    cluster = ",".join(f"{name}={url}" for name, urls in config.initial_cluster for url in urls)
    for flag, value, default in (
        ("name", config.name, Config().name),
        ("initial-cluster", cluster, f"{Config().name}={DEFAULT_PEER_URLS[0]}"),
        ("initial-cluster-token", config.initial_cluster_token, DEFAULT_TOKEN),
        ("initial-advertise-peer-urls", ",".join(config.initial_advertise_peer_urls), DEFAULT_PEER_URLS[0]),
    ):
        if value != default:
            words.append(f"--{flag}={value}")
    return quoting.command(*words)


def check_store_exists(disk: Disk, data_dir: DataDir) -> None:
    """Raise StoreDamaged if the store's manifest is missing. Without this check, the store would open as empty."""
    if MANIFEST not in disk.list(data_dir.store):
        raise StoreDamaged(os.path.join(data_dir.store, MANIFEST), "is missing")


def check_store_follows(data_dir: DataDir, store: Store, contents: WalContents) -> None:
    """Check that a store and a log belong together.

    If the store ends before the start of the log, the store is an older copy: `StoreDamaged`. If the store is ahead
    of the log, the log has lost acknowledged entries or is an older copy: `DataLost`. The exception is a recovering
    member, which already knows that its log may have lost its end: see `continue_from_store`.
    """
    index, term = applied_position(store.backend)
    if index < contents.compacted():
        problem = f"contains entries up to {index}, but the log begins after {contents.compacted()}"
        raise StoreDamaged(os.path.join(data_dir.store, MANIFEST), problem)
    if _log_leads_to(contents, index, term):
        return
    own_term, _, commit = contents.hard_state
    contradicts = index <= commit and any(entry.index == index and entry.term != term for entry in contents.entries)
    if contents.recovering and term <= own_term and not contradicts:
        return
    last = contents.entries[-1].index if contents.entries else contents.snapshot.index
    problem = f"{data_dir.store} contains entry {index} of term {term}, but the log ends at {last} or differs"
    raise DataLost(problem, f"{problem}: {_REPLACE}")


def _log_leads_to(contents: WalContents, index: int, term: int) -> bool:
    """Whether a log continues its snapshot point without a gap, and includes this position."""
    entries, start = contents.entries, contents.snapshot.index
    if entries and entries[0].index != start + 1:
        return False
    return index == start or (start < index <= start + len(entries) and entries[index - start - 1].term == term)


def continue_from_store(wal: Wal, contents: WalContents, store: Store) -> None:
    """Restart a recovering member's log at the store's applied index, if the log no longer reaches it. Blocks.

    The lost records may include entries that the store has applied, or a snapshot record after which the store was
    replaced or segments were removed. The store holds only committed entries, so it serves as a snapshot.

    Raises:
        WalError: the log cannot be written.
    """
    index, term = applied_position(store.backend)
    if not contents.recovering or _log_leads_to(contents, index, term):
        return
    # Keep the entries after `index` only if they continue the store's history. They do if the next one is committed, or
    # if the entry at or right after `index` has the store's term: one leader wrote all entries of a term.
    matches = contents.hard_state.commit > index or any(
        entry.term == term and entry.index in (index, index + 1) for entry in contents.entries
    )
    contents.entries = [entry for entry in contents.entries if matches and entry.index > index]
    contents.snapshot = LoggedSnapshot(index, term, encode_conf_state(stored_conf_state(store.backend)))
    wal.write([wal.encode(None, (), snapshot=contents.snapshot, restored=not matches)])
    logger.warning("the log continues from the store, which has applied the entries up to %d", index)


def _agreed_history(contents: WalContents) -> str:
    """Return the history ID of a log whose entries all count as committed; empty if it has none."""
    history = Identity.decode(contents.identity).history
    if is_agreed(history):
        return history
    normal = ((term, data) for term, _, kind, data in contents.entries if kind == EntryKind.NORMAL)
    return next(
        (agreed_id(one.history, term) for term, data in normal for one in published_in(data) if one.history), ""
    )


def force_new_cluster(config: Config, wal: Wal, contents: WalContents, rng: random.Random) -> None:
    """Make a member the only one of its cluster (--force-new-cluster), without asking the others. Blocks.

    Every entry of its log counts as committed, because acknowledged writes are among them. One more entry removes all
    other members for good, and skips the revisions that they may have used. The same write begins a new history, which
    names the old one as its ancestor.

    Args:
        config: provides the member's new peer URLs.
        wal: the log, open for writing.
        contents: what the log holds. It is updated with the new entry, commit index and identity.
        rng: draws the history ID.

    Raises:
        WalError: the log cannot be written.
    """
    member, history = Identity.decode(contents.identity).member_id, history_id(FORCED, rng.randbytes(8))
    parent = _agreed_history(contents)
    term, voted_for, _ = contents.hard_state
    last = contents.entries[-1].index if contents.entries else contents.snapshot.index
    own = rpc_pb2.Member(ID=member, peerURLs=config.initial_advertise_peer_urls)
    force = log_pb2.ForcedStart(member=own, skipped_revisions=SKIPPED_REVISIONS)
    data = log_pb2.ConfChange(force=force, history=history).SerializeToString()
    entry = Entry(term, last + 1, EntryKind.CONF_CHANGE, data)
    contents.hard_state = LoggedState(term, voted_for, commit=last + 1)
    contents.entries.append(LoggedEntry(term, last + 1, EntryKind.CONF_CHANGE, data))
    # In protobuf, the last value of a field wins, and those of a repeated field add up.
    suffix = log_pb2.Identity(history=history, ancestors=[parent] if parent else []).SerializeToString()
    contents.identity += suffix
    wal.write([wal.encode(contents.hard_state, [entry], identity_suffix=suffix)])
    logger.warning(
        "--force-new-cluster: member %x continues alone after entry %d, as history %s, and skips %d revisions; remove "
        "the flag",
        member,
        last,
        history,
        SKIPPED_REVISIONS,
    )
