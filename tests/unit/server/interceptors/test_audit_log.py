"""The file of the audit log: complete lines in order, none of them lost silently."""

import asyncio
import contextlib
import errno
import json
import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftkv.server.interceptors import audit_log
from raftkv.server.interceptors.audit_log import AuditLog, RotatingFile
from raftkv.system import files


def lines(*files: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for file in files for line in file.read_text().splitlines()]


class Thread:
    """Runs functions when the test calls `step`."""

    def __init__(self) -> None:
        self.work: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []

    def run(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        self.work.append((work, done))

    def step(self) -> None:
        work, done = self.work.pop(0)
        error: BaseException | None = None
        try:
            work()
        except OSError as raised:
            error = raised
        done(error)


def test_only_the_owner_can_read_the_file(tmp_path: Path) -> None:
    RotatingFile(str(tmp_path / "a"), max_bytes=100, backups=1).close()
    assert os.stat(tmp_path / "a").st_mode & 0o777 == 0o600


def test_files_are_rotated_by_size_and_the_oldest_is_deleted(tmp_path: Path) -> None:
    path = tmp_path / "a"
    file = RotatingFile(str(path), max_bytes=10, backups=2)
    for number in range(8):
        file.append(b"%d...\n" % number)
    file.close()
    found = [(tmp_path / name).read_text().split() for name in ("a.2", "a.1", "a")]
    assert found == [["2...", "3..."], ["4...", "5..."], ["6...", "7..."]]
    assert len(list(tmp_path.iterdir())) == 3


def test_a_rotation_that_is_retried_loses_no_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, rename = str(tmp_path / "a"), files.rename

    def refuse_the_open_file(source: str, target: str) -> None:
        if source == path:
            raise PermissionError(source)
        rename(source, target)

    with contextlib.closing(RotatingFile(path, max_bytes=1, backups=3)) as file:
        for number in range(4):
            file.append(b"%d" % number)
        with monkeypatch.context() as patch:
            patch.setattr(files, "rename", refuse_the_open_file)
            for _ in range(3):
                with pytest.raises(PermissionError):
                    file.append(b"4")
        file.append(b"4")
    assert [(tmp_path / name).read_text() for name in ("a.3", "a.2", "a.1", "a")] == ["1", "2", "3", "4"]


def test_an_existing_file_is_continued(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_bytes(b"12345678\n")
    file = RotatingFile(str(path), max_bytes=10, backups=1)
    file.append(b"new\n")
    file.close()
    assert (tmp_path / "a.1").read_bytes() == b"12345678\n"
    assert path.read_bytes() == b"new\n"


def test_without_backups_the_old_file_is_deleted(tmp_path: Path) -> None:
    file = RotatingFile(str(tmp_path / "a"), max_bytes=5, backups=0)
    file.append(b"one\n")
    file.append(b"two\n")
    file.close()
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("a", b"two\n")]


def test_a_new_file_replaces_one_that_was_moved_away(tmp_path: Path) -> None:
    path = tmp_path / "a"
    file = RotatingFile(str(path), max_bytes=1000, backups=1)
    file.append(b"one\n")
    path.rename(tmp_path / "moved")
    file.append(b"two\n")
    file.close()
    assert (tmp_path / "moved").read_bytes() == b"one\n"
    assert path.read_bytes() == b"two\n"


def test_a_partial_write_is_undone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "a"
    file = RotatingFile(str(path), max_bytes=1000, backups=1)
    file.append(b"one\n")
    real, space = os.write, [2]

    def write(number: int, data: bytes) -> int:
        if not space[0]:
            raise OSError(errno.ENOSPC, "No space left on device")
        size = min(space[0], len(data))
        space[0] -= size
        return real(number, bytes(data)[:size])

    monkeypatch.setattr(os, "write", write)
    with pytest.raises(OSError, match="No space"):
        file.append(b"two\n")
    assert path.read_bytes() == b"one\n"
    space[0] = 100
    file.append(b"two\n")
    file.close()
    assert path.read_bytes() == b"one\ntwo\n"


async def test_calls_are_refused_and_no_line_is_lost_while_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_log, "RETRY_SECONDS", 0.0)
    with caplog.at_level(logging.WARNING):
        path = tmp_path / "a"
        file, thread = RotatingFile(str(path), max_bytes=1000, backups=1), Thread()
        log = AuditLog(file, thread.run, clock=lambda: 0.0)
        real = os.write

        def full(number: int, data: bytes) -> int:
            raise OSError(errno.ENOSPC, "No space left on device")

        monkeypatch.setattr(os, "write", full)
        assert log.admits()
        log.add({"n": 1})
        thread.step()
        assert not log.admits()
        assert not log.admits()
        log.add({"n": 2})  # belongs to a call that began earlier
        while not thread.work:
            await asyncio.sleep(0)
        monkeypatch.setattr(os, "write", real)
        thread.step()
        assert log.admits()
        log.add({"n": 3})
        while thread.work:
            thread.step()
        await log.close()
        file.close()
        written = [line.get("n", line.get("refused")) for line in lines(path)]
        assert written == [1, 2, 2, 3], "the second 2 is the number of refused calls"
    assert [record.message for record in caplog.records] == [
        "cannot write the audit log, refusing calls until it works again: [Errno 28] No space left on device",
        "the audit log works again; 2 calls were refused in the meantime",
    ]


async def test_lines_keep_their_order_across_a_failed_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_log, "RETRY_SECONDS", 0.0)
    path = tmp_path / "a"
    file, thread = RotatingFile(str(path), max_bytes=1000, backups=1), Thread()
    log = AuditLog(file, thread.run, clock=lambda: 0.0)
    log.add({"n": 1})
    log.add({"n": 2})
    _, done = thread.work.pop()
    done(OSError(errno.ENOSPC, "No space left on device"))
    while not thread.work:
        await asyncio.sleep(0)
    thread.step()
    file.close()
    assert [line["n"] for line in lines(path)] == [1, 2]


async def test_calls_are_refused_when_the_buffer_is_full(tmp_path: Path) -> None:
    file, thread = RotatingFile(str(tmp_path / "a"), max_bytes=1 << 20, backups=1), Thread()
    log = AuditLog(file, thread.run, max_waiting_bytes=1000, clock=lambda: 0.0)
    admitted = 0
    while log.admits():
        log.add({"n": "x" * 100})
        admitted += 1
    assert admitted == 7
    thread.step()
    thread.step()
    assert log.admits()
    file.close()


async def test_lines_that_cannot_be_written_at_exit_go_to_the_log_of_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_log, "AUDIT_CLOSE_SECONDS", 0.01)
    file, thread = RotatingFile(str(tmp_path / "a"), max_bytes=1000, backups=1), Thread()
    log = AuditLog(file, thread.run, clock=lambda: 0.0)
    log.add({"n": 1})
    _, done = thread.work.pop()
    done(OSError(errno.ENOSPC, "No space left on device"))
    await log.close()
    file.close()
    assert 'missing from the audit log: {"ts":"1970-01-01T00:00:00.000000Z","n":1}' in caplog.text


async def test_a_write_that_hangs_at_exit_is_reported_with_the_calls_that_it_kept_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_log, "AUDIT_CLOSE_SECONDS", 0.01)
    file = RotatingFile(str(tmp_path / "a"), max_bytes=1000, backups=1)
    log = AuditLog(file, Thread().run, max_waiting_bytes=1, clock=lambda: 0.0)
    log.add({"n": 1})
    assert not log.admits()
    await log.close()
    file.close()
    assert [text.partition('Z",')[2] for text in caplog.messages] == ['"n":1}', '"event":"gap","refused":1}']


@pytest.mark.parametrize("key", ["a\nb", "a\x85b", "a\u2028b", "a\u2029b", "a\udcffb", "é"])
def test_a_record_is_one_line_for_any_reader(key: str) -> None:
    """Guarantees: honest-logs."""
    (line,) = audit_log._encode(0, {"key": key}).decode().splitlines()
    assert (json.loads(line)["key"], line.isprintable()) == (key, True)
