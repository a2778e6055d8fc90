"""raftctl and the client against kine, the store of k3s. Building kine takes minutes, so these are soak tests."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, Refused
from raftkv.testing import until
from tests.support.mirrors import SECONDS, content, mirror, wait_for
from tests.support.programs.go_programs import program
from tests.support.programs.processes import free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment, raftctl
from tests.support.programs.servers import serve

pytestmark = pytest.mark.soak
KEYS = [f"/registry/pods/{number:03}" for number in range(200)]


@pytest.fixture
def kine(tmp_path: Path) -> Iterator[str]:
    """The endpoint of kine on SQLite, which holds `KEYS`."""
    built = program("github.com/k3s-io/kine", "v0.17.6")
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    command = [built, "--listen-address", endpoint, "--metrics-bind-address", "0"]
    with subprocess.Popen(command, cwd=tmp_path) as process, Client(endpoint, timeout=SECONDS) as client:
        try:
            until(lambda: client.put("compact_rev_key", "1"), "kine serves")
            for key in KEYS:
                client.put(key, "pod")
            yield endpoint
        finally:
            process.kill()


def test_watches_share_a_stream(kine: str) -> None:
    with Client(kine, timeout=SECONDS) as client, client.watch("/a") as one, client.watch(prefix="/b/") as other:
        client.put("/b/1", "b")
        client.put("/a", "a")
        assert (one.next(SECONDS).value, other.next(SECONDS).value) == (b"a", b"b")


def test_raftctl_watch_prints_old_and_new_changes(kine: str) -> None:
    command = [sys.executable, "-m", "raftctl", "--endpoints", kine, "watch", KEYS[0], "--rev", "2"]
    with (
        Client(kine) as client,
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment()) as watch,
    ):
        try:
            assert [watch.stdout.readline().strip() for _ in range(3)] == ["PUT", KEYS[0], "pod"]
            client.put(KEYS[0], "new")
            # kine always sends the previous value, and etcdctl prints it too.
            assert [watch.stdout.readline().strip() for _ in range(5)] == ["PUT", KEYS[0], "pod", KEYS[0], "new"]
        finally:
            watch.kill()


def test_a_paged_read_is_complete_or_fails(kine: str) -> None:
    with Client(kine, timeout=SECONDS) as client:
        everything = [item.key for item in client.range(prefix="")]
        assert [item.key for item in client.scan(prefix="/registry/pods/")] == KEYS
        with pytest.raises(Refused, match=f"of {len(everything)} keys"):
            list(client.scan())
    flags = ("--endpoints", kine, *LONG_TIMEOUTS)
    assert raftctl(*flags, "get", "", "--prefix", "--keys-only").stdout.decode().splitlines()[::2] == everything
    assert "returned only" in raftctl(*flags, "du").stderr
    assert raftctl(*flags, "du", "/").status == 0


@pytest.mark.parametrize("prefix", ["", "/"])
def test_a_mirror_copies_keys_and_their_ttls(kine: str, prefix: str, tmp_path: Path) -> None:
    with serve("raftkv", tmp_path / "new") as there, Client(kine) as old, Client(there) as new:
        old.put("/events/early", "1", lease=3600)
        with mirror(kine, there, "--prefix", prefix), new.watch("/events/short") as watch:
            until(lambda: old.put(f"/during/{old.count('/during/')}", "1") and new.get(KEYS[-1]), "the keys are copied")
            old.put("/events/short", "1", lease=2)
            assert [watch.next(SECONDS).deleted for _ in range(2)] == [False, True]
            until(lambda: old.get("/events/short") is None, "the key expires in kine")
            old.put("/events/late", "1", lease=3600)
            wait_for(new, b"/events/late", b"1")
        assert content(new, b"/") == content(old, b"/")
        early, late = (new.lease_info(item.lease) for item in new.scan(prefix="/events/"))
        assert early.ttl == late.ttl == 3600
        assert early.id != late.id
