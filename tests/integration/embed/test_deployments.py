"""An embedded member whose settings, peers, user and directory change while its application runs."""

import contextlib
import json
import os
import shutil
import signal
import socket

import pytest

from raftkv.embed import EmbedError, SettingsConflict
from raftkv.supervision.run_directory import Launch, RunDirectory
from raftkv.testing import until
from tests.integration.embed.observing import (
    application,
    is_alive,
    is_supervised,
    member,
    member_pids,
    runs_with,
    supervisor_pid,
    three_peers,
)
from tests.support.programs.processes import START_SECONDS, free_ports

pytestmark = pytest.mark.usefixtures("forking")

NEW = "--max-txn-ops=7"


def write_until(client, done):
    """Write without a pause. No call may fail."""

    def write():
        for _ in range(10):
            client.put("k", "v")
        return done()

    until(write, "the deployment has ended")


def log_of(data):
    return RunDirectory.of(data).log.read_text()


def deploy(data, flag):
    """Attach with a flag from another process."""
    code = f"from tests.integration.embed.observing import *\nwith member(Path({str(data)!r}), flags=[{flag!r}]): pass"
    with application(data.parent, "-c", code) as process:
        assert process.wait(START_SECONDS) == 0


@pytest.mark.parametrize("deployed", [False, True])
def test_a_process_can_go_back_to_its_own_earlier_settings(root, deployed):
    data, first = root / "data", "--max-txn-ops=8"
    with member(data, flags=[first]):
        with member(data, flags=[NEW]):
            until(lambda: runs_with(data, NEW))
        if deployed:
            deploy(data, "--max-txn-ops=9")
        with member(data, flags=[first]):
            until(lambda: runs_with(data, first))


def test_a_process_can_go_back_to_no_settings_in_the_grace_period(root):
    data = root / "data"
    for options in ({"grace": START_SECONDS}, {"grace": START_SECONDS, "flags": [NEW]}, {}):
        with member(data, **options):
            assert (NEW in Launch.read(RunDirectory.of(data).launch).arguments) == ("flags" in options)


def test_new_settings_apply_while_calls_wait_and_an_old_worker_does_not_revert_them(root):
    data = root / "data"
    with member(data, flags=[]) as old, old.lock("job") as held:
        deploy(data, NEW)
        write_until(old, lambda: runs_with(data, NEW))
        with member(data, flags=[]):
            assert NEW in Launch.read(RunDirectory.of(data).launch).arguments
        old.put("k", "v", fence=held)
        with pytest.raises(SettingsConflict, match="--name changes from a to b"):
            member(data, name="b").__enter__()
    assert len(member_pids(data)) == 2


def test_settings_that_fail_are_rolled_back(root, caplog):
    data = root / "data"
    with socket.create_server(("127.0.0.1", 0)) as busy, member(data, flags=[NEW]):
        port = busy.getsockname()[1]
        with member(data, client_port=port) as client:
            write_until(client, lambda: len(member_pids(data)) == 3 and runs_with(data, NEW))
    assert any("last working settings" in one and "already in use" in one for one in caplog.messages)


def test_peers_that_fail_can_be_taken_back_and_those_that_have_worked_stay(root):
    data, peers = root / "data", three_peers()

    def run(listed):
        with member(data, listed):
            working = until(lambda: Launch.read(RunDirectory.of(data).working), "the member was seen ready")
        return working.settings["--listen-peer-urls"]

    closed = run(None)
    with socket.create_server(("127.0.0.1", 0)) as busy:
        with pytest.raises(EmbedError, match="already in use"):
            run(peers | {"a": f"127.0.0.1:{busy.getsockname()[1]}"})
        assert run(None) == closed
    assert run(peers) == run(None) != closed


def test_a_guest_neither_starts_nor_changes_a_member(root):
    data = root / "data"
    with pytest.raises(EmbedError, match="does not run: start the application first"):
        member(data, attach_only=True).__enter__()
    assert not data.exists()
    with member(data), member(data, flags=[NEW], attach_only=True) as guest:
        guest.put("k", "v")
        assert NEW not in Launch.read(RunDirectory.of(data).launch).arguments


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_starts_no_member_in_the_directory_of_another_user(root):
    data = root / "data"
    with member(data):
        pass
    for path in (data, *data.rglob("*")):
        os.chown(path, 65534, 65534)
    with pytest.raises(EmbedError, match="only user 65534, who owns it, may start it"):
        member(data).__enter__()
    assert {path.stat().st_uid for path in data.rglob("*")} == {65534}


def test_a_frozen_member_is_restarted(root):
    data = root / "data"
    with member(data) as client:
        until(RunDirectory.of(data).working.exists, "the supervisor has seen the member ready")
        os.kill(frozen := member_pids(data)[0], signal.SIGSTOP)
        until(lambda: not is_alive(frozen), "the member has ended")
        client.put("k", "v")


def test_a_sole_member_that_loses_its_directory_founds_no_new_cluster(root, caplog):
    with member(root / "data"):
        (root / "data").rename(root / "moved")
        until(lambda: "its directory is lost" in caplog.text and not is_supervised(root / "moved"), "it has ended")
        assert not (root / "data").exists()


def restart_times(data):
    """Return when the member last began to stop for a restart, and when it was started again."""
    lines = [json.loads(line) for line in log_of(data).splitlines() if line.startswith("{")]
    return [max(one["ts"] for one in lines if words in one["msg"]) for words in ("SIGUSR1", "started the member")]


def test_one_copy_becomes_three_which_restart_in_turn_and_are_replaced(root):
    peers = three_peers()
    with contextlib.ExitStack() as stack:

        def attach(name, listed, **options):
            return stack.enter_context(member(root / name, listed, name, wait_for_quorum=False, **options))

        def names():
            return sorted(one.name for one in first.admin.members(linearizable=True) if not one.is_learner)

        first = attach("a", None)
        first.put("old", "v")
        second = attach("b", peers)
        attach("c", peers)
        attach("a", peers)
        until(lambda: "waiting to be added" in log_of(root / "b"), "the new copy waits")
        with pytest.raises(TimeoutError, match="call `reconcile` at a copy that is a member"):
            member(root / "b", peers, "b", timeout=1).__enter__()
        member(root / "a", peers).reconcile()
        assert names() == ["a", "b", "c"]

        for name in peers:
            until(lambda name=name: runs_with(root / name, ""), "the copy is ready")
        for name in peers:
            attach(name, peers, flags=[NEW])
        write_until(second, lambda: all(runs_with(root / name, NEW) for name in peers))
        times = [time for pair in sorted(restart_times(root / name) for name in peers) for time in pair]
        assert times == sorted(times)

        lost = second.admin.status().member_id
        (root / "b").rename(root / "deleted")
        shutil.rmtree(root / "deleted", ignore_errors=True)
        until(lambda: runs_with(root / "b", NEW), "the copy has rejoined, with its latest settings")
        assert second.admin.status().member_id != lost
        assert second.get("old").value == b"v"

        replaced = {"a": peers["a"], "b": peers["b"], "d": f"127.0.0.1:{free_ports(1)[0]}"}
        attach("d", replaced)
        with pytest.raises(EmbedError, match="peers omits c"):
            member(root / "a", replaced).reconcile()
        member(root / "a", replaced).reconcile(remove=["c"])
        with pytest.raises(EmbedError, match="peers omits d"):
            member(root / "a", peers).reconcile(remove=["c"])
        assert names() == ["a", "b", "d"]


def test_a_worker_and_a_guest_find_a_long_path_again_after_its_directory_is_replaced(root):
    peers, data = three_peers(), root / ("long" * 30)
    b, c = (member(root / name, peers, name, wait_for_quorum=False) for name in "bc")
    with b, c, member(data, peers) as worker, member(data, attach_only=True) as guest:
        until(lambda: all(runs_with(root / name, "") for name in "bc"), "the others are a quorum by themselves")
        worker.put("k", "v")
        data.rename(root / "lost")
        until(lambda: runs_with(data, ""), "the copy has rejoined")
        assert worker.get("k").value == guest.get("k").value == b"v"


def test_a_copy_that_was_rolled_back_rejoins_with_the_settings_that_work(root, caplog):
    peers, data = three_peers(), root / "a"
    b, c = (member(root / name, peers, name, wait_for_quorum=False) for name in "bc")
    with b, c, member(data, peers) as client, socket.create_server(("127.0.0.1", 0)) as busy:
        client.put("k", "v")
        with member(data, peers, client_port=busy.getsockname()[1]):
            pass
        until(lambda: "last working settings" in caplog.text, "the worker has seen the rollback")
        until(lambda: all(runs_with(root / name, "") for name in peers), "all copies are ready")
        data.rename(root / "lost")
        until(lambda: runs_with(data, ""), "the copy has rejoined")
        assert client.get("k").value == b"v"


def test_new_settings_are_tried_again_if_the_last_working_ones_fail_too(root):
    data, (old, new) = root / "data", free_ports(2)
    with member(data, client_port=old) as client:
        with socket.create_server(("127.0.0.1", new)), member(data, client_port=new):
            until(lambda: len(member_pids(data)) == 3 and runs_with(data, f":{old}"), "the member is rolled back")
        os.kill(supervisor_pid(data), signal.SIGSTOP)
        os.kill(member_pids(data)[-1], signal.SIGKILL)

        def take_port():
            with contextlib.suppress(OSError):
                return socket.create_server(("127.0.0.1", old))

        with until(take_port, "the member has released its port"):
            os.kill(supervisor_pid(data), signal.SIGCONT)
            until(lambda: runs_with(data, f":{new}"), "the member has the new settings")
        client.put("k", "v")
