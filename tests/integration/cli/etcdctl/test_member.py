"""raftctl member prints the same output and errors as etcdctl for the same cluster."""

import json
import re
from pathlib import Path

from tests.support.programs.etcd_programs import required
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import cluster
from tests.support.programs.raftctl import Result, etcdctl, shared_errors

pytestmark = required

INVALID = (
    "add",
    "add a b",
    "add a http://127.0.0.1:9",
    "add a",
    "add a --peer-urls=nonsense",
    "add a --peer-urls=http://a",
    "add a --peer-urls=http://127.0.0.1:9/path",
    "add a --peer-urls=http://127.0.0.1:9 --learner",
    "remove",
    "remove 1 2",
    "remove xyz",
    "remove 18446744073709551616",
    "remove 1234",
    "promote",
    "promote 1234",
    "update 1234",
    "update xyz --peer-urls=http://127.0.0.1:9",
    "update 1234 --peer-urls=http://127.0.0.1:9",
)


def masked(result: Result) -> tuple[int, str]:
    """Replace IDs, which are always new, and sort the members."""
    text = result.stdout.decode()
    if text.startswith("{"):
        response = json.loads(text)
        response["members"].sort(key=lambda member: str(member.get("name")))
        text = json.dumps(response)
    text = re.sub(r'(?<=ETCD_INITIAL_CLUSTER=")[^"]*', lambda found: ",".join(sorted(found[0].split(","))), text)
    return result.status, re.sub(r"Member +[0-9a-f]+|\"ID\": \d+", "Member ID", text)


def test_changes_and_errors_match_etcdctl(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        at = ("--endpoints", running.endpoints)

        def both(*arguments: str) -> tuple[Result, Result]:
            ours, theirs = raftctl(*at, "member", *arguments), etcdctl(*at, "member", *arguments)
            return ours, theirs

        def compare_change(*arguments: str) -> None:
            """The change is undone after each command."""
            results = []
            for tool in (raftctl, etcdctl):
                results.append(masked(tool(*at, "member", *arguments)))
                (learner,) = re.findall(r"^(\w+), unstarted", raftctl(*at, "member", "list").stdout.decode(), re.M)
                assert raftctl(*at, "member", "remove", learner).status == 0
            assert results[0] == results[1]

        compare_change("add", "m1", "--peer-urls=http://127.0.0.1:9,http://127.0.0.1:19", "--learner")
        compare_change("add", "m1", "--peer-urls=http://127.0.0.1:9", "--learner", "-w", "json")
        assert raftctl(*at, "member", "add", "m1", "--peer-urls=http://127.0.0.1:5", "--learner").status == 0
        for line in INVALID:
            ours, theirs = both(*line.split())
            assert (ours.status, shared_errors(ours.stderr)) == (theirs.status, shared_errors(theirs.stderr)), line
            assert ours.status
        (learner,) = re.findall(r"^(\w+), unstarted", raftctl(*at, "member", "list").stdout.decode(), re.M)
        for arguments in (
            ("update", learner, "--peer-urls=http://127.0.0.1:6"),
            ("update", learner, "--peer-urls=http://127.0.0.1:6", "-w", "json"),
            ("update", learner, "--peer-urls=http://127.0.0.1:6", "-w", "table"),
            ("promote", learner),
            ("list",),
            ("list", "-w", "json"),
        ):
            ours, theirs = both(*arguments)
            assert (ours.status, ours.stdout) == (theirs.status, theirs.stdout), arguments


def test_a_peer_url_with_misplaced_brackets_is_refused() -> None:
    refused = raftctl("member", "add", "a", "--peer-urls=http://[127.0.0.1:9")
    remedy = "write http://host:port, with brackets only for IPv6"
    assert (refused.status, refused.stderr) == (1, f"Error: --peer-urls http://[127.0.0.1:9: {remedy}\n")
