"""A shell receives exactly the words of a suggested command, wherever the command is printed."""

import logging
import os
import random
import shutil
import socket
import subprocess

import pytest

from raftkv.system import logs, systemd
from raftkv.system.quoting import Operand, command

PIECES = [*" '\"\\`$!*?~#;&|<>{}=-\n\r\t\x1b\x7f\x85\xa0\u2028\udcffé山a7", "$(echo MARK)", "  ", "=sh"]
SUGGESTION = command("raftctl", "get", "a  b")


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_a_shell_receives_the_words(shell: str) -> None:
    """Guarantees: inert-input."""
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    choose = random.Random(1)
    words = ["".join(choose.choices(PIECES, k=choose.randrange(6))) for _ in range(1000)]
    line = command("printf", r"%s\0", *words)
    assert line.isprintable()
    received = subprocess.run([shell, "-c", line], capture_output=True, check=True).stdout
    assert received.split(b"\0")[:-1] == list(map(os.fsencode, words))


def test_operands_move_only_if_one_would_be_a_flag() -> None:
    assert command("x", Operand("a"), "--y", Operand(b"b")) == "x a --y b"
    assert command("x", Operand("a"), "--y", Operand(b"-b")) == "x --y -- a -b"


def test_a_refusal_is_one_line_and_keeps_the_spaces_of_a_command(capsys: pytest.CaptureFixture[str]) -> None:
    logs.refuse(f"a\u2028b:\n  run `{SUGGESTION}`")
    logs.say("a\nb", logging.INFO)
    assert capsys.readouterr().err == f"raftkv: a\\u2028b: run `{SUGGESTION}`\nraftkv: a\\nb\n"


def test_the_status_for_systemd_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[bytes] = []
    monkeypatch.setenv("NOTIFY_SOCKET", "unused")
    monkeypatch.setattr(socket.socket, "sendto", lambda _, data, address: sent.append(data))
    systemd.notify(f"m\x1b\r\udcff\nREADY=1 {SUGGESTION}")
    assert sent == [rf"STATUS=m\x1b\r\xff READY=1 {SUGGESTION}".encode()]
