"""One embedded member: sharing it, its lifetime, its supervision and its errors.

Locks belong to open files, so two blocks in this process share a member exactly as two processes do.
"""

import asyncio
import contextlib
import logging
import os
import re
import shutil
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from raftkv.client import Client, Unavailable
from raftkv.embed import EmbeddedMember, EmbedError, PeerTls
from raftkv.errors import Compacted
from raftkv.supervision.process import responds
from raftkv.supervision.run_directory import RunDirectory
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
    wait_until_ended,
)
from tests.support.certificates import Authority, trusting
from tests.support.folders import on_loopback, prepare
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, free_ports

LONG_GRACE = 600


def test_workers_that_start_at_once_share_one_member_until_the_last_one_leaves(root, caplog):
    caplog.set_level(logging.INFO, "raftkv.embed")
    data, together = root / "data", threading.Barrier(6)

    def work(number):
        together.wait()
        with member(data) as client:
            client.put(f"worker/{number}", "")
            together.wait(START_SECONDS)
            if number == 0:
                until(lambda: sum(one.name == "raftkv-embed" for one in threading.enumerate()) == 1, "the others left")
                assert client.count("worker/") == 6
                until(lambda: "ready to serve client requests" in caplog.messages, "the member has published its name")

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    (pid,) = member_pids(data)
    assert not is_alive(pid)
    assert not is_supervised(data)
    assert caplog.messages.count("ready to serve client requests") == 1
    assert caplog.messages[-1] == "stopped"
    assert [record.message for record in caplog.records if "other files" in record.message] == []


def test_the_member_is_local_and_ignores_the_environment_of_the_application(root, monkeypatch):
    (port,) = free_ports(1)
    monkeypatch.setenv("NOTIFY_SOCKET", str(root / "systemd"))
    monkeypatch.setenv("ETCD_MAX_TXN_OPS", "not a number")
    with member(root / "data", client_port=port) as client, Client(f"127.0.0.1:{port}", timeout=CALL_SECONDS) as tcp:
        client.put("k", "v")
        assert tcp.get("k").value == b"v"
        assert b"NOTIFY_SOCKET" not in Path(f"/proc/{member_pids(root / 'data')[0]}/environ").read_bytes()
        assert (root / "data/embed").stat().st_mode & 0o077 == 0
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.2", port))


def test_the_grace_period_keeps_the_member_for_the_same_settings_only(root):
    data, other = root / "data", ["--max-txn-ops", "7"]
    with member(data, grace=LONG_GRACE) as client:
        client.put("k", "v")
    (root / "link").symlink_to(data)
    with member(data, grace=LONG_GRACE), member(root / "link", grace=LONG_GRACE, flags=["--max-txn-ops=128"]):
        (first,) = member_pids(data)
    with member(data, grace=LONG_GRACE, flags=other) as client:
        until(lambda: runs_with(data, "--max-txn-ops\x007"), "the member has the new settings")
        assert not is_alive(first)
        assert client.get("k").value == b"v"
        for pid in (supervisor_pid(data), *member_pids(data)[-1:]):
            os.kill(pid, signal.SIGHUP)
        client.put("k", "after SIGHUP")
        assert is_supervised(data)
    # The guide's way to end the grace period.
    os.kill(supervisor_pid(data), signal.SIGTERM)
    wait_until_ended(data)
    assert '"stopped"' in RunDirectory.of(data).log.read_text().splitlines()[-1]
    with member(data, grace=LONG_GRACE):
        pass
    # A deleted directory ends the grace period, which frees the ports for a new one.
    last = member_pids(data)[-1]
    (data / "embed").rename(root / "deleted")
    shutil.rmtree(root / "deleted", ignore_errors=True)
    until(lambda: not is_alive(last), "the member has ended")


def test_a_process_that_arrives_while_the_member_stops_gets_a_new_one(root, forking):
    data = root / "data"
    with member(data, grace=0.1) as client:
        client.put("k", "v")
        (old,) = member_pids(data)
        os.kill(old, signal.SIGSTOP)
    directory = RunDirectory.of(data)
    until(lambda: "stopping the member" in directory.log.read_text(), "the grace period has ended")
    before = directory.attached.stat().st_mtime_ns
    with pytest.raises(TimeoutError, match="its previous run has not ended"):
        member(data, grace=0.1, timeout=0.3).__enter__()
    assert directory.attached.stat().st_mtime_ns == before
    os.kill(old, signal.SIGCONT)
    with member(data, grace=0.1) as client:
        assert not is_alive(old)
        assert client.get("k").value == b"v"


def test_the_member_and_its_supervisor_are_restarted(root, caplog):
    data = root / "data"
    with contextlib.ExitStack() as second:
        with member(data):
            client = second.enter_context(member(data))
        client.put("k", "v")
        for victim in (member_pids(data)[-1], supervisor_pid(data)):
            old = member_pids(data)[-1]
            os.kill(victim, signal.SIGKILL)
            until(lambda old=old: not is_alive(old), "the member has ended")
            assert client.get("k").value == b"v"
    assert len(member_pids(data)) == 3
    assert "member ended by signal 9 (Killed); restarting in 0.1 s" in caplog.messages


def test_a_busy_port_raises_at_the_start_and_only_delays_a_restart(root, forking, caplog):
    data, (port,) = root / "data", free_ports(1)
    embedded = member(data, client_port=port, grace=LONG_GRACE)
    cause = f"cannot listen on http://127.0.0.1:{port}: address already in use"
    with socket.create_server(("127.0.0.1", port)):
        with pytest.raises(EmbedError, match=cause):
            embedded.__enter__()
        # A member that does not run gets no grace period. The port stays busy, because a restart may have begun.
        wait_until_ended(data)
    with embedded as client:
        client.put("k", "v")
        supervisor, old = supervisor_pid(data), member_pids(data)[-1]
        os.kill(supervisor, signal.SIGSTOP)
        os.kill(old, signal.SIGKILL)
        until(lambda: not is_alive(old), "the member has ended")
        with until(lambda: listening(port), "the port is free"):
            caplog.clear()
            os.kill(supervisor, signal.SIGCONT)
            until(lambda: "member exited with status 1; restarting in 0.2 s" in caplog.messages, "the delay grows")
            assert any(cause in record.message and record.levelname == "ERROR" for record in caplog.records)
        assert client.get("k").value == b"v"


def listening(port):
    with contextlib.suppress(OSError):
        return socket.create_server(("127.0.0.1", port))


def test_a_supervisor_that_cannot_start_raises_with_the_cause(root, monkeypatch):
    (root / "shadow/raftkv").mkdir(parents=True)
    (root / "shadow/raftkv/__init__.py").write_text("raise ImportError('broken installation')")
    monkeypatch.setenv("PYTHONPATH", str(root / "shadow"))
    with pytest.raises(EmbedError, match="exited with status 1: ImportError: broken installation"):
        member(root / "data").__enter__()


def test_members_start_from_generated_folders(root, forking, tmp_path):
    folders = prepare(tmp_path / "folders", on_loopback("a", "b")) / "members"
    first = EmbeddedMember.from_folder(folders / "a", root / "a", grace=0, wait_for_quorum=False)
    second = EmbeddedMember.from_folder(folders / "b", root / "b", grace=0, client_options={"timeout": 60})
    with first, second as client:
        assert [one.peer_urls[0][:6] for one in client.admin.members(linearizable=True)] == ["https:"] * 2
        assert runs_with(root / "b", "b/peer/crl.pem")


def test_the_first_of_three_waits_for_a_quorum_over_mutual_tls(root, forking, tmp_path):
    peers, authority = three_peers(), Authority(tmp_path)
    certificate, key = authority.issue("peer")
    tls = PeerTls(ca=authority.file, certificate=certificate, key=key)

    def embedded(name, **options):
        return member(root / name, peers, name, tls=tls, **options)

    async def run():
        async with embedded("a", wait_for_quorum=False) as early:
            with pytest.raises(Unavailable):
                await early.get("k", timeout=0.1)
            with pytest.raises(TimeoutError, match=r"after 0\.3 s: this member .*; a majority of a=https://.* must"):
                await embedded("a", timeout=0.3).__aenter__()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(embedded("a").__aenter__(), 0.1)
            waiting = embedded("a")
            entering = asyncio.ensure_future(waiting.__aenter__())
            async with embedded("c", wait_for_quorum=False), embedded("b") as second:
                await (await entering).put("k", "v")
                assert (await second.get("k")).value == b"v"
                await waiting.__aexit__()
                context = trusting(authority.file)
                assert not responds(HTTPSConnection(peers["a"], context=context), "/version")
                context.load_cert_chain(certificate, key)
                assert responds(HTTPSConnection(peers["a"], context=context), "/version")

    with asyncio.Runner() as runner:
        runner.run(run())
    # Neither the timeout nor the cancellation has left an attachment behind.
    assert not is_supervised(root / "a")


def test_the_first_example_of_the_guide(root, capfd):
    code = re.search(r"^```python\n(.*?)^```$", (ROOT / "docs/embed.md").read_text(), re.MULTILINE | re.DOTALL)[1]
    assert len(code.splitlines()) <= 12
    ports = iter(free_ports(3))
    code = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda _: str(next(ports)), code)
    printed = []

    def reports():
        output = capfd.readouterr()
        assert "data_dir is relative" not in output.err
        printed.extend(re.findall(r"([abc]) writes a report with token (\d+)", output.out))
        return len(printed)

    def move_leader(name):
        with member(root / "a.raftkv", attach_only=True) as client:
            ids, leader = {one.name: one.id for one in client.admin.members()}, client.admin.status().leader_id
        leader_name = next((one for one in ids if ids[one] == leader), None)
        if not leader_name or name not in ids:
            return False
        with member(root / f"{leader_name}.raftkv", attach_only=True) as client:
            client.admin.move_leader(ids[name])
        return True

    with contextlib.ExitStack() as stack:
        copies = []
        for name in "abc":
            copies.append(stack.enter_context(application(root, "-c", code, name)))
            until(lambda name=name: not RunDirectory.of(root / f"{name}.raftkv").problem("/version"), "the copy runs")
        until(lambda: reports() >= 2, "the job has run twice")
        assert [one.poll() for one in copies] == [None] * 3

        # The hardest case: the member of the elected copy is also Raft's leader.
        name, elected_token = printed[-1]
        until(lambda: move_leader(name), "its member leads")
        stopped = copies.pop("abc".index(name))
        stopped.kill()
        stopped.wait(CALL_SECONDS)
        os.kill(supervisor_pid(root / f"{name}.raftkv"), signal.SIGKILL)
        wait_until_ended(root / f"{name}.raftkv")
        until(
            lambda: reports() and sum(one != name and int(token) > int(elected_token) for one, token in printed) >= 2,
            "another copy takes over",
        )
        assert [one.poll() for one in copies] == [None] * 2
    assert len(set(printed)) == len({token for _, token in printed}), "each term belongs to one copy"


def test_new_copies_found_no_second_cluster_whether_or_not_the_first_copy_runs(root, forking):
    peers = three_peers()

    def new_copies_log(words):
        until(lambda: all(words in RunDirectory.of(root / name).log.read_text() for name in "bc"), words)

    with member(root / "a", {"a": peers["a"]}) as client:
        client.put("k", "v")
    with member(root / "b", peers, "b", wait_for_quorum=False), member(root / "c", peers, "c", wait_for_quorum=False):
        new_copies_log("a new cluster needs all initial members")
        with member(root / "a", peers) as client:
            assert client.get("k").value == b"v"
            new_copies_log("waiting to be added")


@pytest.mark.parametrize("name", ["long" * 50, "a b%2F?#é"], ids=["long", "odd"])
def test_a_data_directory_may_have_an_awkward_path(root, forking, name):
    data, path = root / name, RunDirectory.of(root / name).socket
    with member(data) as client:
        client.put("k", "v")
        # The next member must replace the socket that this one leaves behind.
        (old,) = member_pids(data)
        os.kill(old, signal.SIGKILL)
        until(lambda: not is_alive(old), "the member has ended")
        assert client.get("k").value == b"v"
    assert not path.exists()
    assert "/proc/" not in RunDirectory.of(data).log.read_text()


def test_a_cancelled_block_detaches_although_the_executor_is_busy(root, forking):
    async def run():
        loop, release = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        embedded = member(root / "data")
        await (await embedded.__aenter__()).close()
        busy = loop.run_in_executor(None, release.wait)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(embedded.__aexit__(), 0.01)
        release.set()
        await busy

    with asyncio.Runner() as runner:
        runner.run(run())
    wait_until_ended(root / "data")


def test_the_member_does_not_inherit_how_the_application_treats_signals(root):
    code = """
import signal, socket
from raftkv.embed import EmbeddedMember, EmbedError
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
with EmbeddedMember("a", "data", grace=0), socket.create_server(("127.0.0.1", 0)) as busy:
    try:
        EmbeddedMember("a", "other", grace=0, client_port=busy.getsockname()[1]).__enter__()
    except EmbedError as error:
        assert "address already in use" in str(error)
    else:
        raise SystemExit("the busy port was not noticed")
"""
    with application(root, "-c", code) as process:
        assert process.wait(2 * START_SECONDS) == 0
    assert '"stopped"' in RunDirectory.of(root / "data").log.read_text().splitlines()[-1]


def test_a_signal_that_reaches_the_exiting_supervisor_logs_no_error(root, tmp_path, monkeypatch):
    """On a busy machine, the member's SIGCHLD may arrive that late.

    An exiting Python frees the handlers in numerical order. That of SIGTERM (15) owns the supervisor's objects, so the
    next one can raise SIGCHLD (17) when those are gone.
    """
    code = """
import signal
class Handler:
    def __call__(self, *_): pass
    def __del__(self): signal.raise_signal(signal.SIGCHLD)
signal.signal(signal.SIGTERM + 1, Handler())
"""
    (tmp_path / "sitecustomize.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    with member(root / "data"):
        pid = supervisor_pid(root / "data")
    until(lambda: not is_alive(pid), "the supervisor has exited")
    assert '"stopped"' in RunDirectory.of(root / "data").log.read_text().splitlines()[-1]


def test_the_member_compacts_its_history(root, forking):
    def is_compacted():
        try:
            client.get("k", revision=2)
        except Compacted:
            return True
        return False

    with member(root / "data", flags=["--auto-compaction-retention=1s"]) as client:
        client.put("k", "old")
        client.put("k", "new")
        until(is_compacted, "the old value is gone")
        assert client.get("k").value == b"new"
