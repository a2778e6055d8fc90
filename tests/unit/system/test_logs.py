"""The limit on the log lines that any caller can cause."""

import logging
from pathlib import Path

import pytest

from raftkv.system import logs


def test_a_flood_hides_no_other_statement_of_compiled_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root, outputs = logging.getLogger(), [tmp_path / "a.log", tmp_path / "b.log"]
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr(logging, "raiseExceptions", True)
    level = root.level
    logs.set_up("debug", "text", [str(output) for output in outputs])
    root.setLevel(level)
    # All statements of compiled code seem to be on the line of its caller.
    place = {"name": "raftkv.transport.peer", "levelno": logging.WARNING, "lineno": 1, "created": 0.0}
    for number, message in enumerate(["refused caller %d"] * 2 * logs.BURST_LINES + ["lost member %d"]):
        root.handle(logging.makeLogRecord({**place, "msg": message, "args": (number,)}))
    for message in ["refused a login"] * 2 * logs.BURST_LINES + ["a request failed"]:
        root.handle(logging.makeLogRecord({**place, "msg": message}))
    for handler in root.handlers:
        handler.close()
    for output in outputs:
        assert output.read_text().count("refused caller") == logs.BURST_LINES
        assert "lost member" in output.read_text()
        assert "a request failed" in output.read_text()
