"""`raftctl export` and `raftctl import` with real members of raftkv and etcd.

Guarantees: safe-edits.
"""

import base64
import io
import json
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from raftctl.failure import Failure
from raftctl.transfer.lines import Reader
from raftkv.client import Put
from raftkv.client.rpcs import LEASE_GRANT, LEASE_TIME_TO_LIVE
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.integration.cli.terminals import on_terminal
from tests.support.faults.interceptor import Interceptor, Send
from tests.support.programs import stand_in
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment
from tests.support.terminal import FULL_BAR


def export(keys: Keys, name: str = "", *flags: str) -> bytes:
    result = keys.run("export", keys.prefix + name, *flags)
    assert (result.status, result.stderr) == (0, "")
    return result.stdout


def leases(keys: Keys) -> dict[str, int]:
    return {item.key.removeprefix(keys.prefix): item.lease for item in keys.client.scan(prefix=keys.prefix)}


@ALSO_ON_ETCD
def test_all_bytes_come_back_under_another_prefix(keys: Keys) -> None:
    values = {"": b"", "\udcff\n\0": bytes(range(256)), "text": "é\u2028\r\n\x9b😀".encode(), "z": b"\xed\xa0\x80"}
    then = keys.put(**{f"a/{name}": value for name, value in values.items()}, a0="beside the prefix")
    keys.put(**{"a/later": ""})
    exported = export(keys, "a/", f"--rev={then}")
    assert all(line.isascii() and line.isprintable() for line in exported.decode().splitlines())
    *records, last = map(json.loads, exported.splitlines())
    assert records[1] == {"key": keys.prefix + "a/text", "value": values["text"].decode()}
    assert base64.b64decode(records[3]["value_base64"]) == bytes(range(256))
    assert (last["revision"], last["count"], last["prefix"]) == (then, 4, keys.prefix + "a/")

    joined = keys.run("import", "--dest-prefix", keys.prefix + "b", stdin=exported)
    assert joined.status
    imported = keys.run("import", *joined.stderr.partition(": use ")[2].split(), stdin=exported)
    assert keys.lines(imported) == [f"Imported 4 keys at revision {then + 2}."]
    assert {name[2:]: value for name, value in keys.values().items() if name.startswith("b/")} == values
    emptied = keys.run("import", "--dest-prefix=", stdin=exported)
    assert (emptied.status, "would become empty" in emptied.stderr, keys.revision()) == (1, True, then + 2)
    assert keys.lines(keys.run("import", stdin=export(keys, "none"))) == ["Nothing to import."]


def test_a_slow_reader_gets_one_revision_despite_writes_and_a_compaction(keys: Keys) -> None:
    names = [f"{number:03}" for number in range(300)]
    for start in range(0, 300, 100):
        then = keys.client.txn(then=[Put(keys.prefix + name, "x" * 5000) for name in names[start:][:100]]).revision
    command = [stand_in.raftctl(), "--endpoints", keys.endpoint, *LONG_TIMEOUTS, "export", keys.prefix]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as process:
        lines = [process.stdout.readline()]
        keys.delete()
        keys.client.admin.compact(keys.revision())
        *records, last = map(json.loads, [*lines, *process.stdout])
    assert [record["key"] for record in records] == [keys.prefix + name for name in names]
    assert (process.returncode, last["revision"], last["count"]) == (0, then, 300)
    refused = keys.run("export", keys.prefix, f"--rev={then}")
    assert (refused.status, refused.stdout) == (1, b"")
    assert refused.stderr.endswith(f"the oldest one left is {then + 1}: use a later --rev\n")


def test_nothing_is_overwritten_unless_asked(keys: Keys) -> None:
    keys.put(edited="old", gone="1", same="2")
    exported = export(keys)
    keys.delete("gone")
    now = keys.put(edited="new", extra="3")

    refused = keys.run("import", stdin=exported)
    assert refused.status == 1
    assert refused.stderr.startswith(f"{keys.prefix}edited exists, and differs from the export\nError: nothing was")
    assert keys.run("import", "--dry-run", stdin=exported)[::2] == refused[::2]
    assert keys.lines(keys.run("import", "--dry-run", "--overwrite", stdin=exported)) == [
        *(f"--- edited\tmod revision {now - 1}", "+++ edited\tas in the export", "@@ -1 +1 @@", "-new", "+old"),
        *("--- gone\tmissing", "+++ gone\tas in the export", "@@ -0,0 +1 @@", "+1"),
        "Dry run: 1 to create, 1 to overwrite, 1 unchanged.",
    ]
    assert keys.run("import", "-w", "json", stdin=exported).stderr.endswith("by this command: use simple\n")
    assert keys.revision() == now

    kept = keys.lines(keys.run("import", "--skip-existing", stdin=exported))
    assert kept == [f"Imported 1 key at revision {now + 1}; 1 unchanged, 1 kept."]
    assert keys.values() == {"edited": b"new", "extra": b"3", "gone": b"1", "same": b"2"}
    keys.lines(keys.run("import", "--overwrite", stdin=exported))
    assert keys.values() == {"edited": b"old", "extra": b"3", "gone": b"1", "same": b"2"}
    assert keys.lines(keys.run("import", stdin=exported)) == ["Nothing to import; 3 unchanged."]


def test_a_key_that_is_written_during_the_import_is_not_overwritten(keys: Keys) -> None:
    keys.put(a="first", b="second", c="third")
    exported = export(keys)
    keys.delete()
    with Interceptor(keys.endpoint) as proxy:
        proxy.before(b"second", lambda: keys.put(b="later"))
        result = keys.run("import", "--overwrite", "--max-txn-ops=1", stdin=exported, endpoint=proxy.endpoint)
    assert (result.status, keys.values()) == (1, {"a": b"first", "b": b"later"})
    assert "1 of 3 keys imported: run the command again" in result.stderr


DAMAGE: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "is incomplete: it ends after 0 keys": lambda _: [],
    "is incomplete: it ends after 3 keys": lambda lines: lines[:-1],
    "line 4: the file ends within this line": lambda lines: [*lines[:-1], lines[-1][:-2]],
    "line 3: the count is 3, but the file has 2 keys": lambda lines: lines[1:],
    "line 4: more lines follow": lambda lines: lines * 2,
    "line 3: this is not a JSON object": lambda lines: [*lines[:2], b"[]\n", lines[3]],
    "line 3: b follows b: keys must be unique": lambda lines: [*lines[:2], lines[1], lines[3]],
    'line 3: "value_base64" is not base64': lambda lines: [line.replace(b"AA==", b"A*A==") for line in lines],
    'line 3: expected a string in "value"': lambda lines: [line.replace(b'"AA=="', b"1") for line in lines],
    'line 3: unexpected field "ttl"': lambda lines: [line.replace(b'=="', b'==","ttl":5') for line in lines],
    'line 3: "ttl" must be': lambda lines: [line.replace(b'=="', b'==","lease":"1"') for line in lines],
    "line 4: a key or a value has changed": lambda lines: [line.replace(b"AA==", b"AQ==") for line in lines],
    "line 4: the key a does not begin": lambda lines: [*lines[:3], lines[3].replace(b'/"', b'/b"')],
    "is not an export": lambda lines: [b"key,value\n", *lines],
    "line 3: this is not a JSON object with unique": lambda lines: [x.replace(b'=="', b'==","key":"d"') for x in lines],
    "line 7: the count is 3": lambda lines: [b"\n", b" \r\n", lines[1], b"\n", b"\n", *lines[2:]],
}


def test_a_damaged_file_writes_nothing(keys: Keys) -> None:
    keys.put(a="1", b="2", c=b"\0")
    lines = export(keys).splitlines(keepends=True)
    keys.delete()
    for error, damage in DAMAGE.items():
        with pytest.raises(Failure) as raised:
            list(Reader(io.BytesIO(b"".join(damage(lines))).readlines, "file"))
        assert error in str(raised.value).replace(keys.prefix, "")
    result = keys.run("import", "--max-txn-ops=1", stdin=b"".join(lines[:-1]))
    assert (result.status, keys.values()) == (1, {})
    assert result.stderr.startswith("Error: standard input is incomplete")
    # The error about a changed value suggests this.
    *records, last = map(json.loads, lines)
    records[0]["value"] = "edited"
    del last["sha256"]
    keys.lines(keys.run("import", stdin="\r\n".join(map(json.dumps, (*records, last))).encode()))
    assert keys.values() == {"a": b"edited", "b": b"2", "c": b"\0"}


@ALSO_ON_ETCD
def test_leases_are_new_shared_and_have_the_remaining_time(keys: Keys) -> None:
    shared, single, ended = (keys.client.lease(ttl).id for ttl in (1000, 2000, 3000))
    for name, lease in {"a": shared, "b": single, "c": shared, "d": None, "e": ended}.items():
        then = keys.client.put(keys.prefix + name, "", lease=lease)
    keys.client.revoke_lease(ended)
    exported = export(keys, "", f"--rev={then}")
    ttls = [json.loads(line).get("ttl") for line in exported.splitlines()]
    assert (900 < ttls[0] < 1000, 1900 < ttls[1] < 2000, ttls[2:5]) == (True, True, [ttls[0], None, 0])
    keys.delete()

    known = set(keys.client.lease_ids())
    keys.lines(keys.run("import", "--dry-run", stdin=exported))
    assert keys.lines(keys.run("import", "--skip-leased", stdin=exported))[0].endswith("; 4 skipped.")
    assert (leases(keys), set(keys.client.lease_ids())) == ({"d": 0}, known)

    assert keys.lines(keys.run("import", stdin=exported))[0].endswith("; 1 unchanged, 1 expired.")
    new = leases(keys)
    assert new == {"a": new["a"], "b": new["b"], "c": new["a"], "d": 0}
    assert {new["a"], new["b"]} == set(keys.client.lease_ids()) - known
    assert [keys.client.lease_info(new[name]).ttl for name in "ab"] == ttls[:2]

    # The lease of another client is not shared, even if its key is the same.
    keys.delete()
    keys.client.put(keys.prefix + "a", "", lease=single)
    keys.lines(keys.run("import", stdin=exported))
    assert keys.client.lease_info(leases(keys)["c"]).ttl == ttls[0]


def test_calls_for_leases_do_not_wait_for_each_other(keys: Keys) -> None:
    for name in "abc":
        keys.client.put(keys.prefix + name, "", lease=keys.client.lease(1000))
    exported = b""
    for rpc, words in ((LEASE_TIME_TO_LIVE, ("export", keys.prefix)), (LEASE_GRANT, ("import",))):
        together = threading.Barrier(3, timeout=30)
        with Interceptor(keys.endpoint, rpc.path) as proxy:
            for _ in range(3):
                proxy.before(b"", together.wait)
            result = keys.run(*words, stdin=exported, endpoint=proxy.endpoint)
        assert (result.status, together.broken, len(set(leases(keys).values()))) == (0, False, 3)
        exported = result.stdout
        keys.delete()


@ALSO_ON_ETCD
def test_keys_of_a_lease_that_ends_during_the_import_are_left_out(keys: Keys) -> None:
    lease = keys.client.lease(1000).id
    keys.put(b="", d="fourth")
    keys.client.txn(then=[Put(keys.prefix + name, "", lease=lease) for name in "ac"])
    exported = export(keys)
    keys.delete()
    with Interceptor(keys.endpoint) as proxy:
        proxy.before(b"fourth", lambda: keys.client.revoke_lease(leases(keys)["a"]))
        result = keys.run("import", "--max-txn-ops=2", stdin=exported, endpoint=proxy.endpoint)
    assert keys.lines(result) == [f"Imported 3 keys at revision {keys.revision()}; 1 expired."]
    assert leases(keys) == {"b": 0, "d": 0}


@pytest.mark.parametrize("number", [pytest.param(signal.SIGINT, marks=pytest.mark.soak), signal.SIGKILL])
def test_it_can_be_repeated_after_an_interruption(keys: Keys, tmp_path: Path, number: signal.Signals) -> None:
    lease = keys.client.lease(1000).id
    keys.client.txn(then=[Put(keys.prefix + name, name * 9, lease=lease) for name in "abc"])
    before, file = keys.values(), tmp_path / "keys.jsonl"
    file.write_bytes(export(keys))
    keys.delete()

    def interrupt(send: Send) -> None:
        send()
        process.send_signal(number)
        process.wait(BOUND_SECONDS)

    with Interceptor(keys.endpoint) as proxy:
        proxy.intercept(b"b" * 9, interrupt)
        arguments = ("--endpoints", proxy.endpoint, *LONG_TIMEOUTS, "import", str(file), "--max-txn-ops=1")
        with subprocess.Popen(
            [sys.executable, "-m", "raftctl", *arguments], stderr=subprocess.PIPE, text=True, env=environment()
        ) as process:
            stderr = process.communicate(timeout=BOUND_SECONDS)[1]
    assert stderr.partition(";")[0] == ("Interrupted. 1 of 3 keys imported" if number == signal.SIGINT else "")
    assert keys.lines(keys.run("import", str(file))) == [f"Imported 1 key at revision {keys.revision()}; 2 unchanged."]
    items = list(keys.client.scan(prefix=keys.prefix))
    assert (keys.values(), {item.version for item in items}, len({item.lease for item in items})) == (before, {1}, 1)


def test_progress_is_shown_on_a_terminal(keys: Keys, tmp_path: Path) -> None:
    keys.put(a="1", b="2")
    connection, file = ("--endpoints", keys.endpoint, *LONG_TIMEOUTS), tmp_path / "keys.jsonl"
    exporting = on_terminal(*connection, "export", keys.prefix)
    file.write_text(exporting.stdout)
    keys.delete()
    importing = on_terminal(*connection, "import", str(file))
    for shown in (exporting, importing):
        assert (shown.status, f"writing {FULL_BAR} 2 of 2" in shown.terminal) == (0, True), shown.terminal
    assert "checking" in importing.terminal


PEAK = """
import sys
from raftctl.main import main
try:
    main()
finally:
    print(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0], file=sys.stderr)
"""
"""Runs raftctl, and prints its peak memory in KiB."""


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_memory_does_not_grow_with_the_data(keys: Keys, tmp_path: Path) -> None:
    keys.put(**{f"a/{number:02}": "small" for number in range(70)})
    for number in range(200):
        keys.put(**{f"a/large/{number}": bytes([number]) * 1_000_000, "changing": bytes([128, number]) * 500_000})
    file = tmp_path / "keys.jsonl"
    copy = ("import", str(file), "--dest-prefix", keys.prefix + "b/")
    for arguments in (("export", keys.prefix + "a/"), copy, copy, ("history", keys.prefix + "changing")):
        with (file if arguments[0] == "export" else tmp_path / "output").open("wb") as output:
            done = subprocess.run(
                [sys.executable, "-c", PEAK, "--endpoints", keys.endpoint, *LONG_TIMEOUTS, *arguments],
                stdout=output,
                stderr=subprocess.PIPE,
                env=environment(),
                timeout=BOUND_SECONDS,
                check=True,
            )
        print(arguments[0], int(done.stderr) >> 10, "MiB")
        assert int(done.stderr) < 150 << 10, arguments
    assert keys.client.count(prefix=keys.prefix + "b/") == 270
