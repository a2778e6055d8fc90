"""Passes the log of a member and its supervisor to `logging`, each line in one of the attached processes."""

import json
import logging
import os
import re
from datetime import datetime
from pathlib import Path

from raftkv.supervision.process import read_lines
from raftkv.supervision.run_directory import RunDirectory, open_file
from raftkv.system import files

logger = logging.getLogger("raftkv.embed")

MAX_BYTES = 4 << 20
"""Size above which the log is emptied, once it has been passed on."""
_REASON_BYTES = 64 << 10
"""Size of the end of the log in which the reasons for a wait are looked for."""
_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING, "fatal": logging.CRITICAL}


class LogRelay:
    """Takes new lines from the log file, and logs them."""

    def __init__(self, directory: RunDirectory) -> None:
        self._directory = directory
        self._seen: tuple[int, int] | None = None
        """Size and modification time of the file when it was last read."""

    def relay(self) -> bool:
        """Log the lines that no process has logged yet. Return False if the gate is taken, and leave them for later.

        Raises:
            OSError: the files cannot be read or written.
        """
        try:
            status = self._directory.log.stat()
        except FileNotFoundError:
            return True
        if self._seen == (status.st_size, status.st_mtime_ns):
            return True
        with self._directory.gate() as held:
            if not held:
                return False
            lines = self._take()
        self._seen = status.st_size, status.st_mtime_ns
        # Handlers may be slow, so they run after the gate is released.
        for line in lines:
            record = to_record(line)
            if logger.isEnabledFor(record.levelno):
                logger.handle(record)
        return True

    def _take(self) -> list[str]:
        log, fd = self._directory.log, open_file(self._directory.log_offset)
        try:
            offset = int.from_bytes(files.read_at(fd, 8, 0))
            lines, offset = read_lines(log, offset if offset <= log.stat().st_size else 0)
            # As with logrotate's copytruncate, a line that is written between these two calls is lost.
            if offset > MAX_BYTES and offset == log.stat().st_size:
                os.truncate(log, 0)
                offset = 0
            files.write_at(fd, memoryview(offset.to_bytes(8)), 0)
        finally:
            os.close(fd)
        return lines


def reasons_for_waiting(log: Path) -> list[str]:
    """Return what the current run of a member has last logged about its wait, and about each peer that it lacks."""
    _, size, _ = files.stamp(log) or (0, 0, 0)
    lines, _ = read_lines(log, max(0, size - _REASON_BYTES))
    reasons: dict[str, str] = {}
    for message in (to_record(line).getMessage() for line in lines):
        if re.match(r"(started the member|member restarted) with PID ", message):
            reasons.clear()
        elif re.match(r"raftkv \S+ \(.*\): member ", message):
            # The member has its data now.
            reasons.pop("", None)
        elif match := re.match(r"waiting (?:to|for) |no stream to member (\w+)", message):
            reasons[match[1] or ""] = message.partition(" suppressed=")[0]
        elif match := re.match(r"connected to member (\w+)", message):
            reasons.pop(match[1], None)
    return list(reasons.values())


def to_record(line: str) -> logging.LogRecord:
    """Return the record for a line of `raftkv.system.logs.JsonFormatter`. Any other line is a fatal error or a crash.

    >>> record = to_record('{"level": "warn", "ts": "1970-01-01T00:01:00Z", "caller": "a.py:7", "msg": "slow", "n": 2}')
    >>> record.levelname, record.created, record.lineno, record.getMessage()
    ('WARNING', 60.0, 7, 'slow n=2')
    >>> to_record("raftkv: stopped").levelname
    'ERROR'
    """
    try:
        fields = dict(json.loads(line))
        level = _LEVELS.get(fields.pop("level"), logging.ERROR)
        created = datetime.fromisoformat(fields.pop("ts")).timestamp()
        file, _, number = fields.pop("caller").partition(":")
        message, traceback = fields.pop("msg"), fields.pop("stacktrace", None)
    except ValueError, TypeError, KeyError:
        return logger.makeRecord(logger.name, logging.ERROR, "", 0, line, (), None)
    message += "".join(f" {name}={value!r}" for name, value in fields.items())
    record = logger.makeRecord(logger.name, level, file, int(number), message, (), None)
    record.created, record.msecs, record.exc_text = created, created % 1 * 1000, traceback
    return record
