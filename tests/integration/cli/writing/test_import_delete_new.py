"""`raftctl import --delete-new` with an export, which also compares clusters.

Guarantees: safe-edits.
"""

import gzip
from pathlib import Path

from raftkv.client import Client
from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.integration.cli.terminals import asking
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import serve

SYNC = ("import", "--delete-new", "--overwrite", "--yes")
COMPARE = ("import", "--delete-new", "--dry-run")


@ALSO_ON_ETCD
def test_two_clusters_are_compared_and_made_equal(keys: Keys, tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        source = Keys(endpoint, client, keys.prefix)
        source.put(edited="new", held="3", missing="1", same="2")
        exported = source.run("export", keys.prefix).stdout
    first = keys.put(edited="old")
    keys.put(extra="4", same="2")
    for name in ("held", "lock"):
        keys.client.put(keys.prefix + name, "3", lease=keys.client.lease(600))
    now = keys.client.put(beside := keys.prefix[:-1] + "0", "")
    diff = [
        *(f"--- edited\tmod revision {first}", "+++ edited\tas in the export", "@@ -1 +1 @@", "-old", "+new"),
        *(f"--- extra\tmod revision {first + 1}", "+++ extra\tdeleted", "@@ -1 +0,0 @@", "-4"),
        *(f"--- held\tmod revision {first + 3}, with a lease", "+++ held\tas in the export"),
        " (the same contents, with another lease)",
        *(f"--- lock\tmod revision {first + 4}, with a lease", "+++ lock\tdeleted", "@@ -1 +0,0 @@", "-3"),
        *("--- missing\tmissing", "+++ missing\tas in the export", "@@ -0,0 +1 @@", "+1"),
    ]
    counts = "1 to create, 2 to overwrite, 2 to delete, 1 unchanged."
    assert keys.lines(keys.run(*COMPARE, "--overwrite", stdin=exported)) == [*diff, f"Dry run: {counts}"]
    plain, coded = (keys.run(*COMPARE, *flags, stdin=exported) for flags in ((), ("--exit-code",)))
    assert (plain.status, coded.status, plain.stdout) == (0, 1, coded.stdout)
    assert (b"-old\n+new\n" in plain.stdout, "use --overwrite" in plain.stderr) == (True, True)
    refused = keys.run("import", "--delete-new", "--yes", stdin=exported)
    assert (refused.status, "2 keys would be overwritten" in refused.stderr) == (1, True)
    assert (keys.run(*SYNC, "--exit-code", stdin=exported).status, keys.revision()) == (128, now)

    assert keys.lines(keys.run(*SYNC, stdin=exported)) == [
        *(*diff, f"Keys compared with the export: {counts}"),
        f"Imported 3 keys and deleted 2 at revision {now + 1}; 1 unchanged.",
    ]
    assert keys.values() == {"edited": b"new", "held": b"3", "missing": b"1", "same": b"2"}
    assert keys.client.get(beside) is not None
    assert keys.lines(keys.run(*COMPARE, "--exit-code", stdin=exported)) == ["Dry run: 4 unchanged."]
    keys.put(extra="")
    assert keys.run(*COMPARE, "--exit-code", stdin=exported).status == 1
    assert keys.run("import", "--dry-run", "--exit-code", stdin=exported).status == 0


def test_only_selected_keys_are_deleted(keys: Keys) -> None:
    keys.put(**{"a/1.json": "", "a/2.txt": "", "b": ""})
    exported = keys.run("export", keys.prefix + "a/").stdout
    keys.delete("a/")
    keys.put(**{"a/3.json": "", "a/4.txt": "", "c.json": ""})
    keys.client.put(keys.prefix + "a/lock.json", "", lease=keys.client.lease(600))
    keys.lines(keys.run(*SYNC, "--match", "*.json", "--skip-leased", stdin=exported))
    assert sorted(keys.values()) == ["a/1.json", "a/4.txt", "a/lock.json", "b", "c.json"]


def test_a_prefix_without_a_slash_does_not_delete_its_neighbours(keys: Keys) -> None:
    keys.put(**{"app": "", "app/a": ""})
    exported = keys.run("export", keys.prefix + "app").stdout
    now = keys.put(**{"app-2/a": "", "app/new": "", "apple": ""})
    assert b"3 to delete" in keys.run(*COMPARE, stdin=exported).stdout
    refused = keys.run(*SYNC, stdin=exported)
    assert (refused.status, keys.revision()) == (1, now)
    assert refused.stderr.endswith(f"or use --match '{keys.prefix}app/*'\n")
    keys.lines(keys.run(*SYNC, "--match", f"{keys.prefix}app/*", stdin=exported))
    assert sorted(keys.values()) == ["app", "app-2/a", "app/a", "apple"]
    # This export shows that the prefix is not meant as a folder.
    exported = keys.run("export", keys.prefix + "app").stdout
    keys.put(apply="")
    keys.lines(keys.run(*SYNC, stdin=exported))
    assert "apply" not in keys.values()


def test_an_empty_or_truncated_export_deletes_nothing(keys: Keys) -> None:
    empty = keys.run("export", keys.prefix).stdout
    keys.put(a="1", b="2")
    whole = keys.run("export", keys.prefix).stdout
    first, second, last = whole.splitlines(keepends=True)
    now = keys.put(new="")
    for data, flags, error in [
        (empty, (), "the export has no keys, so"),
        (whole, ("--match", "*new"), "has no keys that --match selects"),
        (whole, ("--dest-prefix", ""), "give a --dest-prefix that is not empty"),
        (b"", (), "is incomplete"),
        (first + second, (), "is incomplete"),
        (first + last, (), "the count is 2"),
        (whole[:-2], (), "the file ends within this line"),
        (gzip.compress(first), (), "is incomplete"),
        *((gzip.compress(whole)[:end], (), "cannot unpack") for end in (-1, -8, 30)),
    ]:
        result = keys.run(*SYNC, *flags, stdin=data)
        assert (result.status != 0, error in result.stderr, keys.revision()) == (True, True, now), result.stderr


def test_it_asks_and_keeps_what_changes_meanwhile(keys: Keys, tmp_path: Path) -> None:
    keys.put(a="1")
    (file := tmp_path / "export").write_bytes(keys.run("export", keys.prefix).stdout)
    keys.delete()
    keys.put(b="", c="")
    words = ["import", str(file), "--delete-new", "--max-txn-ops=1"]
    piped = keys.run(*words, stdin=b"y\n")
    assert (piped.status, "use --dry-run or --yes" in piped.stderr) == (128, True)
    words += ["--endpoints", keys.endpoint, *LONG_TIMEOUTS]
    with asking(words) as answer:
        assert answer("n") == (1, "Error: not confirmed: nothing was changed\n")
    with asking(words) as answer:
        keys.put(c="later")
        status, stderr = answer("y")
    assert (status, "1 key changed after the diff" in stderr, keys.values()) == (1, True, {"b": b"", "c": b"later"})
    with asking(words) as answer:
        keys.put(d="not in the diff")
        file.write_bytes(b"")
        assert answer("y") == (0, "")
    assert sorted(keys.values()) == ["a", "d"]


def test_deletions_come_last_and_spare_a_key_that_is_written_meanwhile(keys: Keys) -> None:
    keys.put(z="imported")
    exported = keys.run("export", keys.prefix).stdout
    keys.delete()
    keys.put(a="")
    with Interceptor(keys.endpoint) as proxy:
        proxy.before(b"imported", lambda: keys.put(a="later"))
        result = keys.run(*SYNC, "--max-txn-ops=1", stdin=exported, endpoint=proxy.endpoint)
    assert (result.status, keys.values()) == (1, {"a": b"later", "z": b"imported"})
    assert "1 of 2 keys imported or deleted: run the command again" in result.stderr
