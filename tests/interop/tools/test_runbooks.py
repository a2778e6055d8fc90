"""Commands and pages from operators' runbooks work with etcd and raftkv alike."""

import json
import urllib.request
from collections.abc import Iterator

import pytest

from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2
from tests.support.programs.etcd_programs import required, run
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve
from tests.support.programs.zygote import raftctl

pytestmark = required


@pytest.fixture(scope="module", params=["etcd", "raftkv"])
def endpoint(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve(request.param, tmp_path_factory.mktemp("runbooks") / "member") as address:
        yield address


def test_debug_vars_shows_the_state_of_raft(endpoint: str) -> None:
    with Client(endpoint, timeout=CALL_SECONDS, dial_timeout=CALL_SECONDS) as client:
        header = client.call(rpcs.PUT, rpc_pb2.PutRequest(key=b"k", value=b"v")).header
    with urllib.request.urlopen(f"http://{endpoint}/debug/vars", timeout=CALL_SECONDS) as response:
        variables = json.load(response)
    status = variables["raft.status"]
    assert status["id"] == status["vote"] == status["lead"] == f"{header.member_id:x}"
    assert (status["raftState"], status["term"]) == ("StateLeader", header.raft_term)
    assert 0 < status["applied"] <= status["commit"]
    assert variables["file_descriptor_limit"] > 0


def test_the_flag_cluster_may_precede_the_command(endpoint: str) -> None:
    words = "--endpoints", endpoint, "--dial-timeout=1m", "--command-timeout=1m", "endpoint", "--cluster", "hashkv"
    assert raftctl(*words).stdout == run("etcdctl", *words)
