"""`python -m benchmarks breadth` has a row for every RPC and method of the client, and checks their results."""

import importlib
import inspect
import json
import os
import pkgutil
import re
import subprocess
import sys

import pytest

import raftkv.pb
from raftkv.client import Client
from tests.support.benchmark_command import needs_h2load, python
from tests.support.paths import ROOT
from tests.support.programs import etcd_build

COMMAND = "-m", "benchmarks", "breadth"
TINY = *COMMAND, "--raftkv=plain", "--calls=2", "--rounds=1"
SAMPLE = "rpc/KV.RangeStream/all", "http/v3/watch", "ctl/watch/json", "client/range/scan/asyncio"
"""A row of each group. They share their members."""


@pytest.fixture(scope="module")
def measured():
    """The RPCs and methods in the names of the rows, as pairs with their group."""
    names = subprocess.check_output([sys.executable, *COMMAND, "--list"], cwd=ROOT, text=True).split()
    assert len(set(names)) == len(names)
    return {(name.partition("/")[0], part) for name in names for part in re.split("[/+]", name)}


def test_every_rpc_of_the_client_port_has_a_row(measured):
    files = [one.name for one in pkgutil.iter_modules(raftkv.pb.__path__) if one.name.endswith("_pb2")]
    descriptors = [importlib.import_module(f"raftkv.pb.{name}").DESCRIPTOR for name in files]
    services = [service for file in descriptors for service in file.services_by_name.values() if service.name != "Peer"]
    methods = {("rpc", f"{service.name}.{method.name}") for service in services for method in service.methods}
    assert ("rpc", "KV.Range") in methods
    assert methods - measured == set()


def test_every_method_of_the_client_has_a_row(measured):
    methods = {name for name, _ in inspect.getmembers(Client, inspect.isfunction) if not name.startswith("_")}
    without_calls = {"close", "key"}
    assert "range" in methods
    assert {("client", name) for name in methods - without_calls} - measured == set()


def test_an_unknown_row_is_refused(capfd):
    assert python(*COMMAND, "rpc", "ctl/wacth") == 2
    assert "no row begins with ctl/wacth: --list" in capfd.readouterr().err


@pytest.mark.soak
@needs_h2load
@pytest.mark.etcd
def test_rows_are_measured_at_each_size_and_printed_worst_first(tmp_path, capfd):
    figures = tmp_path / "figures.json"
    assert python(*TINY, "--keys=100,1000", f"--dir={tmp_path}", f"--json={figures}", *SAMPLE) == 0
    output = capfd.readouterr().out
    _, _, *table = (line.split(" | ") for line in output.splitlines() if line.startswith("|"))
    ratios = [float(cells[4].strip("*")) for cells in table]
    assert len(ratios) == len(SAMPLE)
    assert ratios == sorted(ratios, reverse=True)
    rows = json.loads(figures.read_text())["rows"]
    assert [(row["limit"], list(row["samples"])) for row in rows] == [
        (one, ["100", "1000"]) for one in (1.3, 1, 3.5, 2)
    ]
    assert [len(row["samples"]["1000"][0]) for row in rows] == [2, 2, 2, 3], "raftkv and its peers"
    last = [row["samples"]["1000"][0] for row in rows]
    lost = [sample["raftkv"] > min(sample.values()) for sample in last]
    assert f"etcdctl wins {sum(lost[:3])}, and another Python client {lost[3]:d}." in output
    assert os.listdir(tmp_path) == ["figures.json"], "the members' data is removed"


@needs_h2load
@pytest.mark.etcd
def test_a_wrong_result_fails_its_row_and_no_other(tmp_path, capfd):
    """This etcdctl omits a key."""
    for name in etcd_build.MODULES:
        flag = "--limit=99" if name == "etcdctl" else ""
        (tmp_path / name).write_text(f'#!/bin/sh\nexec "{etcd_build.find(name)}" "$@" {flag}\n')
        (tmp_path / name).chmod(0o755)
    assert python(*TINY, "--keys=100", "ctl/get/json", "http/version", TEST_ETCD_BIN=str(tmp_path)) == 1
    output = capfd.readouterr().out
    assert "FAILED ctl/get/json: wrong result of etcd" in output
    assert re.findall(r"^\| `(.*?)`", output, re.MULTILINE) == ["http/version"]


@needs_h2load
@pytest.mark.etcd
@pytest.mark.soak
@pytest.mark.parametrize("group", ["rpc", "http", "ctl", "client"])
def test_every_row_has_the_right_result(group):
    assert python(*TINY, "--keys=400", group) == 0
