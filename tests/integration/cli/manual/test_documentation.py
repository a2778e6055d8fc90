"""Runs the examples of README and docs/raftctl.md, and longer transcripts, in order, and compares their output."""

import contextlib
import re
import shlex
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cli.output import normal
from tests.integration.cli.terminals import on_terminal
from tests.support.paths import ROOT
from tests.support.programs import stand_in
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment, run
from tests.support.programs.servers import serve
from tests.support.terminal import ERASE_LINE

BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
README = (ROOT / "README.md").read_text()
WITHOUT_OUTPUT = [
    "raftctl watch /registry --prefix --prev-kv",
    "raftctl watch /registry/hello --rev 1 -w json",
    "raftctl watch /registry --prefix -- sh -c 'echo \"$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY\"'",
    "raftctl get /registry --prefix --keys-only --from etcd.db",
    "raftctl du --from backup.db -w json",
    "raftctl hashkv backup.db --rev 1000 -w table",
    "raftctl defrag --data-dir default.raftkv",
    'raftctl backup export file:///mnt/backup before.db --time "10m ago"',
    "raftctl elect /elections/scheduler 10.0.0.1",
    "raftctl elect -l /elections/scheduler",
]
CLIENT_PROGRAM = """
import sys
from raftkv.client import Client, Key, Put

with Client(sys.argv[1]) as client:
    client.put("/registry/hello", "world")
    print(client.get("/registry/hello").value)
    client.txn(when=[Key("jobs/owner").missing], then=[Put("jobs/owner", "ann"), Put("jobs/state", "new")])
    with client.lock("jobs/nightly") as held:  # kept alive until the block ends
        client.put("jobs/done", "1", fence=held)  # written only while the lock is held
    with client.watch(prefix="/registry/") as changes:
        for event in changes:  # resumes after a lost connection, without gaps or repeats
            print(event.key, event.value)
"""
VARYING = [
    (re.compile(r"\b[0-9a-f]{12,16}\b"), "ID"),
    (re.compile(r"\b\d{17,20}\b"), "ID"),
    (re.compile(r"(localhost|127\.0\.0\.1):\d{4,5}"), "ADDRESS"),
    (re.compile(r"\bm0\b"), "default"),
    (re.compile(r"─+"), "─"),
    (re.compile(r" {2,}"), " "),
]


def examples(page: str) -> list[tuple[str, str]]:
    """Return the command lines of a page or a transcript with their output."""
    found = []
    text = (ROOT / page).read_text()
    for block in BLOCK.findall(text) if page.endswith(".md") else [text]:
        for part in block.removeprefix("$ ").split("\n$ "):
            command, _, printed = part.partition("\n")
            found.append((command.removeprefix(".venv/bin/"), printed.rstrip("\n")))
    return found


def normalized(text: str) -> str:
    text = normal(text)
    for pattern, replacement in VARYING:
        text = pattern.sub(replacement, text)
    return text.rstrip("\n")


@pytest.fixture
def live(tmp_path: Path) -> Iterator[str]:
    with serve("raftkv", tmp_path) as endpoint:
        yield endpoint


@pytest.mark.parametrize(
    ("page", "minimum"),
    [
        ("docs/raftctl.md", 13),
        ("tests/integration/cli/manual/transcript.txt", 15),
        ("tests/integration/cli/manual/transcript_of_keys.txt", 9),
    ],
)
def test_examples_with_output(live: str, tmp_path: Path, page: str, minimum: int) -> None:
    assert len(examples(page)) >= minimum
    start = f'raftctl() {{ "{stand_in.raftctl()}" "$@"; }}\n'
    for command, printed in examples(page):
        done = subprocess.run(
            ["sh", "-c", start + command],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=tmp_path,
            env=environment(RAFTCTL_ENDPOINTS=live) if "--endpoints" not in command else environment(),
            timeout=BOUND_SECONDS,
            check=False,
        )
        assert normalized(done.stdout) == normalized(printed), command


def test_the_readme_imports_and_shows_the_registry_in_a_terminal(live: str) -> None:
    """In the output on the page, a line with only "…" stands for one or more lines."""
    assert [command.split()[1] for command, _ in examples("README.md")] == ["import", "get"]
    for command, printed in examples("README.md"):
        with contextlib.chdir(ROOT):
            shown = on_terminal("--endpoints", live, *LONG_TIMEOUTS, *command.split()[1:], with_stdout=True)
        # Progress bars end by erasing their lines.
        text = shown.terminal.rpartition(ERASE_LINE)[2].replace("\r\n", "\n")
        lines = (r"(?:.*\n)+?" if line.strip() == "…" else re.escape(f"{line}\n") for line in printed.splitlines())
        assert (shown.status, bool(re.fullmatch("".join(lines), text))) == (0, True), text
        assert text.replace("\n", "").isprintable()


def test_the_readme_is_short() -> None:
    assert len(README.splitlines()) <= 130


def test_a_member_starts_and_serves_raftctl_without_flags(tmp_path: Path) -> None:
    """The default ports are free in a new network namespace. Its processes end with the shell."""
    isolated = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "sh", "-ec"]
    if not (shutil.which("unshare") and shutil.which("ip")):
        pytest.skip("unshare or ip is not installed")
    if run([*isolated, "ip link set lo up"]).status:
        pytest.skip("not permitted here: a network namespace")
    commands = ["raftctl put /registry/hello world", "raftctl get /registry --prefix"]
    script = [
        *(f'{name}() {{ "{sys.executable}" -m {name} "$@"; }}' for name in ("raftkv", "raftctl")),
        *(f'cd "{tmp_path}"', "ip link set lo up", "raftkv &", *commands),
    ]
    done = run([*isolated, "\n".join(script)], RAFTCTL_COMMAND_TIMEOUT="60s")
    assert (done.status, done.stdout) == (0, b"OK\n/registry/hello\nworld\n"), done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["default.raftkv"]


@pytest.mark.parametrize(
    ("shown", "runs"),
    [
        ("make run", "raftkv"),
        ("make lab", "raftkv lab"),
        ("make cluster ARGS='--members 5'", "raftkv cluster --members 5"),
        ("make partition", "python -m pytest tests/integration/partition/test_partition.py -q -m 'soak or not soak'"),
        (
            "make partition COMPOSE=1",
            "python -m pytest tests/integration/partition/test_compose.py -q -m 'soak or not soak'",
        ),
    ],
)
def test_the_make_targets_of_the_readme(shown: str, runs: str) -> None:
    assert shown in README
    # A make that runs these tests would pass on its own ARGS and COMPILED.
    done = run([*shlex.split(shown), "--dry-run", "-sC", str(ROOT)], MAKEFLAGS="", ARGS="", COMPILED="")
    assert done.stdout.decode().rstrip().rpartition(".venv/bin/")[2] == runs


def test_a_program_with_the_client_shares_keys_with_raftctl(live: str) -> None:
    process = subprocess.Popen(
        [sys.executable, "-u", "-c", CLIENT_PROGRAM, live], stdout=subprocess.PIPE, text=True, env=environment()
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "b'world'\n"
        received = threading.Event()

        def write() -> None:
            # Repeated, because only changes after the start of the watch are shown.
            while not received.wait(0.2):
                raftctl("--endpoints", live, "put", "/registry/hello", "again")

        writing = threading.Thread(target=write)
        writing.start()
        try:
            assert process.stdout.readline() == "/registry/hello b'again'\n"
        finally:
            received.set()
            writing.join()
        assert raftctl("--endpoints", live, "get", "jobs/done", "--print-value-only").stdout == b"1\n"
    finally:
        process.kill()
        process.communicate()


def test_examples_without_output_have_valid_commands_and_flags() -> None:
    """--help prints the help only if all arguments before it are valid."""
    for line in WITHOUT_OUTPUT:
        name, *arguments = shlex.split(line)
        end = arguments.index("--") if "--" in arguments else len(arguments)
        done = raftctl(*arguments[:end], "--help")
        plain = [word for word in arguments[:end] if not word.startswith("-")]
        assert (name, done.status, done.stderr) == ("raftctl", 0, ""), line
        usage = done.stdout.decode().partition("\n")[0]
        assert usage.startswith("Usage: raftctl "), line
        assert any(f" {word} " in usage for word in plain), line
