"""A sole member with damaged data advises a salvage, and following that advice brings back what is intact.

Guarantees: safe-salvage.
"""

import base64
import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from raftctl.failure import INCOMPLETE
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError, Delete, Key, Put
from raftkv.store.engine import MANIFEST
from raftkv.store.engine.files import SALVAGE_REMEDY
from raftkv.testing import until
from tests.integration.cluster.store_files import VALUE, damage_value, flip_bit, flush, segments, store_of
from tests.support.builders.restoring import raftctl, restored
from tests.support.builders.salvaging import fingerprint
from tests.support.guides import Shell, commands
from tests.support.membership import when_accepted
from tests.support.programs import raftctl as programs
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.remedies import advised
from tests.support.terminal import FULL_BAR, run_on_terminal
from tests.support.users import CHEAP, client_of, set_up

KEYS = {f"key-{number:03}": b"value %d" % number for number in range(200)}

READ_ONLY = """
import os, sys
from raftctl.main import main

def refuse_changes(event, arguments):
    writes = event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)
    if (writes or event in ("os.mkdir", "os.remove", "os.rename")) and str(arguments[0]).startswith(sys.argv[3]):
        raise OSError(30, "Read-only file system")

sys.addaudithook(refuse_changes)
main()
"""
"""raftctl, to which the directory in its third argument is read-only. Permissions would not restrain root."""


def fill(client: Client) -> None:
    for keys in (list(KEYS)[:100], list(KEYS)[100:]):
        client.txn(then=[Put(key, KEYS[key]) for key in keys])
    client.put("bad", "older")
    client.put("bad", VALUE)


def stop_with_a_compare(member: Process, user: str = "") -> None:
    """Commit a transaction that needs the damaged value, and check that no start gets past it."""
    with client_of(member, user, timeout=5.0) as client, pytest.raises(ClientError):
        client.txn(when=[Key("bad").value == VALUE], then=[Put("result", "equal"), Delete("key-000")])
    assert member.wait() == 1
    member.start()
    assert member.wait() == 1
    last = member.log().splitlines()[-1]
    assert ("in a value of key 'bad'" in last, SALVAGE_REMEDY in last) == (True, True), last


def contents(members: Cluster, user: str = "") -> dict[str, bytes]:
    with client_of(members, user) as client:
        return {item.key: item.value for item in client.scan()}


@contextmanager
def without_early_entries(tmp_path: Path, *, auth: bool = False) -> Iterator[Process]:
    """Run a filled member whose log does not have the puts any more, because it was restored."""
    with Cluster(tmp_path / "first", 1, *CHEAP) as first:
        first.start()
        with first.client() as client:
            fill(client)
            if auth:
                set_up(client)
        with client_of(first, "root" if auth else "") as client:
            client.admin.save_snapshot(tmp_path / "first.db")
    with restored(tmp_path / "second", 1, tmp_path / "first.db", auth=auth) as second:
        yield second.members[0]


def test_the_example_of_the_guide(new_one: Cluster, tmp_path: Path) -> None:
    new_one.start()
    with new_one.client() as client:
        client.put("owner", "ann")
        client.put("currency", "EUR")
        client.put("balance", VALUE)
        client.admin.save_snapshot(tmp_path / "first.db")
    # The log of a restored member has no intact copy of the value.
    with restored(tmp_path / "damaged", 1, tmp_path / "first.db", "--bump-revision=0") as damaged:
        (member,) = damaged.members
        member.stop()
        damage_value(member)
        path = os.pathsep.join((os.path.dirname(sys.executable), os.defpath))
        with closing(Shell(tmp_path, programs.environment(PATH=path))) as shell:
            steps = [step for step in commands("recover.md") if "salvaged.db" in step[0] or "missing.txt" in step[0]]
            assert len(steps) == 3
            for command, printed in steps:
                output = shell.run(command.replace("/var/lib/raftkv", str(member.data)))
                assert printed is None or output == printed
    with restored(tmp_path / "new", 1, tmp_path / "salvaged.db") as new:
        assert contents(new) == {"owner": b"ann", "currency": b"EUR"}


def test_nothing_is_lost_while_the_log_has_the_damaged_value(new_one: Cluster, tmp_path: Path) -> None:
    (member,) = new_one.members
    new_one.start()
    with member.client() as client:
        fill(client)
    flush(member)
    damage_value(member)
    stop_with_a_compare(member)
    done = raftctl("snapshot", "salvage", str(member.data), str(tmp_path / "salvaged.db"))
    assert (done.returncode, done.stdout) == (0, b'recovered value, "bad", the log had an intact copy of revision 5\n')
    with restored(tmp_path / "new", 1, tmp_path / "salvaged.db") as new:
        assert contents(new) == dict(list(KEYS.items())[1:]) | {"bad": VALUE, "result": b"equal"}


@pytest.mark.parametrize("intact", [True, False], ids=["added again", "vote lost"])
def test_the_files_that_a_rejoin_has_quarantined_are_salvaged(tmp_path: Path, intact: bool) -> None:
    file = tmp_path / "salvaged.db"
    with cluster(tmp_path / "old", 3, "--auto-rejoin") as three:
        member, other = three.serving_members(three.leader())
        with member.client() as client:
            fill(client)
            flush(member)
            with other.paused():
                until(lambda: client.put("logged", "only"), f"{member} logs a write")
        former = member.id
        member.kill()
        with three.leader().client() as client:
            if intact:
                when_accepted(lambda: client.admin.remove_member(former), "unhealthy")
                when_accepted(lambda: client.admin.add_member([member.peer_url]), "unhealthy")
            else:
                for vote in member.data.glob("member/wal/vote*"):
                    vote.unlink()
            # After the removal, because a removed member may still receive the entries that were queued for it.
            client.put("bad", "later")
        member.start()
        member.wait_ready()
        lost = member.data / "member/quarantine/0001-lost"
        before, note = fingerprint(lost), f"{lost} holds earlier data".encode()
        refused = raftctl("snapshot", "salvage", str(member.data), str(file))
        assert (refused.returncode, note in refused.stderr) == (1, True), refused.stderr
        done = raftctl("snapshot", "salvage", str(lost), str(file), "--assume-committed", "--accept-loss")
        assert (done.returncode, fingerprint(lost)) == (0 if intact else INCOMPLETE, before), done.stderr
        member.stop()
        assert note in raftctl("snapshot", "salvage", str(member.data), str(tmp_path / "current.db")).stderr
    with restored(tmp_path / "new", 1, file) as new:
        assert contents(new) == KEYS | {"bad": VALUE, "logged": b"only"}


def test_everything_else_is_saved_from_a_read_only_copy(tmp_path: Path) -> None:
    file, copy = tmp_path / "salvaged.db", tmp_path / "copy"
    with without_early_entries(tmp_path, auth=True) as member:
        damage_value(member)
        refused = raftctl("snapshot", "salvage", str(member.data), str(file))
        assert (refused.returncode, b"is in use by process" in refused.stderr, file.exists()) == (1, True, False)
        with client_of(member, "root") as client:
            revision = client.put("acknowledged", "last")
        stop_with_a_compare(member, "root")
    shutil.copytree(member.data, copy)
    before = fingerprint(copy)
    done = programs.run([sys.executable, "-c", READ_ONLY, "snapshot", "salvage", str(copy), str(file), "-w", "json"])
    assert (done.status, fingerprint(copy)) == (INCOMPLETE, before), done.stderr
    report = json.loads(done.stdout)
    assert [base64.b64decode(one["key"]) for one in report["missingKeys"]] == [b"bad", b"key-000", b"result"]
    assert [(one["operation"], one["reason"]) for one in report["undecided"]] == [("txn", "it compares 'bad'")]
    with restored(tmp_path / "new", 1, file, auth=True) as new:
        assert contents(new, "root") == dict(list(KEYS.items())[1:]) | {"acknowledged": b"last"}
        with client_of(new, "root") as client, pytest.raises(ClientError, match="compacted"):
            client.get("bad", revision=revision - 2)
        with pytest.raises(ClientError, match="permission denied"):
            contents(new, "ann")


def test_a_member_whose_backup_fails_is_salvaged(tmp_path: Path) -> None:
    file = str(tmp_path / "salvaged.db")
    with without_early_entries(tmp_path) as member:
        damage_value(member)
        assert SALVAGE_REMEDY in raftctl("--endpoints", member.endpoint, "snapshot", "save", file).stderr.decode()
        wait_log(member, f"Otherwise {SALVAGE_REMEDY}")
        assert advised(member.endpoint, "damaged", Remedy.SALVAGE)["commands"] == ["raftctl snapshot salvage --help"]
        with member.client() as client:
            client.put("acknowledged", "last")
        member.kill()
    status, terminal, stdout = run_on_terminal("snapshot", "salvage", str(member.data), file)
    assert (status, stdout) == (INCOMPLETE, 'missing key, "bad", its value of revision 5 is damaged\n')
    for doing in ("reading the store", "writing the snapshot"):
        assert re.search(f"{doing} +{FULL_BAR}", terminal), terminal
    with restored(tmp_path / "new", 1, Path(file)) as new:
        assert contents(new) == KEYS | {"acknowledged": b"last"}


@pytest.mark.parametrize("part", ["segment", "log"])
def test_a_member_that_refuses_to_start_is_salvaged(new_one: Cluster, tmp_path: Path, part: str) -> None:
    (member,) = new_one.members
    new_one.start()
    with member.client() as client:
        fill(client)
        client.put("last", "entry")
    member.stop()
    if part == "segment":
        segments(member)[0].unlink()
    else:
        [log] = member.data.glob("member/wal/*.wal")
        with log.open("rb") as file:
            flip_bit(log, file.read(1 << 20).index(b"older"))
    member.start()
    assert member.wait() == 1
    assert "`raftctl snapshot salvage DATA_DIR FILE`" in member.log().splitlines()[-1]
    done = raftctl("snapshot", "salvage", str(member.data), str(tmp_path / "salvaged.db"))
    assert done.returncode == 0, done.stderr
    with restored(tmp_path / "new", 1, tmp_path / "salvaged.db") as new:
        assert contents(new) == KEYS | {"bad": VALUE, "last": b"entry"}


@pytest.mark.soak
def test_another_member_is_salvaged_if_the_users_or_the_log_are_lost(tmp_path: Path) -> None:
    file = str(tmp_path / "salvaged.db")
    with cluster(tmp_path / "old", 3) as three:
        with three.client() as client:
            fill(client)
        three.wait_ready()
        for member in three.members:
            flush(member)
    without_users, without_log, intact = three.members
    flip_bit(store_of(without_users) / MANIFEST, 30)
    shutil.rmtree(without_log.data / "member/wal")
    for member in (without_users, without_log):
        refused = raftctl("snapshot", "salvage", str(member.data), file)
        assert (refused.returncode, b"salvage another member" in refused.stderr) == (1, True), refused.stderr
    assert raftctl("snapshot", "salvage", str(intact.data), file).returncode == 0
    with restored(tmp_path / "new", 1, Path(file)) as new:
        assert contents(new) == KEYS | {"bad": VALUE}
