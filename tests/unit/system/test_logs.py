"""The queue of the log, the limit on the lines that callers can cause, and what callers can put into a line."""

import io
import json
import logging
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from raftkv.server.monitoring import pages
from raftkv.system import log_limit, logs

WAIT_SECONDS = 60.0


class Output(io.StringIO):
    """A standard error that blocks while `open` is not set."""

    def __init__(self) -> None:
        super().__init__()
        self.open, self.reached = threading.Event(), threading.Event()
        self.open.set()

    def write(self, text: str) -> int:
        self.reached.set()
        assert self.open.wait(WAIT_SECONDS)
        return super().write(text)

    def lines(self) -> list[str]:
        assert logs.flush(WAIT_SECONDS)
        return self.getvalue().splitlines()


@pytest.fixture
def output(monkeypatch: pytest.MonkeyPatch) -> Iterator[Output]:
    root, stream = logging.getLogger(), Output()
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr(logging, "raiseExceptions", True)
    level = root.level
    yield stream
    stream.open.set()
    root.setLevel(level)


def direct(output: Output, log_format: str = "text") -> None:
    logs.set_up("debug", log_format, logging.StreamHandler(output))


def queued(output: Output) -> None:
    logs.set_up("debug", "text", logs._LogQueue([logging.StreamHandler(output)]))


def log(message: str, *args: object, at: float = 0.0, name: str = "raftkv.server", **more: object) -> None:
    # All statements of compiled code seem to be on the line of its caller.
    place = {"name": name, "levelno": logging.WARNING, "lineno": 1, "created": at}
    logging.getLogger().handle(logging.makeLogRecord({**place, "msg": message, "args": args, **more}))


class Refusals:
    """A limit with a clock that the test sets."""

    def __init__(self, repeat_seconds: float = 0.0) -> None:
        self.now = 0.0
        self.limit = log_limit.LogLimit(repeat_seconds, lambda: self.now)

    def __call__(self, host: str, times: int = 1, at: float = 0.0, reason: str = "it") -> None:
        self.now = at
        for port in range(times):
            self.limit.log(logging.getLogger("raftkv.transport"), "refused %s", reason, remote=f"{host}:{port}")


@pytest.fixture
def refuse() -> Refusals:
    return Refusals()


def test_lines_beyond_the_queue_are_dropped_and_counted_at_their_place(output: Output) -> None:
    queued(output)
    output.open.clear()
    log("first")
    assert output.reached.wait(WAIT_SECONDS)
    for number in range(logs.MAX_QUEUED_LINES + 7):
        log("line %d", number)
    log("the end", levelno=logging.CRITICAL)
    assert not logs.flush(0.01)
    output.open.set()
    assert len(output.lines()) == logs.MAX_QUEUED_LINES + 3
    log("resumed")
    *_, last, report, fatal, resumed = output.lines()
    assert last.endswith(f"line {logs.MAX_QUEUED_LINES - 1}")
    assert "dropped 7 log lines" in report
    assert (fatal.split(": ")[1], resumed.split(": ")[1]) == ("the end", "resumed")


@pytest.mark.parametrize("error", [OSError("no space left"), MemoryError()])
def test_lines_that_an_output_fails_to_write_are_counted_there(
    output: Output, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    other = Output()
    logs.set_up("debug", "text", logs._LogQueue([logging.StreamHandler(output), logging.StreamHandler(other)]))
    with monkeypatch.context() as patch:
        patch.setattr(output, "write", Mock(side_effect=error))
        for _ in range(3):
            log("lost")
        assert logs.flush(WAIT_SECONDS)
    log("resumed")
    log("again")
    resumed, report, again = output.lines()
    assert ("resumed" in resumed, "dropped up to 3 log lines" in report, "again" in again) == (True, True, True)
    assert len(other.lines()) == 5


def test_an_error_in_the_thread_loses_no_later_line(output: Output, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs._LogQueue, "_report", Mock(side_effect=MemoryError))
    queued(output)
    with monkeypatch.context() as patch:
        patch.setattr(logs, "MAX_QUEUED_LINES", 0)
        log("dropped")
        assert logs.flush(WAIT_SECONDS)
    log("later")
    assert [line.split(": ")[1] for line in output.lines()] == ["later"]


def test_the_last_line_needs_no_new_thread(output: Output, monkeypatch: pytest.MonkeyPatch) -> None:
    queued(output)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", output)
        patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        logs.say("goodbye")
    assert output.lines() == ["raftkv: goodbye"]


def test_the_last_line_follows_the_log(output: Output, monkeypatch: pytest.MonkeyPatch) -> None:
    queued(output)
    monkeypatch.setattr(sys, "stderr", output)
    monkeypatch.setattr(logs, "EXIT_SECONDS", WAIT_SECONDS)
    monkeypatch.setattr(output.open, "wait", lambda _: time.sleep(0.002) or True)
    for number in range(100):
        log("line %d", number)
    logs.say("goodbye")
    assert output.lines()[100:] == ["raftkv: goodbye"]


def test_warnings_and_errors_of_finalizers_pass_through_the_queue() -> None:
    program = """
import warnings
from raftkv.system import logs
class Broken:
    def __del__(self):
        raise ValueError("in a finalizer")
logs.set_up_queued("info", "json", ["stdout"])
warnings.warn("outdated")
Broken()
logs.flush(60)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    warning, error = map(json.loads, done.stdout.splitlines())
    assert ("outdated" in warning["msg"], "in a finalizer" in error["stacktrace"], done.stderr) == (True, True, "")


@pytest.mark.parametrize("name", ["raftkv.transport.http", "raftkv.load.evictor", pages.logger.name])
def test_a_flood_hides_no_other_statement_of_compiled_code(output: Output, name: str) -> None:
    direct(output)
    for number, message in enumerate(["refused caller %d"] * 2 * log_limit.BURST_LINES + ["lost member %d"]):
        log(message, number, name=name)
    assert len(output.lines()) == log_limit.BURST_LINES + 1
    assert "lost member" in output.lines()[-1]


def test_the_limit_of_a_host_recovers_and_counts_what_it_has_suppressed(output: Output, refuse: Refusals) -> None:
    direct(output)
    refuse("noisy", 1000)
    refuse("calm")
    refuse("noisy", 1000, at=1 / log_limit.LINES_PER_SECOND)
    assert [line.partition("refused it ")[2] for line in output.lines()[log_limit.BURST_LINES :]] == [
        "remote='calm:0'",
        f"remote='noisy:0' suppressed={1000 - log_limit.BURST_LINES}",
    ]
    refuse("noisy", 1000, at=log_limit.BURST_LINES / log_limit.LINES_PER_SECOND + 100)
    assert len(output.lines()) == 2 * log_limit.BURST_LINES + 2


def test_an_unchanged_line_is_repeated_rarely_with_any_handler(caplog: pytest.LogCaptureFixture) -> None:
    refuse = Refusals(repeat_seconds=60)
    for at in (0, 59, 60):
        refuse("noisy", 100, at)
        refuse("calm", at=at)
    refuse("calm", at=61, reason="another")
    assert [(one.msg, *vars(one)["fields"].values()) for one in caplog.records] == [
        ("refused it", "noisy:0"),
        ("refused it", "calm:0"),
        ("refused it", "noisy:0"),
        ("refused it", "calm:0"),
        ("refused another", "calm:0"),
    ]


def test_a_flapping_peer_hides_no_other(output: Output) -> None:
    direct(output)
    for peer in [0xA] * 1000 + [0xB]:
        log("no stream to member %x: %s", peer, "reset", name="raftkv.transport.peer.transport")
    assert len(output.lines()) == log_limit.BURST_LINES + 1
    assert "member b" in output.lines()[-1]


def test_many_noisy_hosts_hide_no_new_one(output: Output, refuse: Refusals) -> None:
    direct(output)
    for host in range(100):
        refuse(f"noisy{host}", 2 * log_limit.BURST_LINES)
    refuse("calm")
    assert len(output.lines()) == 100 + log_limit.TOTAL_BURST_LINES + 1
    assert "calm" in output.lines()[-1]


def test_lines_and_memory_are_bounded_for_any_number_of_hosts(output: Output, refuse: Refusals) -> None:
    direct(output)
    seconds = 100
    for host in range(100 * seconds):
        refuse(f"host{host}", 2, at=host / 100)
    assert len(output.lines()) <= 2 * (log_limit.TOTAL_BURST_LINES + seconds * log_limit.TOTAL_LINES_PER_SECOND)
    assert len(vars(refuse.limit)["_sources"]) == log_limit.MAX_SOURCES


@pytest.mark.parametrize("log_format", ["text", "json"])
@pytest.mark.parametrize("separator", ["\n", "\r", "\x0b", "\x85", "\u2028", "\x1b[1G"])
def test_a_caller_cannot_begin_a_line(output: Output, log_format: str, separator: str) -> None:
    """Guarantees: honest-logs."""
    direct(output, log_format)
    name = f"ann{separator}forged"
    log("user %s", name, fields={"key": name}, exc_info=(ValueError, ValueError(name), None))
    (first,) = output.lines()
    assert first.isprintable()
    if log_format == "json":
        assert (json.loads(first)["msg"], json.loads(first)["key"]) == (f"user {name}", name)
    else:
        assert first.count("forged") == 3
