"""Generates the reference from the code. A page asks for a part with a line such as `<!-- generated: metrics -->`."""

import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial

import click

import raftkv.main
from raftctl.main import raftctl
from raftkv.testing import MemberGroup

_SCRAPE_SECONDS = 60


def filled(page: str) -> str:
    """Return a page with its generated parts.

    Raises:
        KeyError: the page names an unknown part.
    """
    return re.sub(r"^<!-- generated: (.+) -->$", lambda line: "\n".join(_PARTS[line[1]]()), page, flags=re.MULTILINE)


def _help(heading: str, text: str) -> str:
    return f"{heading}\n\n```text\n{text.rstrip()}\n```\n"


def _server_commands() -> Iterator[str]:
    for words in map(str.split, ("", *raftkv.main.COMMANDS)):
        text = subprocess.check_output([sys.executable, "-m", "raftkv", *words, "--help"], text=True)
        yield _help(" ".join(["##" + "#" * len(words), "raftkv", *words]), text)


def _client_commands(command: click.Command, name: str, parent: click.Context | None = None) -> Iterator[str]:
    context = click.Context(command, parent, name, terminal_width=100, **command.context_settings)
    yield _help(f"{'###' if parent else '##'} {context.command_path}", context.get_help())
    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            if (inner := command.get_command(context, word)) and not inner.hidden:
                yield from _client_commands(inner, word, context)


def _global_flags() -> Iterator[str]:
    text = subprocess.check_output([sys.executable, "-m", "raftctl", "options"], text=True)
    yield _help("## Global flags of raftctl", text)


def _metrics() -> Iterator[str]:
    """Scrape a real member that has every optional metric."""
    with (
        tempfile.TemporaryDirectory() as archive,
        MemberGroup(1, flags=["--metrics", "extensive", "--backup-url", f"file://{archive}"]) as group,
    ):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{group.endpoints}/metrics", timeout=_SCRAPE_SECONDS) as response:
            text = response.read().decode()
    yield "| name | type | description |\n|---|---|---|"
    for name, description, kind in sorted(re.findall(r"^# HELP (\S+) (.*)\n# TYPE \1 (\w+)$", text, re.MULTILINE)):
        yield f"| `{name}` | {kind} | {description} |"


_PARTS: dict[str, Callable[[], Iterator[str]]] = {
    "raftkv --help": _server_commands,
    "raftctl --help": partial(_client_commands, raftctl, "raftctl"),
    "raftctl options": _global_flags,
    "metrics": _metrics,
}
