"""Compression of the index of a long history, in memory. The files do not change, and no information is lost.

Chains help only if a key repeats within a segment. A compressed segment shares a `KeyTable` with the others, and
has narrower columns. It is slower to read, so a running member compresses only when memory is short. Loading does if
the store might not fit otherwise. Loading runs in threads, so this module is not compiled.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import count

from raftkv.store.engine.columns import Shared, compressed
from raftkv.store.engine.key_table import KeyTable
from raftkv.store.engine.segment import Segment

LONG_RECORDS = 1 << 20
"""Number of records from which a history is compressed. Fewer fit under the lowest memory limit as they are."""
LOADED_SHARE = 1 / 8
"""Share of the index's limit that loaded records may take without compression. The keys may need all the rest."""
STEP_CHAINS = 2048
"""Number of chains that one step looks up in the table."""


class Compressor:
    """Compresses the segments of one history, oldest first."""

    def __init__(self, segments: Sequence[Segment], find: Callable[[int], tuple[Segment, int]]) -> None:
        """`find` returns the segment and the row of a record. The row is -1 unless the record is alive."""
        self._segments = segments
        self._find = find
        self._dead_places: dict[bytes, int] = {}
        """The place of each key in segments with dead records, whose links lead nowhere."""

    def choose(self, swept: int, *, loading: bool = False) -> Segment | None:
        """Return the next segment to compress, if any. Compaction has visited the records before `swept`."""
        if sum(segment.rows for segment in self._segments) < LONG_RECORDS:
            return None
        for segment in self._segments:
            if segment.file is not None and segment.key_table is None and segment.is_mostly_updates:
                # A running member rewrites such a segment instead, but it may have stopped before that.
                is_half_dead = 2 * segment.dead_index_bytes >= segment.stored_bytes - segment.values_bytes
                if segment.first >= swept or (loading and is_half_dead):
                    return segment
        return None

    def steps(self, segment: Segment, swept: int) -> Iterator[None]:
        """Compress a segment in steps of milliseconds, between which the history may change."""
        table = self._table(segment, swept)
        found: list[int] = []
        entries = zip(segment.chain_keys, segment.columns["create_revision"], segment.chain_lease, strict=True)
        has_dead = segment.dead_bytes > 0
        for done, entry, previous in zip(count(1), entries, segment.chain_previous):
            if has_dead:
                key, _, _ = entry
                place = self._dead_places[key] = table.place(entry, self._dead_places.get(key, -1))
            else:
                earlier, row = self._find(previous)
                known = found if earlier is segment else earlier.key_places if earlier.key_table is table else None
                place = table.place(entry, -1 if known is None or row < 0 else known[earlier.chain(row)])
            found.append(place)
            if done % STEP_CHAINS == 0:
                yield
        places = compressed(found)
        columns = dict(segment.columns)
        for name in ("mod_revision", "sub_revision", "version", "previous", "skip", "growth"):
            yield
            columns[name] = compressed(columns[name])
        columns["create_revision"] = Shared(places, table.create_revision)
        columns["lease"] = Shared(places, table.lease)
        segment.use_compressed(table, places, columns)

    def _table(self, segment: Segment, swept: int) -> KeyTable:
        """Return the table for a segment. A new one begins once compaction reaches the old one, which can then end."""
        for other in reversed(self._segments):
            if other.key_table is not None and other.key_table.first >= swept:
                return other.key_table
        return KeyTable(max(segment.first, swept))
