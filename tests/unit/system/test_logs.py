"""The queue of the log, the limit on the lines that callers can cause, and what callers can put into a line."""

import io
import json
import logging
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

import pytest

from raftkv.system import logs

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


def refuse(host: str, times: int = 1, at: float = 0.0) -> None:
    for port in range(times):
        log("refused", at=at, fields={"remote": f"{host}:{port}"})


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


@pytest.mark.parametrize("name", ["raftkv.transport.peer", "raftkv.load.evictor"])
def test_a_flood_hides_no_other_statement_of_compiled_code(output: Output, name: str) -> None:
    direct(output)
    for number, message in enumerate(["refused caller %d"] * 2 * logs.BURST_LINES + ["lost member %d"]):
        log(message, number, name=name)
    assert len(output.lines()) == logs.BURST_LINES + 1
    assert "lost member" in output.lines()[-1]


def test_the_limit_of_a_host_recovers_and_counts_what_it_has_suppressed(output: Output) -> None:
    direct(output)
    refuse("noisy", 1000)
    refuse("calm")
    refuse("noisy", 1000, at=1 / logs.LINES_PER_SECOND)
    assert [line.partition("refused ")[2] for line in output.lines()[logs.BURST_LINES :]] == [
        "remote='calm:0'",
        f"remote='noisy:0' suppressed={1000 - logs.BURST_LINES}",
    ]
    refuse("noisy", 1000, at=logs.BURST_LINES / logs.LINES_PER_SECOND + 100)
    assert len(output.lines()) == 2 * logs.BURST_LINES + 2


def test_many_noisy_hosts_hide_no_new_one(output: Output) -> None:
    direct(output)
    for host in range(100):
        refuse(f"noisy{host}", 2 * logs.BURST_LINES)
    refuse("calm")
    assert len(output.lines()) == 100 + logs.TOTAL_BURST_LINES + 1
    assert "calm" in output.lines()[-1]


def test_lines_and_memory_are_bounded_for_any_number_of_hosts(output: Output) -> None:
    direct(output)
    seconds = 100
    for host in range(100 * seconds):
        refuse(f"host{host}", 2, at=host / 100)
    assert len(output.lines()) <= 2 * (logs.TOTAL_BURST_LINES + seconds * logs.TOTAL_LINES_PER_SECOND)
    (limit,) = logging.getLogger().handlers[0].filters
    assert len(vars(limit)["_sources"]) == logs.MAX_SOURCES


@pytest.mark.parametrize("log_format", ["text", "json"])
@pytest.mark.parametrize("separator", ["\n", "\r", "\x0b", "\x85", "\u2028", "\x1b[1G"])
def test_a_caller_cannot_begin_a_line(output: Output, log_format: str, separator: str) -> None:
    direct(output, log_format)
    name = f"ann{separator}forged"
    log("user %s", name, fields={"key": name}, exc_info=(ValueError, ValueError(name), None))
    first, *traceback = output.lines()
    assert all(line.isprintable() for line in (first, *traceback))
    assert all(line.startswith("  ") for line in traceback)
    if log_format == "json":
        assert (json.loads(first)["msg"], json.loads(first)["key"]) == (f"user {name}", name)
    else:
        assert first.count("forged") == 2
