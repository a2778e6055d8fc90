"""`raftctl del --dry-run`, and the command with which `del` can be undone."""

import contextlib
import json
import shlex
import shutil
from pathlib import Path

import pytest

from raftctl.session import Session
from raftkv.client import Client, ClientTls
from raftkv.client._core import credentials
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.integration.cli.terminals import on_terminal
from tests.support.certificates import Authority
from tests.support.programs import stand_in
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, run
from tests.support.programs.servers import serve, serve_tls
from tests.support.users import CHEAP, PASSWORD, set_up


def undo_command(endpoint: str, *words: str) -> str:
    """Run `del` in a terminal, and return the command that it suggests; empty if there is none."""
    shown = on_terminal("--endpoints", endpoint, *LONG_TIMEOUTS, "del", *words, with_stdout=True)
    assert shown.status == 0, shown.terminal
    return "\n".join(line for line in shown.terminal.split("\r\n") if line.startswith("raftctl "))


def follow(command: str, *flags: str) -> None:
    function = f'raftctl() {{ "{stand_in.raftctl()}" {shlex.join(("--yes", *flags))} "$@"; }}'
    # This list is empty, so the command must name the cluster itself.
    result = run(["bash", "-c", f"{function}\n{command}"], RAFTCTL_ENDPOINTS=",")
    assert result.status == 0, result.stderr


@ALSO_ON_ETCD
def test_a_dry_run_lists_the_keys_and_deletes_none(keys: Keys) -> None:
    def listed(key: str, *words: str) -> list[str]:
        return keys.lines(keys.run("del", keys.prefix + key, *words, "--dry-run"))

    now = keys.put(**{"a": "1", "a\n": "2", "b": "3"})
    assert listed("a", "--prefix") == ["a", "a\\n", "Dry run: 2 keys to delete."]
    assert listed("a\n", keys.prefix + "c") == ["a\\n", "b", "Dry run: 2 keys to delete."]
    assert listed("b", "--prev-kv") == ["b", "3", "Dry run: 1 key to delete."]
    assert listed("c") == ["Dry run: 0 keys to delete."]
    assert listed("b", "--from-key")[:2] == ["b", "tests"]
    assert json.loads(*listed("", "--prefix", "-w", "json"))["count"] == 3
    in_txn = keys.run("txn", stdin=f"\ndel {keys.prefix}a --dry-run\n\n\n".encode())
    assert ("unknown flag --dry-run" in in_txn.stderr, keys.revision()) == (True, now)


def test_the_printed_command_brings_back_exactly_the_deleted_keys(keys: Keys) -> None:
    odd = "it's $(x) *\n\udcff/"
    keys.put(**{f"{odd}a": "1", f"{odd}b": '{"a": 1}', f"{odd}earlier": "", "other": "old"})
    keys.delete(f"{odd}earlier")
    before = keys.values()
    command = undo_command(keys.endpoint, keys.prefix + odd, "--prefix")
    keys.put(**{"other": "new", f"{odd}later": ""})
    follow(command)
    assert keys.values() == before | {"other": b"new", f"{odd}later": b""}


def test_no_command_is_printed_unless_it_covers_exactly_the_range(keys: Keys) -> None:
    a, b, c = (keys.prefix + name for name in "abc")
    for words, is_printed in [((a, c, "--range"), False), ((a, "--from-key"), False), ((a, b, "--range"), True)]:
        keys.put(a="", a1="", b="")
        assert bool(undo_command(keys.endpoint, *words)) == is_printed
    assert undo_command(keys.endpoint, b, "--prefix") == ""
    keys.put(a="", b="")
    assert keys.lines(keys.run("del", keys.prefix, "--prefix")) == ["2"]
    for key, flag in (("", "--from-key"), ("", "--prefix"), ("-", "--prefix")):
        keys.client.put("-a", "")
        keys.client.put("-b", "")
        follow(undo_command(keys.endpoint, flag, "--", key))
        assert keys.client.count(prefix="-") == 2


def test_the_command_names_the_user_without_the_password(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path, flags=CHEAP) as endpoint:
        with Client(endpoint, timeout=CALL_SECONDS) as client:
            set_up(client)
        with Client(endpoint, user="ann", password=PASSWORD, timeout=CALL_SECONDS) as client:
            keys = Keys(endpoint, client, "/ann/")
            client.put("/ann/a", "1")
            client.put("/ann/b", "2")
            for login in (("--user", f"ann:{PASSWORD}"), ("--user", "ann", "--password", PASSWORD)):
                command = undo_command(endpoint, "/ann/", "--prefix", *login)
                assert ("--user=ann " in command, PASSWORD in command, keys.values()) == (True, False, {})
                follow(command, "--password", PASSWORD)
                assert keys.values() == {"a": b"1", "b": b"2"}


def test_the_command_has_the_certificates(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("client")
    tls = ClientTls(ca=authority.file, certificate=certificate, key=key)
    with serve_tls(tmp_path, authority) as endpoint, Client(endpoint, tls=tls, timeout=CALL_SECONDS) as client:
        client.put("/a", "")
        client.put("/b", "")
        follow(undo_command(endpoint, "/", "--prefix", f"--cacert={tls.ca}", f"--cert={certificate}", f"--key={key}"))
        assert client.count(prefix="/") == 2
        (folder := tmp_path / "ann's folder").mkdir()
        for name, path in {credentials.CA: tls.ca, credentials.CERTIFICATE: certificate, credentials.KEY: key}.items():
            shutil.copy(path, folder / name)
        follow(undo_command(endpoint, "", "--from-key", "--prev-kv", f"--credentials={folder}"))
        assert [item.version for item in client.scan(prefix="/")] == [1, 1]


@pytest.mark.parametrize(
    ("variables", "given", "expected"),
    [
        ({}, {"write-out": "json", "auth-jwt-token": "secret"}, "--endpoints=127.0.0.1:2379"),
        ({"ETCDCTL_ENDPOINTS": "a:1", "ETCDCTL_CACERT": "ca.pem"}, {}, "--endpoints=a:1 --cacert={}/ca.pem"),
        ({"RAFTCTL_ENDPOINTS": "a:1", "RAFTCTL_USER": "ann:secret"}, {"endpoints": "b:2"}, "--endpoints=b:2"),
        (
            {"RAFTCTL_DISCOVERY_SRV": "example.com", "RAFTCTL_USER": "ann", "RAFTCTL_PASSWORD": "secret"},
            {"cert": "c", "key": "k"},
            "--discovery-srv=example.com --cert={0}/c --key={0}/k --user=ann",
        ),
    ],
)
def test_variables_and_relative_paths_are_replaced(
    variables: dict[str, str], given: dict[str, str], expected: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name, text in variables.items():
        monkeypatch.setenv(name, text)
    with contextlib.chdir(tmp_path):
        assert " ".join(Session(given).cluster_flags()) == expected.format(tmp_path)
