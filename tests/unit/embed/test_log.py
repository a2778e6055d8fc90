import pytest

from raftkv.embed import _log
from raftkv.supervision.run_directory import RunDirectory


@pytest.fixture
def directory(tmp_path):
    opened = RunDirectory(tmp_path)
    yield opened
    opened.close()


def append(directory, text):
    with directory.log.open("a") as log:
        log.write(text)


def test_each_complete_line_is_logged_by_one_process(directory, caplog):
    first, second = _log.LogRelay(directory), _log.LogRelay(directory)
    for text, relays in (("one\ntw", (first, second)), ("o\n100%\n", (second, first))):
        append(directory, text)
        for relay in relays:
            relay.relay()
    assert caplog.messages == ["one", "two", "100%"]


def test_a_large_log_is_emptied_after_it_was_passed_on(directory, caplog, monkeypatch):
    monkeypatch.setattr(_log, "MAX_BYTES", 5)
    relay = _log.LogRelay(directory)
    for text in ("a long line\n", "end\n"):
        append(directory, text)
        relay.relay()
    assert caplog.messages == ["a long line", "end"]
    assert directory.log.read_text() == "end\n"
