"""Grouping the records of a new segment into chains. Like `segment_file`, it runs in threads and is not compiled."""

import itertools
from collections.abc import Mapping, Sequence

CHAIN_RECORDS = 3
"""Mean length from which chains save enough memory to be used."""
SHARED_COLUMNS = ("create_revision", "version", "lease", "previous", "skip", "growth")
"""The columns that have one element for each chain."""
CHAIN_COLUMNS = ("chain", "rows", "start", "height")
"""The additional columns of a segment whose records are grouped."""


def grouped(keys: list[bytes], columns: dict[str, Sequence[int]]) -> tuple[list[bytes], dict[str, Sequence[int]]]:
    """Convert keys and columns with one element per record to chains. Return them unchanged if that saves little."""
    most = len(keys) // CHAIN_RECORDS
    if len(set(keys)) > most:
        return keys, columns
    chain_of_row, chains = _find_chains(columns)
    if len(chains) > most:
        return keys, columns
    firsts = [rows[0] for rows in chains]
    changed = {name: list(map(columns[name].__getitem__, firsts)) for name in SHARED_COLUMNS}
    # In the skip list, a chain has the longest link and the greatest height of its records. Any other link may lead
    # back into the chain, even that of the highest record, because compaction may have removed a higher one.
    skips, heights = list(columns["skip"]), list(columns["checksum"])
    changed["skip"] = [min(map(skips.__getitem__, rows)) for rows in chains]
    changed["chain"] = chain_of_row
    changed["rows"] = list(itertools.chain.from_iterable(chains))
    changed["start"] = list(itertools.accumulate(map(len, chains), initial=0))
    changed["height"] = [max(map(heights.__getitem__, rows)) for rows in chains]
    return [keys[row] for row in firsts], {**columns, **changed}


def _find_chains(columns: Mapping[str, Sequence[int]]) -> tuple[list[int], list[list[int]]]:
    """Return the chain of each row, and the rows of each chain."""
    chain_of_row: list[int] = []
    chains: list[list[int]] = []
    # Each chain, by the fields of the record that would continue it.
    expected: dict[tuple[int, int, int, int], int] = {}
    fields = (columns[name] for name in ("number", "previous", "create_revision", "version", "lease", "size"))
    for row, number, previous, create_revision, version, lease, size in zip(itertools.count(), *fields):
        chain = expected.pop((previous, create_revision, version, lease), None)
        if chain is None or not size:
            chain = len(chains)
            chains.append([])
        expected[number, create_revision, version + 1, lease] = chain
        chains[chain].append(row)
        chain_of_row.append(chain)
    return chain_of_row, chains
