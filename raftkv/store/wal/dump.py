"""Prints the log for `raftkv wal dump`, one line per record."""

from contextlib import closing
from typing import TextIO

from raftkv.store.wal import extent, votes
from raftkv.store.wal import format as fmt
from raftkv.store.wal.format import LogRecord, RecordType
from raftkv.store.wal.log import WalContents, end_of_log, read_tail, segment_name
from raftkv.store.wal.reader import Reader
from raftkv.system.disk import OsDisk

SHOWN_BYTES = 32
_KINDS = {0: "normal", 1: "conf-change"}


def dump(directory: str, out: TextIO) -> str | None:
    """Print the segments and the copies of the vote in `directory`.

    Return the first problem that makes the log unusable, or None. An unfinished write at the end of the log and the
    loss of one copy of the vote do not count, because a member repairs them at startup.
    """
    disk = OsDisk()
    names = [name for name in disk.list(directory) if name.endswith(".wal")]
    if not names:
        return f"{directory} holds no log: specify the data directory of a member"
    problem = None
    contents = WalContents(b"")
    try:
        for name in names:
            try:
                with closing(disk.open(f"{directory}/{name}", writable=False)) as file:
                    _dump_segment(name, Reader(file), contents, out, last=name == names[-1])
            except fmt.CorruptLog as error:
                out.write(f"{error.offset:10d} damaged\n")
                problem = problem or str(error)
        copies = votes.read_copies(disk, directory)
        for name, copy in zip(votes.NAMES, copies, strict=True):
            out.write(f"{name} {copy.problem if copy.vote is None else _describe_vote(copy.vote)}\n")
        votes.newest(copies, contents.identity, contents.latest_vote())
        known = extent.read(disk, directory)
        if known is not None and (last := segment_name(known.last)) > names[-1]:
            problem = problem or f"{directory}/{last} is missing, and with it the end of the log"
    except fmt.RefusedLog as error:
        problem = problem or str(error)
    return problem


def _describe_vote(vote: votes.Vote) -> str:
    text = f"term={vote.term} vote={vote.voted_for:x} sequence={vote.sequence} identity={vote.identity.hex()}"
    return text + (f" losses={vote.losses}" if vote.losses else "") + (" recovering" if vote.recovering else "")


def _dump_segment(name: str, reader: Reader, contents: WalContents, out: TextIO, *, last: bool) -> None:
    """Print a segment. Update the identity, state and last entry in `contents`, for the check of the vote files."""
    header, offset = fmt.decode_header(name, reader)
    contents.identity, contents.hard_state, contents.snapshot = header.identity, header.hard_state, header.snapshot
    term, vote, commit = header.hard_state
    out.write(
        f"{name} segment {header.sequence} chain={header.chain:08x} term={term} vote={vote:x} commit={commit} "
        f"snapshot={header.snapshot.index} identity={header.identity.hex()}\n"
    )
    group_start = offset
    for record in fmt.read_records(reader, offset, header.chain):
        out.write(f"{record.offset:10d} {_describe(record)}\n")
        offset = record.end
        contents.add(record)
        del contents.entries[:-1]
        if record.type is RecordType.MARKER:
            group_start = offset
    tail = read_tail(reader, group_start)
    rest = len(tail.rstrip(b"\0"))
    if last and end_of_log(name, tail, group_start, offset, header.salt) is not None:
        out.write(f"{group_start:10d} torn tail, {rest} bytes: an unfinished write, which the next start removes\n")
    elif rest:
        raise fmt.CorruptLog(name, offset, "a record is damaged")
    out.write(f"{group_start + rest:10d} end of segment, {reader.size - group_start - rest} bytes free\n")


def _describe(record: LogRecord) -> str:
    if record.type is RecordType.ENTRY:
        term, index, number, data = fmt.decode_entry(record)
        kind = _KINDS.get(number, number)
        shown = repr(data[:SHOWN_BYTES])[1:] + ("…" if len(data) > SHOWN_BYTES else "")
        return f"entry term={term} index={index} kind={kind} bytes={len(data)} crc={record.crc:08x} {shown}"
    if record.type is RecordType.STATE:
        term, vote, commit = fmt.STATE.unpack(record.fields)
        return f"state term={term} vote={vote:x} commit={commit}"
    if record.type in (RecordType.SNAPSHOT, RecordType.RESTORE):
        index, term, _ = fmt.decode_snapshot(record)
        return f"{record.type.name.lower()} index={index} term={term}"
    if record.type is RecordType.IDENTITY:
        return f"identity suffix={record.data.hex()}"
    return "marker: its group is complete"
