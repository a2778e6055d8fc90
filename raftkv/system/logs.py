"""Logging to standard streams and files: text for people, or JSON with etcd's field names.

A member never waits for its log: a thread writes the lines, and a bounded queue holds them until then.
"""

import contextlib
import json
import logging
import logging.handlers
import queue
import sys
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, TextIO

from raftkv.system import files, systemd, terminal
from raftkv.system.log_limit import LogLimit

_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warn": logging.WARNING, "error": logging.ERROR}
_NAMES = {level: name for name, level in _LEVELS.items()} | {logging.CRITICAL: "fatal"}
_STDERR = ("default", "stderr", "systemd/journal")
"""etcd's names of outputs that mean stderr here. systemd connects it to the journal."""
MAX_QUEUED_LINES = 2048
"""Maximum number of lines that wait to be written."""
EXIT_SECONDS = 2.0
"""Maximum wait for the last lines before an exit."""


def set_up(level: str, log_format: str, handler: logging.Handler | None = None) -> None:
    """Log everything from `level` (debug, info, warn, error) up, as "text" or "json" lines.

    Without `handler`, each call writes to stderr and waits, which suits only a process whose stderr is a file.
    """
    handler = handler or _output("stderr")
    handler.setFormatter(JsonFormatter() if log_format == "json" else TextFormatter())
    handler.addFilter(LogLimit())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(_LEVELS[level])
    # If stderr is broken, logging would otherwise print a traceback to it for every line.
    logging.raiseExceptions = False
    if level != "debug":
        for library in ("asyncio", "grpc"):
            logging.getLogger(library).setLevel(logging.WARNING)


def set_up_queued(level: str, log_format: str, outputs: Sequence[str]) -> None:
    """Log as `set_up` does, but through a queue. Call `flush` before the process exits.

    Each of `outputs` is stderr (the default), stdout, or the path of a file.

    Raises:
        OSError: a file cannot be opened.
    """
    distinct = dict.fromkeys("stderr" if output in _STDERR else output for output in outputs or ("stderr",))
    set_up(level, log_format, _LogQueue([_output(name) for name in distinct]))
    # Python would print warnings and the errors of finalizers to stderr, from within the event loop.
    logging.captureWarnings(True)
    sys.unraisablehook = lambda lost: logging.getLogger("raftkv").error(
        "%s: %r", lost.err_msg or "Exception ignored in", lost.object, exc_info=lost.exc_value
    )


def flush(seconds: float = EXIT_SECONDS) -> bool:
    """Wait until all lines so far are written. Return False if that takes longer than `seconds`."""
    return all(one.drain(seconds) for one in logging.getLogger().handlers if isinstance(one, _LogQueue))


def say(line: str, level: int = logging.ERROR) -> None:
    """Print one of the last lines of `raftkv` on stderr, after the log and whatever its settings are.

    It waits up to `EXIT_SECONDS` for the log, and as long again for the line.
    """
    flush(EXIT_SECONDS)
    line = terminal.one_line(f"raftkv: {line}")
    line = systemd.with_priority(line, level) if systemd.is_journal(sys.stderr) else line
    # The log's thread may be stuck at another output.
    write = partial(print, line, file=sys.stderr, flush=True)
    printing = threading.Thread(target=write, daemon=True)
    try:
        printing.start()
    except RuntimeError:
        # A lack of threads or memory may be the very reason for the exit.
        write()
    else:
        printing.join(EXIT_SECONDS)


def refuse(problem: object) -> int:
    """Say in one line why `raftkv` cannot go on, and return its exit status."""
    say(terminal.joined(str(problem)))
    return 1


def _output(name: str) -> logging.Handler:
    streams = {"stderr": sys.stderr, "stdout": sys.stdout}
    if name not in streams:
        # This handler creates the file again after it has been moved away, for example by logrotate.
        return logging.handlers.WatchedFileHandler(files.path_of_url(name), encoding="utf-8", errors="backslashreplace")
    handler = (_Journal if systemd.is_journal(streams[name]) else logging.StreamHandler)(streams[name])
    handler.addFilter(lambda record: not hasattr(record, "files_only"))
    return handler


def _raise_again(record: logging.LogRecord) -> None:
    """Replace `Handler.handleError`, which hides the error that is being handled."""
    raise


class _LogQueue(logging.handlers.QueueHandler):
    """Formats lines and queues them for a thread. Once full, it takes only fatal lines until the thread catches up."""

    def __init__(self, outputs: Sequence[logging.Handler]) -> None:
        # A bounded `queue.Queue` would deadlock if a finalizer logged while its thread holds the queue's lock.
        self._waiting: queue.SimpleQueue[Any] = queue.SimpleQueue()
        super().__init__(self._waiting)
        self._dropped = 0
        self._outputs = outputs
        self._failures: Counter[logging.Handler] = Counter()
        """Number of lines that each output has failed to write since its last report."""
        for output in outputs:
            output.handleError = _raise_again  # type: ignore[method-assign]
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.CRITICAL or (not self._dropped and self._waiting.qsize() < MAX_QUEUED_LINES):
            super().emit(record)
            return
        self._dropped += 1
        if self._dropped == 1:
            self._waiting.put(self._report_dropped)

    def _run(self) -> None:
        """Write the records in the queue, and call the functions between them."""
        while True:
            # An exception, such as a lack of memory, would end the thread and lose all later lines.
            with contextlib.suppress(Exception):
                item = self._waiting.get()
                item() if callable(item) else self._write(item)

    def _write(self, record: logging.LogRecord) -> None:
        for output in self._outputs:
            try:
                if output.handle(record) and self._failures[output]:
                    # The buffer of a stream may have kept the first of these lines.
                    output.handle(self._report(f"up to {self._failures[output]}", "this output failed: check its disk"))
                    del self._failures[output]
            except Exception:
                self._failures[output] += 1

    def _report(self, count: object, reason: str) -> logging.LogRecord:
        message = f"dropped {count} log lines, because {reason}"
        record: logging.LogRecord = self.prepare(
            logging.LogRecord(__name__, logging.WARNING, __file__, 0, message, (), None)
        )
        return record

    def _report_dropped(self) -> None:
        self.acquire()
        dropped, self._dropped = self._dropped, 0
        self.release()
        self._write(self._report(dropped, "an output was blocked or too slow: check the reader of the log"))

    def drain(self, seconds: float) -> bool:
        """Wait until the writer has passed the current end of the queue. Return False after `seconds`."""
        passed = threading.Event()
        self._waiting.put(passed.set)
        return passed.wait(seconds)


class _Journal(logging.StreamHandler[TextIO]):
    """Writes to a stream that is connected to systemd's journal, with the priority of each line."""

    def format(self, record: logging.LogRecord) -> str:
        return systemd.with_priority(super().format(record), record.levelno)


def log_to_files(logger: logging.Logger, line: str) -> None:
    """Log a fatal error to the files only, because it is printed to stderr in another form."""
    logger.critical(line, extra={"files_only": True})


def timestamp(created: float) -> str:
    """Format seconds since the epoch as UTC with microseconds."""
    seconds, microseconds = divmod(round(created * 1_000_000), 1_000_000)
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds)) + f".{microseconds:06d}Z"


def _fields(record: logging.LogRecord) -> dict[str, object]:
    """Return the fields of a log line, given as `extra={"fields": …}`."""
    fields: dict[str, object] = getattr(record, "fields", {})
    return fields


class TextFormatter(logging.Formatter):
    """`time level module: message field=value …`, then the traceback if there is one. Newlines are escaped."""

    def format(self, record: logging.LogRecord) -> str:
        name = record.name.removeprefix("raftkv.")
        level = _NAMES.get(record.levelno, record.levelname.lower())
        line = f"{timestamp(record.created)} {level:5} {name}: {record.getMessage()}"
        line += "".join(f" {field}={value!r}" for field, value in _fields(record).items())
        if record.exc_info:
            line += f" {self.formatException(record.exc_info)}"
        # Messages and errors may quote a caller, who must not be able to begin a line or to control a terminal.
        return terminal.one_line(line)


def json_line(fields: Mapping[str, object], separators: tuple[str, str] | None = None) -> str:
    """Return a record as JSON that is one line for any reader. Some also end a line at U+0085 or U+2028."""
    line = json.dumps(fields, ensure_ascii=False, separators=separators)
    return line if line.isprintable() else json.dumps(fields, separators=separators)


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
        return json_line(fields)
