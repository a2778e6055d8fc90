"""What the --restore-… flags ask for, and rebuilding that store. Nothing here runs on a member that has data."""

import contextlib
import hashlib
import json
import logging
import os
from collections.abc import Callable
from functools import partial

from raftkv.backup.archive import ArchiveError, BlockDecoder, Bucket, Target, format_time, read_identities, replay
from raftkv.backup.archive.exporting import USE_ANYWAY, decoding_metadata
from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.pb.peer_pb2 import RestoredState
from raftkv.protocol.times import parse_time
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import Membership
from raftkv.server.config import Config, StartError
from raftkv.server.restore.new_data_dir import data_dir_of, directory_refusal
from raftkv.store.auth import AuthStore
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.mvcc.records import REVISION_LIMIT
from raftkv.system import files, quoting
from raftkv.system.disk import Disk

logger = logging.getLogger(__name__)

type Rebuilt = tuple[RestoredState, KeyIndex]
"""The state of a rebuilt store, and its key index."""


def digest(*parts: object) -> str:
    """Return 16 hexadecimal digits that stand for some strings, numbers or lists of them. Archives keep the result.

    >>> digest("file", "backup.db") == digest("file", "other.db")
    False
    """
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]


class RestoreSource:
    """An archive with a target, or a snapshot file."""

    def __init__(self, config: Config, open_bucket: Callable[[str], Bucket]) -> None:
        """Read the flags, without accessing the source.

        Raises:
            StartError, ArchiveError: they are invalid, or contradict each other.
        """
        self._identity = config.restore_identity
        self.location = config.restore_from
        self.archive = open_bucket(self.location) if "://" in self.location else None
        """The archive; None if `location` is the path of a file."""
        self.target = Target(config.restore_rev or None, _time_us(config), config.restore_timeline or None)
        if config.restore_rev and config.restore_time:
            raise StartError("--restore-rev and --restore-time cannot be used together: remove one")
        if config.restore_start_revision >= REVISION_LIMIT:
            raise StartError(
                f"--restore-start-revision {config.restore_start_revision} is too large, because Lua clients round "
                "such revisions: choose one below 10^14"
            )
        if self.archive is None:
            self._check_file_flags(config)
        elif os.path.isfile(path := files.path_of_url(self.location)):
            flag = quoting.command("--restore-from", path)
            raise StartError(f"{self.location} is a file, but a URL names an archive: use {flag}")

    def _check_file_flags(self, config: Config) -> None:
        if os.path.isdir(self.location):
            if data_dir_of(self.location):
                raise StartError(directory_refusal(self.location))
            flag = quoting.command("--restore-from", files.url_of_path(os.path.abspath(self.location)))
            raise StartError(f"{self.location} is a directory: if it is an archive, use {flag}")
        if self.target != Target():
            raise StartError(
                f"the file {self.location} has only one restore point: remove --restore-rev, --restore-time and "
                "--restore-timeline"
            )
        if not config.restore_start_revision:
            raise StartError(
                f"the file {self.location} cannot tell which revisions clients have seen since it was saved: set "
                f"--restore-start-revision above all of them, such as the last one that you know plus "
                f"{SKIPPED_REVISIONS}"
            )

    @property
    def request(self) -> str:
        """A digest of the flags that select the restore point. It stays the same when the source gets newer data."""
        if self.archive is None:
            return digest("file", os.path.basename(self.location))
        return digest(self.target.revision, self.target.time_us, self.target.timeline)

    def rebuild(self, target: Target, disk: Disk, directory: str, progress: replay.Progress) -> Rebuilt:
        """Write the store of a target to an empty directory, durably. Return its state and its key index. Blocks.

        Args:
            target: the restore point in an archive.
            progress: called after each step, and may raise to end the work.

        Raises:
            OfflineError: the source cannot be read, or lacks the target.
            OSError: the disk fails.
        """
        if self.archive is None:
            return self._convert(disk, directory, progress)
        decoder = BlockDecoder(read_identities(self._identity) if self._identity else ())
        with (
            decoding_metadata(),
            contextlib.closing(replay.restore(self.archive, decoder, target, disk, directory, progress)) as done,
        ):
            if done.mismatch:
                raise ArchiveError(f"{done.mismatch}. {USE_ANYWAY}")
            for note in done.notes:
                logger.warning("%s", note)
            _decode_metadata(done.store)
            index, revision, _ = done.point
            state = RestoredState(timeline=done.timeline, index=index, revision=revision, hash=done.hash().digest)
            done.store.flush()
        logger.info("rebuilt %s of timeline %s", done.point, done.timeline)
        return state, done.store.index

    def _convert(self, disk: Disk, directory: str, progress: replay.Progress) -> Rebuilt:
        with (
            EtcdFile(self.location, progress=partial(progress, "checking the file")) as file,
            contextlib.closing(Backend(directory, disk)) as backend,
        ):
            store = convert(file, backend, progress=partial(progress, "reading the file"))
            return RestoredState(revision=store.revision, hash=hash_state(store.view(), 0).digest), store.index


def _decode_metadata(store: Store) -> None:
    """Decode what a member loads at its start, so that an error comes before the restore is decided and recorded."""
    LeaseStore(store)
    AuthStore(store).load()
    Membership(store)


def _time_us(config: Config) -> int | None:
    if not (text := config.restore_time.strip()):
        return None
    try:
        time_us = parse_time(text)
    except ValueError as error:
        raise StartError(f"--restore-time: {error}") from error
    if text.endswith(" ago"):
        raise StartError(
            f"{text!r} would be another moment on each member, and after each restart: use --restore-time "
            f"{format_time(time_us)}"
        )
    return time_us
