"""etcdctl from Debian and raftctl print the same output for the same commands on three members."""

import json
import re
import shlex
from collections.abc import Callable, Iterator

import pytest

from raftkv import ETCD_API_VERSION
from raftkv.client import Client, Put
from tests.support.programs.etcd_programs import required
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, etcdctl, shared_errors

pytestmark = required


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("cluster"), 3) as running:
        yield running


@pytest.fixture(scope="module")
def client(three: Cluster) -> Iterator[Client]:
    with three.members[0].client() as client:
        yield client


type Tool = Callable[..., Result]


def run_raw(tool: Tool, arguments: str, endpoints: str, stdin: bytes = b"") -> Result:
    return tool(
        *LONG_TIMEOUTS, *shlex.split(arguments), stdin=stdin, ETCDCTL_ENDPOINTS=endpoints, RAFTCTL_ENDPOINTS=endpoints
    )


def run(tool: Tool, arguments: str, endpoints: str, stdin: bytes = b"") -> tuple[int, bytes, bytes]:
    done = run_raw(tool, arguments, endpoints, stdin)
    # Replace values that differ between calls: revisions, log positions and sizes.
    output = re.sub(rb'"(revision|raftIndex|raftAppliedIndex|dbSize\w*)":\d+', rb'"\1":N', done.stdout)
    output = re.sub(
        rb'"(Revision|RaftIndex|RaftAppliedIndex|(?:Prev)?(?:ModRevision|CreateRevision|Version)|DBSize\w*)" : \d+',
        rb"\1 N",
        output,
    )
    output = re.sub(rb'"(mod_revision|create_revision|version)":\d+', rb'"\1":N', output)
    return done.status, output, done.stderr.encode()


COMMANDS = """\
put key value
put key value2 --prev-kv
put key value2 -w json
put key value2 -w fields
put binary \u00e9\u00fc
get key
get key -w json
get key -w fields
get key -w table
get key --hex
get key --print-value-only
get missing
get k --prefix
get k --prefix --keys-only
get a z
get a z --limit 1 -w json
get key --from-key
get "" --prefix --sort-by MODIFY --order DESCEND
get k --prefix --sort-by VERSION --order ASCEND -w json
get key --rev {revision}
get key --rev {revision} -w json
get key --rev 999999
get key --consistency s
get key --consistency x
get
get a --prefix --from-key
put
del k --prefix --prev-kv
del key --prev-kv -w fields
del nothing
del nothing -w json
del nothing -w fields
compaction 999999
endpoint status -w fields
endpoint hashkv --rev 2
endpoint hashkv --rev 2 -w fields
endpoint hashkv --rev 2 -w table
move-leader 1
move-leader
member list
member list -w json
member list -w fields
member list -w table
nosuch
"""


SILENT = {"get missing"}
"""Commands that print nothing if they find nothing."""


@pytest.mark.parametrize("command", COMMANDS.splitlines())
def test_raftctl_prints_the_same_as_etcdctl(command: str, three: Cluster, client: Client) -> None:
    endpoint = three.members[0].endpoint
    answers = []
    for tool in (etcdctl, raftctl):
        revision = client.put("key", "value2")
        client.put("key", "later")
        answers.append(run(tool, command.format(revision=revision), endpoint))
    expected, found = answers
    assert found[:2] == expected[:2], answers
    assert bool(expected[1]) == (expected[0] == 0 and command not in SILENT), expected
    if expected[0]:
        assert shared_errors(found[2].decode()) == shared_errors(expected[2].decode())


@pytest.mark.parametrize("program", [etcdctl, raftctl], ids=["etcdctl", "raftctl"])
def test_a_transaction_is_read_from_standard_input(program: Tool, three: Cluster) -> None:
    run(program, "del t", three.endpoints)
    script = b'version("t") = "0"\n\nput t one\nget t\n\nget t\n\n'
    assert run(program, "txn", three.endpoints, script)[:2] == (0, b"SUCCESS\n\nOK\n\nt\none\n")
    assert run(program, "txn", three.endpoints, script)[:2] == (0, b"FAILURE\n\nt\none\n")


@pytest.mark.parametrize("program", [etcdctl, raftctl], ids=["etcdctl", "raftctl"])
def test_every_member_serves_keys_put_through_another_one(program: Tool, three: Cluster) -> None:
    for number, member in enumerate(three.members):
        assert run(program, f"put from-{number} here", member.endpoint)[0] == 0
        for other in three.members:
            assert run(program, f"get from-{number} --print-value-only", other.endpoint)[:2] == (0, b"here\n")


@pytest.mark.parametrize("program", [etcdctl, raftctl], ids=["etcdctl", "raftctl"])
def test_endpoint_status_shows_one_leader(program: Tool, three: Cluster) -> None:
    status = run_raw(program, "endpoint status -w json", three.endpoints)
    assert status.status == 0
    found = [one["Status"] for one in json.loads(status.stdout)]
    assert [one["leader"] == one["header"]["member_id"] for one in found].count(True) == 1
    assert {one["version"] for one in found} == {ETCD_API_VERSION}
    assert run(program, "endpoint health", three.endpoints)[0] == 0


def test_both_programs_show_the_same_error_for_a_repeated_compaction(three: Cluster) -> None:
    run(etcdctl, "put c 1", three.endpoints)
    run(etcdctl, "put c 2", three.endpoints)
    assert run(raftctl, "compaction 3", three.endpoints)[:2] == (0, b"compacted revision 3\n")
    for program in (etcdctl, raftctl):
        code, _, errors = run(program, "compaction 3", three.endpoints)
        assert code == 1
        assert errors.decode().endswith("Error: etcdserver: mvcc: required revision has been compacted\n")


def test_a_long_range_is_printed_completely_and_in_order(three: Cluster, client: Client) -> None:
    for first in range(0, 2_500, 100):
        client.txn(then=[Put(f"/long/{number:05d}", "v") for number in range(first, first + 100)])
    code, output, _ = run(raftctl, "get /long/ --prefix --keys-only", three.endpoints)
    assert code == 0
    keys = output.split()
    assert len(keys) == 2_500
    assert keys == sorted(keys)


@pytest.mark.parametrize("program", [etcdctl, raftctl], ids=["etcdctl", "raftctl"])
@pytest.mark.parametrize("command", ["endpoint status", "endpoint hashkv", "endpoint health"])
def test_the_cluster_flag_finds_all_members_from_one_endpoint(program: Tool, command: str, three: Cluster) -> None:
    """With --cluster, the client of etcd 3.4 sends the URL of a member as the authority of its requests."""
    code, output, errors = run(program, f"{command} --cluster", three.members[1].endpoint)
    assert code == 0, errors
    text = output + errors
    assert all(member.endpoint.encode() in text for member in three.members), text
