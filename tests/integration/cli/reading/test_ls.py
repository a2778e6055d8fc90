"""`raftctl ls` and the completion of keys, with real members of raftkv and etcd."""

import json
import shutil
import socket
from pathlib import Path

import pytest

from raftkv.admin.browse import tree
from raftkv.client import AsyncClient, Client, Put
from raftkv.protocol.prefix import common_prefix
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.integration.cli.shells import bash
from tests.support.faults.interceptor import Interceptor
from tests.support.programs import in_process, stand_in
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import serve
from tests.support.users import CHEAP, PASSWORD, set_up


def fill(keys: Keys, names: list[str], value: bytes = b"") -> None:
    for start in range(0, len(names), 100):
        keys.client.txn(then=[Put(keys.prefix + name, value) for name in names[start : start + 100]])


def listed(keys: Keys, name: str, *flags: str) -> list[str]:
    return [line.strip() for line in keys.lines(keys.run("ls", keys.prefix + name, *flags))]


@ALSO_ON_ETCD
def test_one_level_is_listed_with_counts(keys: Keys) -> None:
    fill(keys, ["pods", "pods/a/1", "pods/a/2", "pods/b", "pods-old/x", "\x1b[2J\n\udcff"])
    then = keys.revision()
    assert listed(keys, "") == [r"1  \x1b[2J\n\xff", "1  pods", "1  pods-old/", "3  pods/"]
    assert listed(keys, "pods/") == ["2  pods/a/", "1  pods/b"]
    assert listed(keys, "pods") == ["1  pods", "2  pods/a/", "1  pods/b"]
    assert listed(keys, "pods-") == ["1  pods-old/"]
    assert list(map(json.loads, listed(keys, "pods/a", "-w", "json"))) == [
        {"name": "pods/a/1", "keys": 1},
        {"name": "pods/a/2", "keys": 1},
    ]
    keys.delete()
    assert keys.run("ls", keys.prefix) == (0, b"", f"No key begins with {keys.prefix}.\n")
    assert listed(keys, "pods/", f"--rev={then}") == ["2  pods/a/", "1  pods/b"]
    assert keys.run("ls").stdout == b"      1  tests\n"


@ALSO_ON_ETCD
def test_neither_values_nor_the_keys_of_large_folders_are_read(keys: Keys) -> None:
    fill(keys, [f"{folder}/{number}" for folder in "ab" for number in range(1000)], bytes(1000))
    with Interceptor(keys.endpoint) as proxy:
        assert keys.lines(keys.run("ls", keys.prefix, endpoint=proxy.endpoint)) == ["   1000  a/", "   1000  b/"]
    assert proxy.response_bytes < 10_000


async def test_pages_grow_and_survive_compactions(keys: Keys) -> None:
    names = [f"{number:04}" for number in range(1500)]
    fill(keys, names)
    pages = []
    async with AsyncClient(keys.endpoint, timeout=CALL_SECONDS) as client:
        async for page in tree.all_children(client, keys.prefix.encode()):
            pages.append(page)
            await client.admin.compact(await client.put("tests", ""))
    assert [name.decode() for page in pages for name in page.children] == names
    assert [len(page.children) for page in pages] == [100, 200, 400, 800]


def test_a_user_needs_only_the_permission_for_the_folder(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path, flags=CHEAP) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        client.put("/ann/a", "1")
        set_up(client)
        ann = ("--endpoints", endpoint, *LONG_TIMEOUTS, "--user", "ann", "--password", PASSWORD)
        assert in_process.raftctl(*ann, "ls", "/ann").stdout == b"      1  /ann/a\n"
        assert in_process.raftctl(*ann, "ls", "/bob").stderr == "Error: etcdserver: permission denied\n"
        assert in_process.raftctl(*ann, "history", "/ann/a").stdout.endswith(b"The history is complete.\n")


def offered(endpoint: str, line: str, timeout: str = "60s") -> list[str]:
    """Return what click's protocol offers for the last word of a line."""
    words = {"COMP_WORDS": f"raftctl {line}", "COMP_CWORD": str(line.count(" ") + 1)}
    settings = {"RAFTCTL_ENDPOINTS": endpoint, "RAFTCTL_COMMAND_TIMEOUT": timeout}
    result = in_process.raftctl(_RAFTCTL_COMPLETE="bash_complete", **words, **settings)
    assert (result.status, result.stderr) == (0, "")
    return [reply.removeprefix("plain,") for reply in result.stdout.decode().split()]


def test_only_arguments_that_are_keys_are_completed(keys: Keys) -> None:
    fill(keys, ["pods/a", "pods/b/1", "ports", "po\x1b"])
    start = keys.prefix + "po"
    for command in ("get", "get --prefix", "get -w json a", "history", "export", "role grant-permission r read"):
        assert offered(keys.endpoint, f"{command} {start}") == [f"{start}ds/", f"{start}rts"], command
    assert offered(keys.endpoint, f"ls {start}d") == [f"{start}ds/", f"{start}ds/a", f"{start}ds/b/"]
    for command in ("put key", "get --limit", "lease revoke", "get --user ann"):
        assert offered(keys.endpoint, f"{command} {start}") == [], command


def test_an_incomplete_list_makes_the_shell_insert_nothing(keys: Keys) -> None:
    fill(keys, [*(f"a{number:04}" for number in range(1600)), "b"])
    names = offered(keys.endpoint, f"get {keys.prefix}")
    shared = common_prefix(min(names).encode(), max(names).encode()).decode()
    assert (shared, keys.prefix + "b" in names) == (keys.prefix, False)


def test_a_silent_server_offers_nothing() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert offered(f"127.0.0.1:{silent.getsockname()[1]}", "get /", timeout="200ms") == []


SHELLS = {
    "bash": ("--norc", "source <(raftctl completion bash)"),
    "zsh": ("--no-rcs", "raftctl completion zsh > _raftctl; fpath+=($PWD); autoload compinit; compinit -u"),
    "fish": ("--no-config", "raftctl completion fish | source"),
}
"""The flag that skips each shell's configuration, and the line that installs the completion."""


@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_keys(keys: Keys, tmp_path: Path, shell: str) -> None:
    if not shutil.which(shell):
        pytest.skip(f"needs {shell}")
    flag, setup = SHELLS[shell]
    # Without this directory, fish starts a background process that reads all manual pages.
    (tmp_path / ".local/share/fish/generated_completions").mkdir(parents=True)
    keys.put(**{"roles/system:basic-user": "colon", "roles/x $(touch run) *'!": "special", "roles/y, z": "quoted"})
    (tmp_path / "raftctl").symlink_to(stand_in.raftctl())
    get = f"raftctl get --endpoints={keys.endpoint} --print-value-only"
    lines = (
        setup,
        f"{get} {keys.prefix}r\tsystem:b\t>> values",
        f"{get} {keys.prefix}roles/x\t>> values",
        f"{get} '{keys.prefix}roles/y\t>> values",
        "exit",
    )
    with bash(f"HOME=$PWD TERM=dumb exec {shell} {flag}", tmp_path, keys.endpoint, terminal=True) as script:
        script.type("\n".join((*lines, "")))
        _, shown = script.end()
    assert (tmp_path / "values").read_text().split() == ["colon", "special", "quoted"], shown
    assert not (tmp_path / "run").exists()
