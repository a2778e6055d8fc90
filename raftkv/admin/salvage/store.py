"""Copies the intact records of a damaged store to a new one.

The index of a segment has everything about a record except its value. So a damaged value leaves a placeholder with the
right key, revisions and lease, on which the state machine can run. If the index is damaged, the whole segment is lost.
"""

import errno
from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from raftkv.admin.salvage.doubts import Doubt, Doubts, all_puts
from raftkv.admin.salvage.report import SalvageReport, Version
from raftkv.backup.snapshot.conversion import FLUSH_BYTES
from raftkv.backup.snapshot.snapshot_file import Progress
from raftkv.pb import kv_pb2, storage_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.replica.state.entries import decode_proposals
from raftkv.store.engine import Backend, StoreDamaged
from raftkv.store.engine.files import Files
from raftkv.store.engine.manifest import segments_of, tables_of
from raftkv.store.engine.segment import Segment
from raftkv.store.engine.segment_file import load_segment, rows_of
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.encoding import decode_kv, encode_kv
from raftkv.store.mvcc.importer import Importer
from raftkv.system.disk import OsDisk

_PROGRESS_RECORDS = 1000


class SalvageableStore:
    """A store with an intact manifest, and whichever of its segments can be opened. It must be closed."""

    def __init__(self, directory: str, manifest: storage_pb2.Manifest, batches: Sequence[bytes]) -> None:
        """Open the segments. `batches` are the data of log entries, in which damaged values are looked up. Blocks.

        Raises:
            OSError: a file cannot be opened, for a reason other than its absence or an I/O error.
        """
        self._manifest = manifest
        self._entries = segments_of(manifest)
        self._batches = batches
        self._files = Files(OsDisk("store"), directory, manifest.generation)
        self._placeholders: dict[tuple[int, int], bytes] = {}
        try:
            self._segments = list(map(self._load, self._entries))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the files."""
        self._files.close()

    @property
    def lost_segments(self) -> list[str]:
        """What is wrong with each segment that cannot be opened."""
        return [segment for segment in self._segments if isinstance(segment, str)]

    def _load(self, entry: storage_pb2.SegmentEntry) -> Segment | str:
        try:
            segment = load_segment(self._files, entry)
        except StoreDamaged as error:
            return error.problem
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return StoreDamaged(self._files.segment_path(entry.serial), "cannot be read").problem
        assert segment.file is not None
        # Keep the file from logging damage with remedies for a running member. The salvage reports damage itself.
        segment.file.is_loading = True
        return segment

    def copy(self, target: Backend, report: SalvageReport, progress: Progress) -> Doubts:
        """Fill an empty backend, and return what is unknown about the store on it. Blocks.

        Raises:
            OSError: the backend cannot be written.
        """
        for table, items in tables_of(self._manifest).items():
            for key, value in items.items():
                target.put(table, key, value)
        importer, manifest = Importer(target), self._manifest
        done, total = 0, sum(entry.values_bytes for entry in self._entries)
        suspect_before = 0
        for at, (entry, segment) in enumerate(zip(self._entries, self._segments, strict=True)):
            if isinstance(segment, str):
                report.lost.append(f"{segment}. Keys that only this file held are missing, and their names are unknown")
                end = next((one.first for one in self._segments[at:] if isinstance(one, Segment)), manifest.end)
                # Distrust all versions copied so far: a record in the lost segment may have replaced any of them. This
                # is unnecessary if compaction has passed the whole segment, because the manifest then marks the
                # replaced versions as dead.
                if manifest.swept < end:
                    suspect_before = target.history.end
            else:
                for row in rows_of(segment.alive()):
                    self._copy_record(segment, row, importer, report)
                    if target.pending_bytes >= FLUSH_BYTES:
                        target.flush()
                    if row % _PROGRESS_RECORDS == 0:
                        progress(done + segment.offset(row), total)
            done += entry.values_bytes
            progress(done, total)
        return self._doubts(Store(target, importer.index), suspect_before, report)

    def _copy_record(self, segment: Segment, row: int, importer: Importer, report: SalvageReport) -> None:
        key, main, sub = segment.keys[row], segment.mod_revision[row], segment.sub_revision[row]
        if not segment.size[row]:
            importer.deletion(main, sub, key)
            return
        try:
            kv = decode_kv(segment.read(row))
        except StoreDamaged:
            kv = kv_pb2.KeyValue(
                key=key,
                create_revision=segment.create_revision[row],
                mod_revision=main,
                version=segment.version[row],
                lease=segment.lease[row],
            )
            if (value := self._from_log(kv, segment.size[row], segment.checksum[row])) is None:
                self._placeholders[main, sub] = key
            else:
                kv.value = value
                report.recovered.append(Version(key, main))
        importer.version(main, sub, kv)

    def _from_log(self, kv: kv_pb2.KeyValue, size_bytes: int, checksum: int) -> bytes | None:
        """Return the one value in the log with which a record passes its checksum, if there is one."""

        def matches(value: bytes) -> bool:
            encoded = encode_kv(kv.key, kv.create_revision, kv.mod_revision, kv.version, value, kv.lease)
            return len(encoded) == size_bytes and crc32c(encoded) == checksum

        found = list(filter(matches, self._logged_values.get(kv.key, ())))
        return found[0] if len(found) == 1 else None

    @cached_property
    def _logged_values(self) -> dict[bytes, set[bytes]]:
        values = defaultdict(set)
        for batch in self._batches:
            for proposal in decode_proposals(batch):
                for put in all_puts(proposal):
                    values[put.key].add(put.value)
        return values

    def _doubts(self, store: Store, suspect_before: int, report: SalvageReport) -> Doubts:
        """Return what is unknown about the copied store, and report the affected keys as missing.

        A lost segment may have replaced or deleted the records of the copy before number `suspect_before`.
        """
        doubts = Doubts(store, lacks_keys=bool(self.lost_segments))
        doubts.placeholders.update(self._placeholders)
        for segment in store.history.segments if self._placeholders or suspect_before else ():
            for row, (key, number) in enumerate(zip(segment.keys, segment.number, strict=True)):
                revision = segment.mod_revision[row]
                damaged = (revision, segment.sub_revision[row]) in self._placeholders
                if (damaged or number < suspect_before) and store.index.get(key) == number:
                    if number < suspect_before:
                        doubts.set(key, Doubt.ALL)
                        report.missing_keys[key] = "a lost segment may have changed it"
                    else:
                        doubts.set(key, Doubt.VALUE)
                        report.missing_keys[key] = f"its value of revision {revision} is damaged"
        return doubts
