"""The backend: the history and the tables of one store, and how they reach the disk.

Changes are visible immediately. `begin_flush` freezes them between two applied entries. A thread then writes the new
records as segments, adds the other changes to the manifest (`deltas`), and replaces its file. That rename is the only
commit point: a crash leaves the state of one flush, in which keys, members and applied index belong together. So the
store may lag behind the log, but never runs ahead of it.

A rewrite also writes a segment in a thread. The next flush commits it, and removes the files that it replaces.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count
from typing import NamedTuple

from raftkv.pb import storage_pb2
from raftkv.store.engine import reclaim
from raftkv.store.engine.deltas import ITEM_BYTES, Deltas, load_deltas
from raftkv.store.engine.files import MANIFEST, RECEIVED, Files, StoreDamaged
from raftkv.store.engine.history import RecordHistory
from raftkv.store.engine.manifest import decode_manifest, encode_changes, segments_of, tables_of
from raftkv.store.engine.segment import Segment
from raftkv.store.engine.segment_file import (
    Source,
    entry_of,
    in_chunks,
    load_segment,
    read_index,
    read_values,
    rows_of,
    write_segment,
)
from raftkv.store.engine.view import META, Tables, View
from raftkv.system.disk import Disk, OsDisk
from raftkv.system.failpoints import failpoint, inject

type TableChange = tuple[bytes, bytes, bytes | None, int]
"""Table, key, new value or None for a deletion, and the number of a journal's records that came before it."""


class Journal(NamedTuple):
    """The changes to a store between `Backend.begin_journal` and `Backend.end_journal`.

    `revisions`, `keys` and `values` are parallel lists, with one element per record.
    """

    revisions: list[int]
    keys: list[bytes]
    values: list[bytes]
    """The value of each record; empty for a deletion."""
    tables: list[TableChange]


class Rewrite:
    """Copies the live records of adjacent segments to a new file."""

    def __init__(self, files: Files, serial: int, segments: Sequence[Segment]) -> None:
        self._files = files
        self._serial = serial
        self.sources: list[Source] = [(segment, segment.alive()) for segment in segments]
        self.size_bytes: int = sum([segment.live_bytes for segment in segments])
        self.path: str = "" if segments[0].file is None else segments[0].file.path
        """The file of the first source, if it has one."""
        self.written: Segment | None = None
        """The new segment; None until it is durable, or if no record is alive."""
        self.done = False

    def write(self) -> None:
        """Write and sync the file, unless that has been done. Blocks: call it in a thread.

        Raises:
            OSError: the file cannot be written. Nothing has changed.
            StoreDamaged: a value cannot be read, or fails its checksum. Nothing has changed.
        """
        if not self.done:
            self.written = write_segment(self._files, self._serial, self.sources)
            self.done = True
            failpoint("segment-written")


class Scrub:
    """Verifies the file of one segment."""

    def __init__(self, disk: Disk, segment: Segment) -> None:
        self._disk = disk
        self.segment = segment
        self._alive = segment.alive()
        self.end: int = segment.number[-1] + 1
        """The number of the segment's last record plus one."""

    def chunks(self) -> Iterator[int]:
        """Read the index and the live values, and yield the size of each chunk (bytes). Blocks: use it in a thread.

        Raises:
            StoreDamaged: something cannot be read, or fails its checksum.
            FileNotFoundError: the file has lost its name, perhaps because it was rewritten meanwhile.
        """
        file = self.segment.file
        assert file is not None
        yield len(read_index(file))
        yield from map(len, in_chunks(read_values(self.segment, rows_of(self._alive))))
        self._disk.open(file.path, writable=False).close()


class Flush:
    """One flush: the changes that `Backend.begin_flush` has frozen, for a thread to write."""

    def __init__(self, files: Files, previous: bytes, deltas: Deltas, manifest: storage_pb2.Manifest | None) -> None:
        """Prepare a flush.

        Args:
            previous: the file of the last manifest that was committed.
            deltas: the deltas of that manifest.
            manifest: the next one, without the new segments and the tables; None if nothing has changed.
        """
        self._files = files
        self._previous = previous
        self._manifest = manifest
        self._encoded = b""
        self.deltas = deltas
        """The deltas of the previous manifest, until `write` has prepared those of the new one."""
        self.kept_deltas = len(deltas.parts)
        """Maximum number of delta files that stay."""
        self.verifies = False
        """Whether the manifest and its delta files are read, and replaced if they are damaged."""
        self.has_changes = True
        self.segments: Sequence[Segment] = ()
        """The segments that are already on disk."""
        self.pending: list[Rewrite] = []
        """The writes of the segments that are still only in memory."""
        self.tables: dict[bytes, dict[bytes, bytes | None]] = {}
        """A copy of `META`, and the changes of the other tables."""
        self.tables_bytes = 0
        """Size of all tables, if they were encoded."""
        self.obsolete: list[str] = []
        """Paths of the files that the new manifest no longer names."""
        self.size_bytes = 0
        """Estimate of how much `write` writes."""
        self.committed = b""
        """The encoded manifest once it is durable; empty until then."""

    @property
    def unwritten_bytes(self) -> int:
        """The part of `size_bytes` that a failed `write` has left to do."""
        return self.size_bytes - sum([one.sources[0][0].stored_bytes for one in self.pending if one.done])

    def write(self) -> None:
        """Write the changes durably. Blocks: call it in a thread.

        Raises:
            OSError: the disk fails. If it is full (`FULL_ERRNOS`), `write` can be called again.
        """
        files = self._files
        files.close_unused()
        if self._manifest is None:
            return
        inject("store-flush")
        # An attempt that has failed after its rename may have made the new delta file part of the store already.
        if not self._encoded:
            if self.verifies and self._verify() and not self.has_changes:
                self.committed = self._previous
                return
            self._prepare(self._manifest)
        files.commit(self._encoded)
        self.committed = self._encoded
        failpoint("manifest-committed")
        for path in self.obsolete:
            files.remove(path)

    def _verify(self) -> bool:
        """Return whether the previous manifest and its delta files are intact. Damaged delta files are not kept."""
        files = self._files
        self.kept_deltas = min(self.kept_deltas, self.deltas.first_damaged(files))
        try:
            return (
                self.kept_deltas == len(self.deltas.parts) and files.disk.read(files.path(MANIFEST)) == self._previous
            )
        except OSError:
            return False

    def _prepare(self, begun: storage_pb2.Manifest) -> None:
        """Write the new files that the manifest names, and encode it."""
        files, old, manifest = self._files, self.deltas, storage_pb2.Manifest()
        manifest.CopyFrom(begun)
        for pending in self.pending:
            pending.write()
            if pending.written is not None:
                manifest.segments.append(entry_of(pending.written))
        for name, changes in self.tables.items():
            manifest.tables.extend(encode_changes(name, changes))
        self._encoded, self.deltas = old.write_next(
            files, self._previous, manifest, tables_bytes=self.tables_bytes, max_kept=self.kept_deltas
        )
        named = {part.serial for part in self.deltas.parts}
        self.obsolete += [files.delta_path(part.serial) for part in old.parts if part.serial not in named]


class DurableFiles(NamedTuple):
    """The encoded manifest that is on the disk, and the segments that it names."""

    manifest: bytes
    segments: Sequence[Segment]


class Backend(Tables):
    """The contents of one store. Only one thread may call its methods.

    Invariants:
    1. At most one flush and one rewrite are in progress.
    2. A file is removed only after a manifest without it is durable.
    3. `durable` holds the last manifest that was committed, and its segments. `deltas` belongs to that manifest.
    """

    def __init__(
        self,
        directory: str | None = None,
        disk: Disk | None = None,
        *,
        manifest: str = MANIFEST,
        max_index_bytes: int = 0,
    ) -> None:
        """Open the store in a directory without changing it, or begin an empty one if there is none. Blocks.

        `tidy` must be called before the first flush.

        Args:
            directory: the store's directory. Without one, the store is in memory and never flushed.
            manifest: the name of the manifest's file.
            max_index_bytes: the memory that the index may take; 0: unknown, so a long history is always compressed.

        Raises:
            OSError: a file cannot be opened.
            StoreDamaged: a file is missing or truncated, or the manifest, a delta or an index fails its checksum.
            UnsupportedFormat: another version of raftkv has written the store.
        """
        disk = disk or OsDisk("store")
        data, found = b"", storage_pb2.Manifest(generation=1, end=1, swept=1)
        if directory is not None:
            path, names = os.path.join(directory, manifest), disk.list(directory)
            if manifest in names:
                data = disk.read(path)
                found = decode_manifest(path, data)
            elif any(name.endswith((".seg", ".delta")) for name in names):
                raise StoreDamaged(path, "is missing")
        self.files = Files(disk, directory or "", found.generation)
        found, self.deltas = load_deltas(self.files, found)
        entries = segments_of(found)
        super().__init__(tables_of(found))
        self.max_index_bytes = max_index_bytes
        self._in_memory = directory is None
        self._received = manifest == RECEIVED
        try:
            # One at a time, so that the index is compressed as it grows. mypyc would turn a generator into a list.
            segments = map(partial(load_segment, self.files), entries)
            self.history = RecordHistory(segments, end=found.end, swept=found.swept, max_index_bytes=max_index_bytes)
        except BaseException:
            self.files.close()
            raise
        self.durable = DurableFiles(data, self._stored())
        self._journal: Journal | None = None
        self._journal_first = 0
        """Number of the journal's first record."""
        self._serials = count(max((entry.serial for entry in entries), default=0) + 1)
        self._changes: dict[bytes, dict[bytes, bytes | None]] = {}
        """The changes of each table but `META` since the last flush began. None is the value of a deleted key."""
        self._changes_bytes = 0
        self.flushing_bytes = 0
        """`Flush.size_bytes` of the flush in progress; 0 if there is none."""
        self._touched = True
        """Whether the next flush must write the manifest, even if the history has not changed."""
        self._flushing = self._verify_deltas = self._merge_deltas = False
        self._tables_bytes = sum(len(key) + len(value) for one in self._tables.values() for key, value in one.items())
        self._flushed_progress = found.end, found.swept, self.history.live_bytes
        self._obsolete: list[str] = []
        self._rewrite: Rewrite | None = None

    def tidy(self) -> None:
        """Make what was opened durable, and remove the files that a crash has left behind. Blocks.

        Raises:
            OSError: the disk fails.
        """
        files = self.files
        files.disk.make_directory(files.directory)
        self.install()
        files.remove_others(self.durable_paths())

    def durable_paths(self) -> set[str]:
        """Return the paths of the segments and delta files that the last committed manifest names."""
        segments = {segment.file.path for segment in self.durable.segments if segment.file is not None}
        return segments | {self.files.delta_path(part.serial) for part in self.deltas.parts}

    def install(self, previous: Backend | None = None) -> None:
        """Make this the directory's store, durably. `previous` is the open store that a received one replaces. Blocks.

        Raises:
            OSError: the disk fails.
        """
        files = self.files
        if self._received:
            if previous is None:
                files.disk.rename(files.path(RECEIVED), files.path(MANIFEST))
            else:
                previous.files.supersede()
            self._received = False
            failpoint("snapshot-moved")
        # Sync even if nothing was renamed: the process that wrote the manifest may have died before its own sync.
        files.disk.sync_directory(files.directory)

    def remove(self) -> None:
        """Remove the files of a store that was replaced, or never installed. It must not be used afterwards. Blocks.

        Raises:
            OSError: the disk fails.
        """
        if self._received:
            self.files.remove(self.files.path(RECEIVED))
        self.history.segments.clear()
        self.durable = DurableFiles(b"", ())
        self.files.remove_all()

    def close(self) -> None:
        """Close all files. No thread may be using the store."""
        self.files.close()

    # Sizes

    @property
    def pending_bytes(self) -> int:
        """Size of the records, leases, users and roles that were written since the last flush began."""
        return self.history.pending_bytes + self._changes_bytes

    @property
    def size_in_use_bytes(self) -> int:
        """Size of the tables and of all records that compaction has not removed, flushed or not. Keys count once."""
        return self.history.quota_bytes + self._tables_bytes

    @property
    def dead_bytes(self) -> int:
        """Size of the dead records and outdated changes, which a defragmentation would free."""
        records_bytes = sum(segment.dead_bytes for segment in self.history.segments)
        return records_bytes + self.deltas.dead_bytes(self._encoded_tables_bytes())

    @property
    def size_bytes(self) -> int:
        """Estimated size of the files after a flush. Unlike the quota, it includes the keys of their indexes."""
        return self.history.live_bytes + self._tables_bytes + self.dead_bytes

    @property
    def tables_deletion_bytes(self) -> int:
        """Most that emptying the tables adds to the files: a mark for each item, and a merged copy of the deltas."""
        return self._tables_bytes + self.deltas.size_bytes

    def _encoded_tables_bytes(self) -> int:
        return self._tables_bytes + ITEM_BYTES * sum(map(len, self._tables.values()))

    # Tables

    def put(self, table: bytes, key: bytes, value: bytes) -> None:
        """Set a key of a table."""
        items = self._tables[table]
        old = items.get(key)
        if old != value:
            items[key] = value
            self._changed(table, key, value, len(value) + (len(key) if old is None else -len(old)))

    def delete(self, table: bytes, key: bytes) -> None:
        """Remove a key from a table, if it is there."""
        old = self._tables[table].pop(key, None)
        if old is not None:
            self._changed(table, key, None, -len(key) - len(old))

    def _changed(self, table: bytes, key: bytes, value: bytes | None, growth_bytes: int) -> None:
        self._touched = True
        if table != META and not self._in_memory:
            changes = self._changes.setdefault(table, {})
            self._changes_bytes += len(value or b"") + (-len(changes[key] or b"") if key in changes else len(key))
            changes[key] = value
        self._tables_bytes += growth_bytes
        if self._journal is not None:
            self._journal.tables.append((table, key, value, self.history.end - self._journal_first))

    # Journals

    def begin_journal(self) -> None:
        """Record all changes until `end_journal`. No flush may begin in between."""
        self._journal, self._journal_first = Journal([], [], [], []), self.history.end

    def end_journal(self) -> Journal | None:
        """Return the changes since `begin_journal`; None if that was not called."""
        journal, self._journal = self._journal, None
        position, end = self._journal_first, self.history.end
        while journal is not None and position < end:
            segment, row = self.history.find(position)
            journal.revisions.extend(segment.mod_revision[row:])
            journal.keys.extend(segment.keys[row:])
            journal.values.extend(segment.values[row:])
            position += segment.rows - row
        return journal

    # Views

    def view(self) -> View:
        """Return the current contents, including pending changes."""
        return View(self._copied_tables(), [(segment, segment.alive()) for segment in self.history.segments])

    def copy_tables(self) -> Tables:
        """Return the current tables, including pending changes."""
        return Tables(self._copied_tables())

    def _copied_tables(self) -> dict[bytes, dict[bytes, bytes]]:
        return {name: dict(items) for name, items in self._tables.items()}

    # Flushes

    @property
    def needs_flush(self) -> bool:
        """Whether the next flush records a compaction, removes files or verifies the manifest."""
        _, swept, _ = self._flushed_progress
        return bool(self._obsolete) or self._verify_deltas or swept != self.history.swept

    def empty_flush(self) -> Flush:
        """Return a flush that writes nothing, and only closes the files that are no longer used."""
        return Flush(self.files, self.durable.manifest, self.deltas, None)

    def begin_flush(self) -> Flush:
        """Freeze the pending changes. If there are none, the flush is empty.

        The flush must be written and ended before the next one begins, which does not repeat its changes.
        """
        assert not self._in_memory, "the store has no directory"
        assert not self._flushing, "the previous flush has not ended"
        history = self.history
        self._drop_dead_segments()
        progress = history.end, history.swept, history.live_bytes
        has_changes = self._touched or bool(self._obsolete) or progress != self._flushed_progress
        if not has_changes and not self._verify_deltas:
            return self.empty_flush()
        self._flushed_progress = progress
        history.seal()
        stored = self._stored()
        manifest = storage_pb2.Manifest(
            generation=self.files.generation, end=history.end, swept=history.swept, segments=map(entry_of, stored)
        )
        flush = Flush(self.files, self.durable.manifest, self.deltas, manifest)
        flush.segments, flush.has_changes = stored, has_changes
        flush.pending = [self._copy([segment]) for segment in history.segments[len(stored) : -1]]
        flush.tables, self._changes = {META: dict(self._tables[META]), **self._changes}, {}
        flush.tables_bytes, flush.verifies = self._encoded_tables_bytes(), self._verify_deltas
        if self._merge_deltas:
            flush.kept_deltas = 0
        flush.obsolete, self._obsolete = self._obsolete, []
        # Only the thread finds out how many delta files it merges, so assume all.
        flush.size_bytes = self.pending_bytes + len(self.durable.manifest) + self.deltas.size_bytes
        history.pending_bytes = self._changes_bytes = 0
        self._touched = self._verify_deltas = self._merge_deltas = False
        self._flushing, self.flushing_bytes = True, flush.size_bytes
        return flush

    def end_flush(self, flush: Flush) -> None:
        """Complete a flush: switch to its new segment files, which frees their values from memory."""
        if flush.committed:
            written = [pending.written for pending in flush.pending if pending.written is not None]
            self.durable = DurableFiles(flush.committed, [*flush.segments, *written])
            self.deltas, self._flushing, self.flushing_bytes = flush.deltas, False, 0
            for pending in flush.pending:
                self.history.replace(pending.sources, pending.written)

    def flush(self) -> None:
        """Make pending changes durable, unless the store is in memory. Blocks.

        Raises:
            OSError: the disk fails.
        """
        if self._in_memory:
            return
        flush = self.begin_flush()
        flush.write()
        self.end_flush(flush)

    def _stored(self) -> list[Segment]:
        return [segment for segment in self.history.segments if segment.file is not None]

    def _copy(self, segments: Sequence[Segment]) -> Rewrite:
        return Rewrite(self.files, next(self._serials), segments)

    def _drop_dead_segments(self) -> None:
        """Remove segments without live records. Unlike a rewrite, this needs no space for a copy."""
        busy = [] if self._rewrite is None else [segment for segment, _ in self._rewrite.sources]
        for segment in self._stored():
            if not segment.live_bytes and segment not in busy:
                self._replace([(segment, b"")], None)

    # Damage

    @property
    def damage(self) -> StoreDamaged | None:
        """The error of the first file in use that has failed a read and not passed a scrub since; None if none has."""
        for segment in self.history.segments:
            if segment.file and segment.file.problem:
                return StoreDamaged(segment.file.path, segment.file.problem)
        return None

    def begin_scrub(self, first: int) -> Scrub | None:
        """Prepare to verify the first segment with a file, from record `first` on, if there is one."""
        segment = next((one for one in self._stored() if one.number[-1] >= first), None)
        return None if segment is None else Scrub(self.files.disk, segment)

    def begin_scrub_of_damage(self) -> Scrub | None:
        """Prepare to verify the file that `damage` names, if there is one."""
        segment = next((one for one in self.history.segments if one.file and one.file.problem), None)
        return None if segment is None else Scrub(self.files.disk, segment)

    def report_missing(self, scrub: Scrub) -> None:
        """Record that a scrub has not found its file. That is damage, unless the segment has been replaced."""
        if scrub.segment.file is not None and scrub.segment in self.history.segments:
            scrub.segment.file.damaged("is missing")

    def renew_manifest(self) -> None:
        """Let the next flush verify the manifest and its delta files, and write damaged ones again."""
        self._verify_deltas = True

    # Rewrites

    @property
    def can_free_memory(self) -> bool:
        """Whether urgent rewrites or compression would free memory."""
        return any(map(reclaim.frees_memory, self.history.segments)) or self.history.next_compression() is not None

    def begin_rewrite(
        self, *, urgent: bool = False, dead_share: float = reclaim.DEAD_SHARE, fits: reclaim.Fits = bool
    ) -> Rewrite | None:
        """Prepare the next rewrite that `reclaim.choose` asks for with these arguments, if there is one."""
        stored, history = self._stored(), self.history
        segments = reclaim.choose(
            stored, history.live_bytes, swept=history.swept, urgent=urgent, dead_share=dead_share, fits=fits
        )
        self._rewrite = self._copy(segments) if segments else None
        return self._rewrite

    def defragment_manifest(self) -> None:
        """Let the next flush merge all delta files, which drops their outdated changes."""
        if self.deltas.parts:
            self._touched = self._merge_deltas = True

    def begin_defragment(self, may_copy: Callable[[Segment], bool] = lambda segment: True) -> Rewrite | None:
        """Prepare to rewrite the first segment that has a dead record and may be copied, if there is one."""
        segment = next((one for one in self._stored() if one.dead_bytes and may_copy(one)), None)
        self._rewrite = None if segment is None else self._copy([segment])
        return self._rewrite

    def end_rewrite(self, rewrite: Rewrite) -> None:
        """Switch to the new segment, unless writing it has failed."""
        self._rewrite = None
        if rewrite.done:
            self._replace(rewrite.sources, rewrite.written)
        # Drop the references that keep the old files open: the caller may hold the rewrite while it waits for their
        # space to be freed.
        rewrite.sources = []

    def _replace(self, sources: Sequence[Source], written: Segment | None) -> None:
        self.history.replace(sources, written)
        self._obsolete += [segment.file.path for segment, _ in sources if segment.file is not None]
