"""Logging to standard streams and files: text for people, or JSON with etcd's field names."""

import json
import logging
import logging.handlers
import sys
import time
from collections import Counter
from collections.abc import Sequence
from typing import TextIO

from raftkv.system import files, systemd
from raftkv.system.token_bucket import TokenBucket

_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING, "error": logging.ERROR}
_NAMES = {level: name for name, level in _LEVELS.items()} | {logging.CRITICAL: "fatal"}
_STDERR = ("default", "stderr", "systemd/journal")
"""etcd's names of outputs that mean stderr here. systemd connects it to the journal."""
_EXPOSED = ("raftkv.transport.", "raftkv.server.gateway.", "raftkv.replica.auth.authentication", "asyncio")
"""Prefixes of the loggers whose code runs for callers without credentials."""
BURST_LINES = 50
"""Lines that one statement of such a logger may write at once."""
LINES_PER_SECOND = 0.1
"""Rate at which it may continue."""
MAX_MESSAGE_CHARACTERS = 1000
"""Length at which its messages are cut, because they may quote the caller."""


def set_up(level: str, log_format: str, outputs: Sequence[str] = ()) -> None:
    """Log everything from `level` (debug, info, warn, error) up, as "text" or "json" lines.

    Each of `outputs` is stderr (the default), stdout, or the path of a file.

    Raises:
        OSError: a file cannot be opened.
    """
    distinct = dict.fromkeys("stderr" if output in _STDERR else output for output in outputs or ("stderr",))
    handlers = [_handler(output) for output in distinct]
    for handler in handlers:
        handler.setFormatter(JsonFormatter() if log_format == "json" else TextFormatter())
        handler.addFilter(_FloodFilter())
    root = logging.getLogger()
    root.handlers[:] = handlers
    root.setLevel(_LEVELS[level])
    # If stderr is broken, logging would otherwise print a traceback to it for every line.
    logging.raiseExceptions = False
    if level != "debug":
        for library in ("asyncio", "grpc"):
            logging.getLogger(library).setLevel(logging.WARNING)


def say(line: str, level: int = logging.ERROR) -> None:
    """Print one of the last lines of `raftkv` on stderr, whatever the settings of the log are."""
    line = f"raftkv: {line}"
    print(systemd.with_priority(line, level) if systemd.is_journal(sys.stderr) else line, file=sys.stderr, flush=True)


def refuse(problem: object) -> int:
    """Say in one line why `raftkv` cannot go on, and return its exit status."""
    say(" ".join(str(problem).split()))
    return 1


def _handler(output: str) -> logging.Handler:
    streams = {"stderr": sys.stderr, "stdout": sys.stdout}
    if output in streams:
        return (_Journal if systemd.is_journal(streams[output]) else logging.StreamHandler)(streams[output])
    return _LogFile(files.path_of_url(output), encoding="utf-8", errors="backslashreplace")


class _FloodFilter(logging.Filter):
    """Limits the lines that any caller can cause, except at the level debug. A later line counts the dropped ones."""

    def __init__(self) -> None:
        super().__init__()
        self._allowances: dict[tuple[str, int, str], TokenBucket] = {}
        self._suppressed: Counter[tuple[str, int, str]] = Counter()

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno <= logging.DEBUG or not record.name.startswith(_EXPOSED):
            return True
        # Compiled code has no frames, so only the format tells its statements apart. The record keeps it for the
        # filters of other outputs. asyncio formats its messages itself, so they differ each time.
        template = vars(record).setdefault("template", "" if record.name == "asyncio" else record.msg)
        statement = record.pathname, record.lineno, template
        allowance = self._allowances.setdefault(statement, TokenBucket(BURST_LINES, LINES_PER_SECOND))
        if not allowance.take(record.created):
            self._suppressed[statement] += 1
            return False
        record.msg, record.args = record.getMessage()[:MAX_MESSAGE_CHARACTERS], ()
        if suppressed := self._suppressed.pop(statement, 0):
            record.fields = {**_fields(record), "suppressed": suppressed}
        return True


class _Journal(logging.StreamHandler[TextIO]):
    """Writes to a stream that is connected to systemd's journal, with the priority of each line."""

    def format(self, record: logging.LogRecord) -> str:
        return systemd.with_priority(super().format(record), record.levelno)


class _LogFile(logging.handlers.WatchedFileHandler):
    """Appends to a file, and creates it again after it has been moved away, for example by logrotate."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            super().emit(record)
        except OSError:
            # The base class lets errors of reopening escape to the caller, where they would stop the member.
            self.handleError(record)


def log_to_files(logger: logging.Logger, line: str) -> None:
    """Log a fatal error to the files only, because it is printed to stderr in another form."""
    record = logger.makeRecord(logger.name, logging.CRITICAL, __file__, 0, line, (), None)
    for handler in logging.getLogger().handlers:
        if isinstance(handler, _LogFile):
            handler.handle(record)


def timestamp(created: float) -> str:
    """Format seconds since the epoch as UTC with microseconds."""
    seconds, microseconds = divmod(round(created * 1_000_000), 1_000_000)
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{microseconds:06d}Z"


def _fields(record: logging.LogRecord) -> dict[str, object]:
    """Return the fields of a log line, given as `extra={"fields": …}`."""
    fields: dict[str, object] = getattr(record, "fields", {})
    return fields


class TextFormatter(logging.Formatter):
    """`time level module: message field=value …`, then the traceback if there is one."""

    def format(self, record: logging.LogRecord) -> str:
        name = record.name.removeprefix("raftkv.")
        level = _NAMES.get(record.levelno, record.levelname.lower())
        line = f"{timestamp(record.created)} {level:5} {name}: {record.getMessage()}"
        line += "".join(f" {field}={value!r}" for field, value in _fields(record).items())
        if record.exc_info:
            line += "\n" + self.formatException(record.exc_info)
        return line


def _caller(record: logging.LogRecord) -> str:
    """Return the file and line of a statement. Compiled code has no frames, so its line is 0."""
    if str(getattr(sys.modules.get(record.name), "__file__", "")).endswith(".so"):
        return f"{record.name.rpartition('.')[2]}.py:0"
    return f"{record.module}.py:{record.lineno}"


class JsonFormatter(logging.Formatter):
    """One JSON object per line: level, ts, caller, msg, the fields of the line, and stacktrace if there is one."""

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "level": _NAMES.get(record.levelno, record.levelname.lower()),
            "ts": timestamp(record.created),
            "caller": _caller(record),
            "msg": record.getMessage(),
            **_fields(record),
        }
        if record.exc_info:
            fields["stacktrace"] = self.formatException(record.exc_info)
        return json.dumps(fields, ensure_ascii=False)


def is_logged(count: int) -> bool:
    """Return True for the 1st, 2nd, 3rd, 5th, 9th, … event, so that a flood of them does not flood the log."""
    return not count & (count - 1)
