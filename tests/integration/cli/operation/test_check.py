"""raftctl check: its results, and that it removes its keys."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftctl.commands import check
from raftctl.commands.check import LoadResult, verdicts_of
from raftkv.client import Client
from tests.integration.cli.keys import ALSO_ON_ETCD
from tests.support.certificates import Authority
from tests.support.programs.etcd_programs import missing
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import LONG_TIMEOUTS, etcdctl
from tests.support.programs.servers import serve, serve_tls


@pytest.fixture(autouse=True)
def fewer_puts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Send at most 2,000 of the values of a load. The memory of a new member still grows."""
    put = check._put
    monkeypatch.setattr(
        check, "_put", lambda endpoints, prefix, count, *more: put(endpoints, prefix, min(count, 2000), *more)
    )


def keys(endpoint: str) -> int:
    with Client(endpoint) as client:
        return client.count()


def test_throughput_slowest_request_and_deviation_are_checked() -> None:
    good = verdicts_of(LoadResult(seconds=1.0, latencies=[0.001] * 149 + [0.4]), 150)
    assert [passed for passed, _ in good] == [True, True, True]
    assert [text for _, text in good][:2] == ["Throughput is 150 writes/s", "Slowest request took 0.400000s"]
    few = verdicts_of(LoadResult(seconds=1.0, latencies=[0.001] * 134), 150)
    assert few[0] == (False, "Throughput too low: 134 writes/s")
    slow = verdicts_of(LoadResult(seconds=1.0, latencies=[0.001] * 149 + [0.6]), 150)
    assert slow[1] == (False, "Slowest request took too long: 0.600000s")
    spread = verdicts_of(LoadResult(seconds=1.0, latencies=[0.001, 0.3] * 75), 150)
    assert spread[2] == (False, "Stddev too high: 0.149500s")


@ALSO_ON_ETCD
def test_perf_prints_its_results_and_removes_its_keys(live: str) -> None:
    command = ("--endpoints", live, "check", "perf", "--duration", "1s", "--auto-compact", "--auto-defrag")
    done = raftctl(*command)
    lines = done.stdout.decode().splitlines()
    assert re.fullmatch(r"Compacting with revision \d+", lines[0])
    assert lines[1:4] == [
        lines[0].replace("Compacting", "Compacted"),
        f'Defragmenting "{live}"',
        f'Defragmented "{live}"',
    ]
    for line, words in zip(lines[4:7], ("Throughput", "Slowest request", "Stddev"), strict=True):
        assert re.match(rf"(PASS|FAIL): {words} ", line)
    # The speed of this machine is not tested.
    assert lines[7:] == ["PASS" if done.status == 0 else "FAIL"]
    assert (done.status == 1) == any("FAIL" in line for line in lines)
    assert keys(live) == 0


def test_existing_keys_are_not_changed(live: str) -> None:
    with Client(live) as client:
        client.put("/mine/a", "x")
        for kind in ("perf", "datascale"):
            done = raftctl("--endpoints", live, "check", kind, "--prefix", "/mine/")
            assert (done.status, done.stdout) == (3, b"")
            delete = f"raftctl --endpoints={live} del --prefix /mine/"
            assert done.stderr == f"Error: --prefix /mine/ has keys: delete them (`{delete}`) or use another prefix\n"
        client.delete("/mine/a")


def test_an_unknown_load_is_an_error() -> None:
    for kind in ("perf", "datascale"):
        done = raftctl("check", kind, "--load", "zz")
        assert (done.status, done.stderr) == (4, "Error: --load zz: expected s, m, l or xl\n")
        if not missing():
            theirs = etcdctl("check", kind, "--load", "zz")
            assert theirs.status == done.status


@pytest.mark.parametrize("tool", [raftctl, etcdctl], ids=["raftctl", "etcdctl"])
def test_datascale_prints_the_same_as_etcdctl(tmp_path: Path, tool: Callable[..., Any]) -> None:
    if tool is etcdctl and (reason := missing()):
        pytest.skip(reason)
    # Each tool needs a new member. One that has run the check reuses its memory, and may even shrink.
    with serve("raftkv", tmp_path) as endpoint:
        done = tool("--endpoints", endpoint, "check", "datascale", "--auto-compact", "--auto-defrag")
        assert done.status == 0, done.stderr
        # etcdctl always prints its progress to stdout.
        lines = [line for line in done.stdout.decode().splitlines() if not line.lstrip().partition(" /")[0].isdigit()]
        assert [re.sub(r"\d+(\.\d+)? MB|revision \d+", "N", line).strip() for line in lines if line.strip()] == [
            "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 concurrent "
            "clients].",
            "Compacting with N",
            "Compacted with N",
            f'Defragmenting "{endpoint}"',
            f'Defragmented "{endpoint}"',
            "PASS: Approximate system memory used : N.",
        ]
        assert keys(endpoint) == 0


@pytest.mark.parametrize(
    "verified", [True, pytest.param(False, marks=pytest.mark.soak)], ids=["verified", "unverified"]
)
def test_datascale_reads_the_memory_of_a_member_with_tls(tmp_path: Path, *, verified: bool) -> None:
    """The endpoint has no scheme, and the system does not trust the authority."""
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("checker")
    trust = ("--cacert", str(authority.file)) if verified else ("--insecure-skip-tls-verify",)
    with serve_tls(tmp_path / "member", authority) as endpoint:
        own = ("--endpoints", endpoint, *LONG_TIMEOUTS, *trust, "--cert", str(certificate), "--key", str(key))
        done = raftctl(*own, "check", "datascale")
    assert done.status == 0, (done.stdout, done.stderr)
    assert re.search(rb"PASS: Approximate system memory used : \d", done.stdout)
