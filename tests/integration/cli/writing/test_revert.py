"""`raftctl revert` with real members of raftkv and etcd.

Guarantees: safe-edits.
"""

import contextlib
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import Catalog, RestorePoint, format_time, open_bucket
from raftkv.backup.archive.manifests import read_manifests
from raftkv.client import Client, Put
from raftkv.testing import until
from tests.integration.cli import keys as shared
from tests.integration.cli.keys import ALSO_ON_ETCD
from tests.integration.cli.terminals import asking, on_terminal
from tests.support import secrets
from tests.support.faults.interceptor import Interceptor, Send
from tests.support.paths import ROOT
from tests.support.programs import in_process, stand_in
from tests.support.programs.processes import CALL_SECONDS, Cluster
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, Result, environment, run
from tests.support.programs.servers import serve
from tests.support.users import CHEAP, PASSWORD, set_up


class Keys(shared.Keys):
    """The keys of one test, and the command that reverts them."""

    def arguments(self, revision: int, *flags: str, endpoint: str = "") -> list[str]:
        connection = ("--endpoints", endpoint or self.endpoint, *LONG_TIMEOUTS)
        return [*connection, "revert", self.prefix, "--prefix", "--rev", str(revision), *flags]

    def revert(self, revision: int, *flags: str, endpoint: str = "") -> Result:
        return in_process.raftctl(*self.arguments(revision, *flags, endpoint=endpoint))


@pytest.fixture
def keys(keys: shared.Keys) -> Keys:
    return Keys(keys.endpoint, keys.client, keys.prefix)


@ALSO_ON_ETCD
def test_keys_come_back_in_one_new_revision_after_a_diff(keys: Keys) -> None:
    then = keys.put(gone="1", edited="a\nb", same="2")
    keys.delete("gone")
    now = keys.put(same="2", new="3", edited="a\nc")
    keys.client.put(keys.prefix[:-1] + "0", "beside the prefix")
    diff = [
        *("--- gone\tmissing", f"+++ gone\tas at revision {then}", "@@ -0,0 +1 @@", "+1"),
        *(f"--- edited\tmod revision {now}", f"+++ edited\tas at revision {then}", "@@ -1,2 +1,2 @@", " a", "-c", "+b"),
        f"kept new: it did not exist at revision {then}; --delete-new deletes it",
        f"Keys compared with revision {then}: 1 to create, 1 to change, 1 kept, 1 unchanged.",
    ]
    assert keys.lines(keys.revert(then, "--dry-run", "--yes")) == diff
    assert keys.revision() == now + 1
    assert keys.lines(keys.revert(then, "--yes")) == [*diff, f"Reverted 2 keys at revision {now + 2}."]
    assert keys.values() == {"gone": b"1", "edited": b"a\nb", "same": b"2", "new": b"3"}
    assert keys.lines(keys.revert(then, "--yes"))[-1] == "Nothing to revert."
    assert keys.lines(keys.revert(then, "--yes", "--delete-new"))[1:4] == ["+++ new\tdeleted", "@@ -1 +0,0 @@", "-3"]
    assert (sorted(keys.values()), keys.revision()) == (["edited", "gone", "same"], now + 3)


def test_the_exit_code_tells_whether_keys_differ(keys: Keys) -> None:
    def status(*flags: str) -> int:
        result = keys.revert(then, "--dry-run", "--exit-code", *flags)
        assert result.stderr == ""
        return result.status

    then = keys.put(a="old")
    keys.put(new="")
    assert (status(), status("--delete-new")) == (0, 1)
    now = keys.put(a="changed")
    assert (status(), keys.revert(then, "--exit-code", "--yes").status, keys.revision()) == (1, 128, now)
    keys.client.put(keys.prefix + "a", "old", lease=keys.client.lease(600))
    assert status() == 1


def test_one_key_and_globs_select_what_is_written_and_deleted(keys: Keys) -> None:
    then = keys.put(**dict.fromkeys(["a", "ab", "x/y/1.json", "1.json.old", "b1", "b12"], "old"))
    keys.delete()
    keys.put(**{"new.json": "", "new.txt": ""})
    one = in_process.raftctl(
        "--endpoints", keys.endpoint, *LONG_TIMEOUTS, "revert", keys.prefix + "a", f"--rev={then}", "-y"
    )
    assert (one.status, sorted(keys.values())) == (0, ["a", "new.json", "new.txt"])
    keys.lines(keys.revert(then, "--match", "*.json", "--match", keys.prefix + "[bc]?", "--delete-new", "--yes"))
    assert sorted(keys.values()) == ["a", "b1", "new.txt", "x/y/1.json"]
    assert keys.lines(keys.revert(then, "--match", "b12", "--yes"))[0].startswith("No key is selected")


def test_keys_that_have_or_had_a_lease_are_skipped(keys: Keys) -> None:
    old, new = keys.client.lease(600), keys.client.lease(600)
    for name in ("expired", "released"):
        keys.client.put(keys.prefix + name, "old", lease=old)
    then = keys.put(taken="old", plain="old")
    keys.put(released="new", plain="new")
    old.revoke()
    for name in ("taken", "young"):
        keys.client.put(keys.prefix + name, "new", lease=new)
    assert [line for line in keys.lines(keys.revert(then, "--yes", "--delete-new")) if "skipped" in line] == [
        f"skipped expired: it had a lease at revision {then}",
        f"skipped released: it had a lease at revision {then}",
        "skipped taken: it has a lease",
        "skipped young: it has a lease",
        f"Keys compared with revision {then}: 1 to change, 4 skipped.",
    ]
    assert keys.values() == {"plain": b"old", "released": b"new", "taken": b"new", "young": b"new"}


def test_binary_keys_and_values_come_back_and_do_not_reach_the_terminal(keys: Keys) -> None:
    keys.client.put(keys.prefix.encode() + b"\xff\n", b"bin\0\x1b[2J")
    then = keys.put(empty="", escapes="\x1b[2J\tä\r", latin=b"\xe4")
    before = keys.values()
    keys.delete()
    lines = keys.lines(keys.revert(then, "--yes"))
    assert lines[0] == "--- \\xff\\n\tmissing"
    assert [re.sub("[0-9a-f]{16}", "HASH", line) for line in lines[3:16:4]] == [
        *("+(binary, 8 B, SHA-256 HASH…)", "+", "+\\x1b[2J\tä\\r", "+(binary, 1 B, SHA-256 HASH…)")
    ]
    assert keys.values() == before


def test_many_keys_are_written_in_the_order_of_their_creation(keys: Keys) -> None:
    groups = [[f"{keys.prefix}{group}/{number:03}" for number in range(100)] for group in "cab"]
    for group in groups:
        keys.client.txn(then=[Put(key, key) for key in group])
    # The last change of a key does not count.
    then = keys.put(**{"c/000": "edited"})
    before = keys.values()
    keys.delete()
    with keys.client.watch(prefix=keys.prefix) as watch:
        lines = keys.lines(keys.revert(then, "--yes"))
        events = [watch.next(CALL_SECONDS) for _ in range(300)]
    assert lines[-2] == "This needs 3 transactions, so clients can see the states in between."
    assert [event.key for event in events] == [key for group in groups for key in group]
    assert (len({event.revision for event in events}), keys.values()) == (3, before)


@ALSO_ON_ETCD
def test_large_values_are_divided_among_transactions(keys: Keys) -> None:
    then = keys.put(a="a" * 700_000, b="b" * 700_000, c="c" * 1_550_000, d="d")
    before = keys.values()
    keys.delete()
    refused = keys.revert(then, "--yes", "--max-txn-bytes", "9000000")
    assert (refused.status, keys.values()) == (1, {})
    assert "0 of 4 keys reverted: run the command again with a --max-txn-bytes below" in refused.stderr
    lines = keys.lines(keys.revert(then, "--yes"))
    assert lines[3].startswith("+(text, 683.6 KiB, SHA-256 ")
    assert lines[-2].startswith("This needs 3 transactions")
    assert keys.values() == before


@ALSO_ON_ETCD
def test_too_many_operations_are_reported_with_the_remedy(keys: Keys) -> None:
    for group in "ab":
        keys.client.txn(then=[Put(f"{keys.prefix}{group}{number}", "") for number in range(65)])
    then = keys.revision()
    keys.delete()
    refused = keys.revert(then, "--yes", "--max-txn-ops", "200")
    assert refused.status == 1
    assert "0 of 130 keys reverted: run the command again with the --max-txn-ops of the members" in refused.stderr


def test_nothing_is_written_without_consent(keys: Keys) -> None:
    then = keys.put(a="old")
    keys.put(a="new")
    piped = in_process.raftctl(*keys.arguments(then), stdin=b"y\n")
    assert (piped.status, "use --dry-run or --yes" in piped.stderr) == (128, True)
    with asking(keys.arguments(then)) as answer:
        assert answer("") == (1, "Error: not confirmed: nothing was changed\n")
    assert keys.values() == {"a": b"new"}
    with asking(keys.arguments(then)) as answer:
        assert answer("y") == (0, "")
    assert keys.values() == {"a": b"old"}


@pytest.mark.parametrize("max_ops", ["128", "4"], ids=["one transaction", "the second transaction"])
def test_changes_between_the_diff_and_the_answer_stop_the_revert(keys: Keys, max_ops: str) -> None:
    then = keys.put(**dict.fromkeys([*"abcd", "created", "deleted", "edited"], "old"))
    keys.delete()
    keys.put(deleted="wrong", edited="wrong", new="wrong")
    with asking(keys.arguments(then, "--delete-new", "--max-txn-ops", max_ops)) as answer:
        keys.delete("deleted")
        # The value of `edited` stays, so only its revision shows the change.
        last = keys.put(created="later", edited="wrong", new="later")
        status, stderr = answer("y")
    assert stderr.replace(keys.prefix, "").splitlines() == [
        f"created was written at revision {last - 2}",
        "deleted was deleted",
        f"edited was written at revision {last - 1}",
        f"new was written at revision {last}",
        "Error: 4 keys changed after the diff, and no such change was overwritten. 0 of 8 keys reverted: "
        "run the command again to see a new diff",
    ]
    assert (status, keys.revision()) == (1, last)


def test_a_change_during_the_diff_stops_it_before_the_first_write_even_with_yes(keys: Keys) -> None:
    then = keys.put(a="long line\n" * 50_000, b="second", c="third")
    keys.delete()
    command = [stand_in.raftctl(), *keys.arguments(then, "--yes", "--max-txn-ops", "1")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment()) as process:
        # The diff does not fit into the pipe, so the command waits for its reader.
        assert process.stdout.read(1)
        keys.put(c="later")
        _, stderr = process.communicate(timeout=BOUND_SECONDS)
    assert (process.returncode, b"0 of 3 keys reverted" in stderr, keys.values()) == (1, True, {"c": b"later"})


def test_a_change_between_two_transactions_is_not_overwritten(keys: Keys) -> None:
    then = keys.put(a="first", b="second", c="third")
    keys.delete()
    with Interceptor(keys.endpoint) as proxy:
        proxy.before(b"second", lambda: keys.put(b="later"))
        result = keys.revert(then, "--yes", "--max-txn-ops", "1", endpoint=proxy.endpoint)
    assert (result.status, keys.values()) == (1, {"a": b"first", "b": b"later"})
    assert "1 of 3 keys reverted: run the command again to see a new diff" in result.stderr


@pytest.mark.parametrize("arrives", [True, False])
def test_it_can_be_repeated_after_an_unknown_outcome(keys: Keys, arrives: bool) -> None:
    then = keys.put(a="first", b="second", c="third")
    keys.delete()
    with Interceptor(keys.endpoint) as proxy:
        proxy.intercept(b"second", lambda send: arrives and send())
        result = keys.revert(then, "--yes", "--max-txn-ops", "1", endpoint=proxy.endpoint)
    assert (result.status, sorted(keys.values())) == (1, ["a", "b"] if arrives else ["a"])
    assert "1 of 3 keys reverted; the outcome for the next 1 is unknown: run the command again" in result.stderr
    keys.lines(keys.revert(then, "--yes"))
    written = [(item.value, item.version) for item in keys.client.scan(prefix=keys.prefix)]
    assert written == [(b"first", 1), (b"second", 1), (b"third", 1)]


def test_it_can_be_repeated_after_an_interruption(keys: Keys) -> None:
    then = keys.put(a="first", b="second", c="third")
    before = keys.values()
    keys.delete()

    def interrupt(_: Send) -> None:
        process.send_signal(signal.SIGINT)
        process.wait(BOUND_SECONDS)

    with Interceptor(keys.endpoint) as proxy:
        proxy.intercept(b"third", interrupt)
        arguments = keys.arguments(then, "--yes", "--max-txn-ops", "2", endpoint=proxy.endpoint)
        with subprocess.Popen(
            [stand_in.raftctl(), *arguments], stderr=subprocess.PIPE, text=True, env=environment()
        ) as process:
            stderr = process.communicate(timeout=BOUND_SECONDS)[1]
    assert (process.returncode, stderr.partition(";")[0]) == (-signal.SIGINT, "Interrupted. 2 of 3 keys reverted")
    assert keys.lines(keys.revert(then, "--yes"))[-2].endswith(": 1 to create, 2 unchanged.")
    assert keys.values() == before


@ALSO_ON_ETCD
def test_a_snapshot_has_what_a_compaction_removed(keys: Keys, tmp_path: Path) -> None:
    file = str(tmp_path / "backup.db")
    oldest = keys.put(z="1", deleted="2")
    keys.client.admin.compact(oldest)
    keys.delete("deleted")
    keys.client.put(keys.prefix + "leased", "", lease=keys.client.lease(600))
    then = keys.put(a="3")
    newest = keys.put(a="too late", late="4")
    keys.client.admin.save_snapshot(file)
    keys.delete()
    compacted = keys.revision()
    keys.client.admin.compact(compacted)
    now = keys.put(new="5")

    def error(revision: int, *flags: str) -> str:
        result = keys.revert(revision, "--yes", *flags)
        assert (result.status, keys.revision()) == (1, now)
        return result.stderr

    assert f"the oldest one left is {compacted}: use --from" in error(then)
    assert f"the cluster is at revision {now}" in error(now + 1)
    assert f"{oldest} to {newest}, but not {oldest - 1}: use --rev {oldest}," in error(oldest - 1, "--from", file)
    assert f"use --rev {newest}," in error(newest + 1, "--from", file)
    (tmp_path / "cut.db").write_bytes(Path(file).read_bytes()[:-1])
    assert "it is damaged" in error(then, "--from", str(tmp_path / "cut.db"))
    lines = keys.lines(keys.revert(then, "--yes", "--from", file))
    assert [line for line in lines if line.startswith(("---", "skipped"))] == [
        *("--- z\tmissing", "--- a\tmissing", f"skipped leased: it had a lease at revision {then}")
    ]
    assert keys.values() == {"z": b"1", "a": b"3", "new": b"5"}


def test_progress_is_shown_on_a_terminal(keys: Keys) -> None:
    then = keys.put(a="1", b="2")
    keys.delete()
    shown = on_terminal(*keys.arguments(then, "--yes"))
    assert shown.status == 0
    assert re.search(f"reading revision {then} .* 2 of 2", shown.terminal)
    assert "writing" in shown.terminal


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ((), "give the restore point"),
        (("--rev", "0"), "give the restore point"),
        (("--rev", "2", "--time", "1m ago"), "cannot be used together"),
        (("--time", "1m ago"), "--time needs an archive"),
        (("--time", "1m ago", "--from", "backup.db"), "--time needs an archive"),
        (("--rev", "2", "--identity", "backup.key"), "--identity needs an archive"),
        (("--rev", "2", "--from", str(ROOT)), f"use --from file://{ROOT}"),
    ],
)
def test_invalid_flags_are_refused_before_connecting(flags: tuple[str, ...], error: str) -> None:
    result = in_process.raftctl("--endpoints", "127.0.0.1:1", "revert", "key", "--yes", *flags)
    assert (result.status, error in result.stderr) == (128, True), result.stderr


def archived(url: str, revision: int) -> RestorePoint:
    """Wait until an archive ends with a revision, and return its last restore point."""

    def last() -> RestorePoint | None:
        return next(
            (span.last for span in Catalog.read(open_bucket(url)).spans if span.last.revision == revision), None
        )

    return until(last, f"revision {revision} is archived")


def test_keys_come_back_from_an_encrypted_archive(tmp_path: Path) -> None:
    url, identity, scratch = f"file://{tmp_path}/archive", Identity.generate(), tmp_path / "scratch"
    secrets.register(str(identity))
    (tmp_path / "key").write_text(f"{identity}\n")
    scratch.mkdir()
    flags = ("--backup-url", url, "--backup-recipient", str(identity.to_public()))
    with serve("raftkv", tmp_path, flags=flags) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        keys = Keys(endpoint, client, "/app/")
        archived(url, 1)
        then = archived(url, keys.put(b="first", a="second"))
        keys.delete()
        client.admin.compact(keys.revision())
        newest = archived(url, keys.revision())

        def revert(*more: str, at: str = endpoint) -> Result:
            arguments = ("--endpoints", at, *LONG_TIMEOUTS, "revert", "/app/", "--prefix", "--from", url, "--yes")
            result = in_process.raftctl(*arguments, *more, TMPDIR=str(scratch))
            assert not list(scratch.iterdir())
            return result

        key = ("--identity", str(tmp_path / "key"))
        assert "is encrypted" in revert("--rev", "2").stderr
        assert f"nearest restore point is revision {newest.revision} " in revert("--rev", "1000", *key).stderr
        assert "has no timeline 0123" in revert("--rev", "2", "--timeline", "0123", *key).stderr
        assert keys.values() == {}

        with Interceptor(endpoint) as proxy:
            proxy.intercept(b"second", lambda _: None)
            cut = revert("--time", format_time(then.time_us), "--max-txn-ops", "1", *key, at=proxy.endpoint)
        assert (cut.status, keys.values()) == (1, {"b": b"first"})
        assert cut.stderr.startswith(f"Read revision {then.revision} at ")
        advice = re.search(r"\(with (--rev \d+ --timeline \w+) instead of --time\)", cut.stderr)
        assert revert(*advice[1].split(), *key).status == 0
        assert keys.values() == {"b": b"first", "a": b"second"}


class Original(NamedTuple):
    """A stopped cluster. /ann/key was "early" at revision 2, and "late" at revision 3."""

    archive: Path
    timeline: str
    copy: Path
    """Its data directory at revision 2."""
    stopped: Cluster

    @contextlib.contextmanager
    def restarted(self, data: Path, *flags: str) -> Iterator[Keys]:
        """Run its member with other data and flags. The cluster ID stays the same."""
        (member,) = self.stopped.members
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(member, "arguments", [*member.arguments, *flags])
            member.set_flag("--data-dir", str(data))
            try:
                self.stopped.start()
                with member.client() as client:
                    yield Keys(member.endpoint, client, "/ann/")
            finally:
                member.kill()


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original]:
    directory = tmp_path_factory.mktemp("original")
    url = f"file://{directory}/archive"
    with Cluster(directory, 1, *CHEAP) as stopped:
        original = Original(directory / "archive", "", directory / "early", stopped)
        for value in ("early", "late"):
            with original.restarted(directory / "data", "--backup-url", url) as keys:
                if value == "early":
                    archived(url, 1)
                archived(url, keys.put(key=value))
            shutil.copytree(directory / "data", directory / value)
        (timeline,) = Catalog.read(open_bucket(url)).timelines
        yield original._replace(timeline=timeline)


@ALSO_ON_ETCD
def test_a_cluster_without_a_timeline_must_name_even_the_only_one(keys: Keys, original: Original) -> None:
    keys.prefix, source = "/ann/", ("--from", f"file://{original.archive}", "--yes")
    refused = keys.revert(2, *source)
    assert (refused.status, refused.stdout, keys.values()) == (1, b"", {})
    advice = re.search(r"no backup of this cluster .* choose (--timeline \w+) \(cluster \w+ of ", refused.stderr)
    named = keys.revert(2, *source, *advice[1].split())
    assert (named.status, keys.values()) == (0, {"key": b"early"})
    assert named.stderr.splitlines()[-1].startswith("Warning: these values may be another cluster's")


def test_a_user_reads_its_own_timeline_beside_one_with_the_same_cluster_id(original: Original, tmp_path: Path) -> None:
    url = f"file://{shutil.copytree(original.archive, tmp_path / 'archive')}"
    # With the flag, the member would not found a cluster beside that timeline.
    with original.restarted(tmp_path / "data"):
        pass
    with original.restarted(tmp_path / "data", "--backup-url", url) as keys:
        keys.put(key="own")
        set_up(keys.client)

        def revert(revision: int, *flags: str, source: str = url) -> Result:
            return keys.revert(revision, "--from", source, "--user", f"ann:{PASSWORD}", "--dry-run", *flags)

        until(lambda: revert(2).status == 0, "revision 2 is archived")
        catalog = Catalog.read(open_bucket(url))
        first, second = read_manifests(open_bucket(url), catalog.timelines).values()
        assert first.cluster_id == second.cluster_id
        own = revert(2)
        assert (own.stdout.endswith(b"Nothing to revert.\n"), "Warning" in own.stderr) == (True, False)
        assert "does not cover revision 3" in revert(3).stderr
        assert "has no backup of this cluster (its timeline is" in revert(2, source=f"file://{original.archive}").stderr
        foreign = revert(2, "--timeline", original.timeline)
        assert (b"-own\n+early\n" in foreign.stdout, "Warning: these values may be" in foreign.stderr) == (True, True)
        (tmp_path / "link").symlink_to("archive")
        assert f"Warning: the cluster archives to {url}:" in revert(2, source=f"file://{tmp_path}/link").stderr


@pytest.mark.parametrize("archiving", [True, False])
def test_a_restored_cluster_reads_its_parent_up_to_the_restore(
    original: Original, tmp_path: Path, archiving: bool
) -> None:
    url = f"file://{shutil.copytree(original.archive, tmp_path / 'archive')}"
    flags = ("--force-new-cluster", *(("--backup-url", url) if archiving else ()))
    with original.restarted(shutil.copytree(original.copy, tmp_path / "data"), *flags) as keys:
        if archiving:
            until(lambda: len({one.timeline for one in Catalog.read(open_bucket(url)).spans}) == 2, "a new timeline")
        for words in ((1,), (2, "--timeline", original.timeline)):
            read = keys.revert(*words, "--from", url, "--yes")
            assert (read.status, read.stderr.split()[-1]) == (0, original.timeline), read.stderr
        refused = keys.revert(3, "--from", url, "--yes")
        assert (refused.status, keys.values()) == (1, {"key": b"early"})
        advice = re.search(r"not in the history .* after revision 2: to read it anyway, use (.*)", refused.stderr)
        named = keys.revert(3, "--from", url, "--yes", *advice[1].split())
        assert (keys.values(), "Warning: revision 3 of timeline" in named.stderr) == ({"key": b"late"}, True)


def test_a_copy_without_a_backup_does_not_read_what_the_original_wrote(original: Original, tmp_path: Path) -> None:
    with original.restarted(shutil.copytree(original.copy, tmp_path / "data")) as keys:
        refused = keys.revert(keys.put(key="copy"), "--from", f"file://{original.archive}", "--yes")
        assert (refused.status, keys.values()) == (1, {"key": b"copy"})
        assert "a copy of it may have written revision 3" in refused.stderr


SESSION = """\
$ raftctl put /app/mode safe
OK
$ raftctl put /app/limit 10 -w fields | grep Revision
"Revision" : 3
$ raftctl del /app/ --prefix
2
$ raftctl put /app/limit 99
OK
$ raftctl revert /app/ --prefix --rev 3 --yes
--- /app/mode\tmissing
+++ /app/mode\tas at revision 3
@@ -0,0 +1 @@
+safe
--- /app/limit\tmod revision 5
+++ /app/limit\tas at revision 3
@@ -1 +1 @@
-99
+10
Keys compared with revision 3: 1 to create, 1 to change.
Reverted 2 keys at revision 6.
$ raftctl snapshot save backup.db > /dev/null
$ raftctl del /app/mode
1
$ raftctl compaction 7
compacted revision 7
$ raftctl revert /app/mode --rev 6 --yes
Error: revision 6 is compacted, and the oldest one left is 7: use --from with an archive or a snapshot file
$ raftctl revert /app/mode --from backup.db --yes | tail -n 1
Reverted 1 key at revision 8.
"""
"""A mistake and its reverts, before and after a compaction."""


def test_the_examples_of_the_guide(tmp_path: Path) -> None:
    section = (ROOT / "docs" / "recover.md").read_text().split("\n## Undo changes of some keys\n")[1].split("\n## ")[0]
    (block,) = re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    from_history, from_file, from_archive = (f"{command} --yes" for command in block.splitlines())
    lines = SESSION.splitlines()
    commands = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    assert from_history in commands
    start = f'cd "{tmp_path}"; exec 2>&1; raftctl() {{ "{stand_in.raftctl()}" "$@"; }}'
    url = f"file://{tmp_path}/archive"
    with serve("raftkv", tmp_path, flags=("--backup-url", url)) as endpoint:

        def shell(*script: str) -> list[str]:
            variables = {"RAFTCTL_ENDPOINTS": endpoint, "RAFTCTL_COMMAND_TIMEOUT": "60s"}
            return run(["sh", "-c", "\n".join([start, *script])], **variables).stdout.decode().splitlines()

        archived(url, 1)
        assert shell(*commands) == [line for line in lines if not line.startswith("$ ")]
        time = format_time(archived(url, 8).time_us)
        command = from_archive.replace("file:///mnt/backup", url).replace("2026-03-01T14:05:00Z", time)
        assert shell("raftctl del /app/ --prefix", command)[-1] == "Reverted 2 keys at revision 10."
        output = shell("mv backup.db history.db", "raftctl del /app/ --prefix", from_file)
        assert output[-1] == "Reverted 2 keys at revision 12."
