"""raftctl and etcdctl run the same commands, one after the other, against servers that look the same to clients.

Standard output must be equal, byte for byte, except for durations and the size of the database file. Exit statuses and
the server's errors on stderr must be equal as well. Other error messages differ in their wording.

Guarantees: etcd-responses.
"""

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import click
import pytest

from raftctl.main import raftctl as command_line
from tests.integration.cli.output import normal
from tests.support.faults.faulty import refusing
from tests.support.programs import in_process
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, etcdctl, shared_errors
from tests.support.programs.servers import KINDS, serve

pytestmark = required


class Case(NamedTuple):
    """A command line. `{live}` and `{dead}` are endpoints.

    `etcd_only`: run the case only with etcd, to keep the tests with raftkv short. `status_only`: do not compare
    standard output, because etcdctl prints its help there after an invalid flag.
    """

    line: str
    stdin: bytes = b""
    etcd_only: bool = True
    status_only: bool = False


def both(line: str, stdin: bytes = b"") -> Case:
    return Case(line, stdin, etcd_only=False)


def wrong(line: str) -> Case:
    return Case(line, status_only=True)


BINARY = b'q"\\\x01\xff\xc3\xa9\xe2\x80\xa8\x7f\n\t'
EVERY_COMPARE = b"""ver("k") > "0"
version("k") < "10"
c("k") > "0"
create("k") != "0"
m("k") > "0"
mod("k") > "\\x31"
value("k") > `a`
val("k") < "zz"

get k
get k --keys-only

get nothing

"""
CASES = [
    both("put a 1"),
    Case("--dial-timeout 0 put a 1"),
    Case("--dial-timeout=-1s put a 1"),
    both("put a 2 --prev-kv"),
    both("put a 3 --prev-kv -w json"),
    both("put a 4 --prev-kv -w fields"),
    Case("put a 5 --prev-kv -w protobuf"),
    both("put a 6 --prev-kv --hex"),
    both("put from-stdin", b"text\n"),
    both("put binary", BINARY),
    Case("put empty ''"),
    Case("put -- dash -x"),
    Case("put dash -- --x"),
    Case("put --ignore-value a"),
    Case("put --ignore-lease a 7"),
    Case("put --prev-kv=true a 7"),
    Case("put --prev-kv=false a 8"),
    Case("put"),
    Case("put key"),
    Case("put --ignore-value a b"),
    Case("put --lease zz a b"),
    Case("put --lease 10000000000000000 a b"),
    Case("put --lease 12 a b"),
    both("put '' x"),
    Case("put --ignore-value nothing"),
    Case("put a 1 -w nothing"),
    both("get a"),
    both("get a -w json"),
    both("get a -w fields"),
    both("get a -w table"),
    Case("get a -w nothing"),
    Case("get a -w protobuf"),
    Case("-w json get a"),
    Case("get a -w=json"),
    Case("get a -wjson"),
    Case("get a --write-out=json"),
    both("get a --hex"),
    Case("get a --hex -w json"),
    Case("get a --hex -w fields"),
    Case("--hex=true get a"),
    both("get binary"),
    Case("get binary -w fields"),
    Case("get binary -w json"),
    Case("get binary --hex --print-value-only"),
    both("get nothing"),
    Case("get nothing -w json"),
    Case("get nothing -w fields"),
    both("get '' --prefix"),
    Case("get '' --from-key"),
    Case("get ''"),
    both("get a m"),
    both("get d --prefix --keys-only"),
    Case("get d --prefix --keys-only -w json"),
    Case("get d --prefix --keys-only --hex"),
    Case("get d --from-key --limit 2"),
    Case("get d --from-key --limit=2 -w json"),
    Case("get '' --prefix --limit -1 --keys-only"),
    Case("get a --print-value-only"),
    Case("get a --print-value-only -w json"),
    Case("get a --print-value-only -w nothing"),
    both("get a --rev 3"),
    Case("get a --rev -3"),
    Case("get a --rev 9999"),
    Case("get '' --prefix --rev 4 -w json"),
    Case("get a --consistency s"),
    Case("get a --consistency x"),
    *(Case(f"get '' --prefix --keys-only --sort-by {by}") for by in ("CREATE", "modify", "VALUE", "Version", "KEY")),
    both("get '' --prefix --keys-only --order DESCEND"),
    Case("get '' --prefix --keys-only --order ascend"),
    Case("get '' --prefix --sort-by MODIFY --order DESCEND --limit 2 -w json"),
    Case("get a --order x"),
    Case("get a --order NONE"),
    Case("get a --sort-by x"),
    Case("get"),
    Case("get a b --prefix"),
    Case("get a b --from-key"),
    Case("get a --prefix --from-key"),
    wrong("get a --nosuch"),
    wrong("get a -x"),
    wrong("get a --limit x"),
    wrong("get a --limit 99999999999999999999"),
    wrong("get a --prefix=maybe"),
    wrong("get a --rev"),
    wrong("get a -w"),
    wrong("get a --command-timeout x"),
    wrong("get a --command-timeout 5"),
    wrong("get a --dial-timeout 5y"),
    wrong("--nosuch"),
    Case("get a --cacert ''"),
    Case("--endpoints= get a --endpoints {live}"),
    both("get '' --prefix --min-mod-rev 3 --max-mod-rev 6 --keys-only"),
    both("get '' --prefix --min-create-rev 3 --limit 2 -w json"),
    both("get '' --prefix --max-create-rev 4 -w fields"),
    Case("get '' --prefix --max-create-rev -1 --keys-only"),
    both("get a --min-mod-rev 5 --max-mod-rev 4"),
    both("get a --min-create-rev 5 --max-create-rev 4"),
    *(both(f"get '' --prefix --stream -w {form}") for form in ("simple", "json", "fields", "protobuf")),
    both("get a --stream"),
    both("get nothing --stream -w json"),
    both("get '' --prefix --stream --limit 2 -w json"),
    both("get '' --prefix --stream --order DESCEND"),
    both("get '' --prefix --stream --min-mod-rev 3"),
    both("del a --prev-kv -w json"),
    both("del nothing"),
    Case("del nothing -w json"),
    Case("del nothing -w fields"),
    both("del dash --prev-kv"),
    Case("put x1 1"),
    Case("put x2 ''"),
    Case("del x1 --prev-kv -w fields"),
    Case("del x2 --prev-kv -w protobuf"),
    Case("put x1 1"),
    Case("put x2 2"),
    Case("del x --prefix --prev-kv --hex"),
    both("del range0 range9 --range"),
    Case("del range0 range9"),
    Case("del"),
    Case("del a b c"),
    Case("del a b --prefix"),
    Case("del a --prefix --from-key"),
    Case("del ''"),
    both("txn", b'mod("k") = "0"\n\nput k v\n\nget k\n\n'),
    both("txn", b'mod("k") = "0"\n\nput k v\n\nget k\n\n'),
    Case("txn -i", b'mod("k") = "0"\n\n\nget k --keys-only\ndel k --prev-kv\n\n'),
    both("txn -w json", b'\nput k 1\nput j it\nput l "a b\\x41\\u00e9\\n" --prev-kv\nget l\n\n\n'),
    both("txn -w fields", b"\nput k 1 --prev-kv\nget j --prefix\ndel nothing\ndel l --prev-kv\n\n\n"),
    Case("txn -w protobuf", b"\nput k 1 --prev-kv\nget j --prefix\n\n\n"),
    Case("txn -w table", b"\nget k\n\n\n"),
    Case("txn", b"\n\n\n"),
    Case("txn -w json", b"\n\n\n"),
    both("txn -w json", EVERY_COMPARE),
    Case("txn", b'mod( "k") != "0" \n\n\n\n'),
    Case("txn", b'\nput k a"b"c\nget k\n\n\n'),
    Case("txn", b"\nput k it's\nget k --consistency s\n\n\n"),
    both("txn", "\nput 山田\u3000太郎 a\xa0b\vc\x1c\nput 山田z 1\nget 山田 --prefix\n\n\n".encode()),
    both("txn", "\ndel 山田\u3000太郎\nget 山田 --prefix\n\n\n".encode()),
    Case("txn", '\u3000mod("k")\xa0>\u2003"0"\x85\r\n\xa0\r\n\vput\fk\rv \u3000\r\nget k\r\n\r\n\r\n\r\n'.encode()),
    Case("txn", b"\nput k -- -v\nget k\nget e --prefix --limit 1\n\n\n"),
    Case("txn", b"\nput k 1\nput k 2\n\n\n"),
    Case("txn", b"\nput --ignore-value nothing\n\n\n"),
    Case("txn", b""),
    Case("txn", b"\n"),
    Case("txn", b"\nget k\n\n"),
    Case("txn", b"\nget k\n\nget k\n"),
    *(
        Case("txn", line + b"\n\n\n\n")
        for line in (
            b'mod(k) = "0"',
            b'mod("k") = 0',
            b'mod("k")!="0"',
            b'mod("k") ="0"',
            b'mod("k" ) = "0"',
            b'mod ("k") = "0"',
            b'MOD("k") = "0"',
            b'foo("k") = "0"',
            b'mod("k") = "x"',
            b'mod("k") = "99999999999999999999"',
            b'mod "k"',
            b'mod("k\\q") = "0"',
            b'mod("k") = "0',
            b"mod(",
            b'mod("a\\"b") = 1',
        )
    ),
    *(
        Case("txn", b"\n" + line + b"\n\n\n")
        for line in (
            b"put k",
            b"foo k",
            b"get",
            b"get k --prefix --from-key",
            b"get k --consistency x",
            b"del a b c",
            b'put k "\\q"',
        )
    ),
    Case("txn", b"\nget k --nosuch\n\n\n")._replace(status_only=True),
    Case("txn extra"),
    # The server chooses the ID of a new lease, so only the format is compared.
    both("lease grant 1000000"),
    *(both(f"lease grant 1000000 -w {form}") for form in ("json", "fields", "protobuf")),
    both("lease grant 9000000000"),
    both("lease grant 9000000001"),
    Case("lease grant"),
    Case("lease grant x"),
    Case("lease grant 1 2"),
    Case("lease grant 99999999999999999999"),
    both("lease timetolive 7b"),
    both("lease timetolive 7b --keys"),
    *(both(f"lease timetolive 7b -w {form}") for form in ("json", "fields", "protobuf", "table")),
    Case("lease timetolive -- -1"),
    Case("lease timetolive"),
    Case("lease timetolive zz"),
    both("lease keep-alive --once 7b"),
    both("lease keep-alive 7b"),
    both("lease keep-alive 7b -w json"),
    Case("lease keep-alive"),
    Case("lease keep-alive 7b 7c"),
    both("lease revoke 7b"),
    both("lease revoke 0"),
    Case("lease revoke"),
    Case("lease revoke zz"),
    both("put a 1 --lease 7b"),
    both("endpoint hashkv --rev 99999"),
    Case("endpoint hashkv"),
    Case("endpoint hashkv --cluster"),
    Case("endpoint hashkv -w json"),
    Case("endpoint hashkv -w fields"),
    Case("endpoint hashkv -w table"),
    Case("endpoint hashkv -w protobuf"),
    both("alarm list"),
    Case("alarm list -w json"),
    Case("alarm list -w protobuf"),
    Case("alarm list extra"),
    both("alarm disarm"),
    Case("alarm disarm -w json"),
    Case("alarm disarm extra"),
    Case("move-leader"),
    both("move-leader 1"),
    Case("move-leader -- -1"),
    Case("move-leader 1 2"),
    Case("move-leader xyz"),
    Case("move-leader 10000000000000000"),
    both("compaction 3"),
    both("compaction 3"),
    Case("compaction 0"),
    Case("compaction -- -1"),
    both("compaction 99999"),
    both("compact 99999"),
    Case("mem li"),
    wrong("m list"),
    wrong("member rem 1 2"),
    Case("compaction 4 -w json"),
    Case("compaction 5 -w fields --physical"),
    both("get a --rev 2"),
    Case("compaction"),
    Case("compaction x"),
    Case("compaction 1 2"),
    *(both(f"member list -w {form}") for form in ("simple", "json", "fields", "table")),
    *(both(f"member list --hex -w {form}") for form in ("simple", "json", "fields", "table")),
    both("member list --consistency s"),
    Case("member list --consistency x"),
    Case("member list -w protobuf"),
    Case("member list extra"),
    *(both(f"endpoint status -w {form}") for form in ("simple", "fields", "table", "protobuf")),
    both("endpoint status -w json"),
    both("endpoint status --hex -w fields"),
    Case("downgrade validate"),
    both("downgrade validate 3.5"),
    both("downgrade validate 3"),
    Case("downgrade validate 3.6"),
    Case("downgrade enable"),
    Case("downgrade enable 3.6 4"),
    both("downgrade enable 3.5"),
    both("downgrade cancel"),
    Case("downgrade cancel extra"),
    Case("--endpoints http://{live} endpoint status"),
    Case("endpoint status --cluster"),
    *(both(f"endpoint health -w {form}") for form in ("simple", "json", "fields", "table")),
    Case("endpoint health --cluster"),
    *(
        Case(f"--endpoints {{dead}} --command-timeout 300ms --dial-timeout 300ms endpoint health -w {form}")
        for form in ("simple", "json", "fields", "table")
    ),
    Case("--endpoints {dead} --command-timeout 300ms endpoint status"),
    Case("--endpoints {dead} --command-timeout 300ms endpoint status -w json"),
    wrong("--endpoints= --command-timeout 300ms nosuch"),
    Case("nosuch"),
    Case("version extra")._replace(status_only=True),
    Case("lock"),
    Case("lock name true"),
    both("lock name -- echo -n out"),
    Case("lock name --ttl 0 -- true"),
    Case("lock --ttl 5 name no-such-command"),
    wrong("lock name sh -c true"),
    wrong("lock --ttl x name"),
    Case("elect"),
    Case("elect name"),
    Case("elect name value more"),
    Case("elect -l name value"),
]
OWN_ENDPOINTS = [
    # These cases specify their endpoints.
    Case("--endpoints {dead} --command-timeout 300ms --dial-timeout 300ms get a")._replace(status_only=True),
    Case("--endpoints {dead} --command-timeout 300ms --dial-timeout 300ms put a 1")._replace(status_only=True),
    Case("--endpoints {dead} --command-timeout 300ms --dial-timeout 300ms member list")._replace(status_only=True),
    Case("--endpoints {dead} --command-timeout 300ms endpoint status --cluster")._replace(status_only=True),
    Case("--endpoints= get a"),
    Case("--endpoints {dead},{live} put after-a-failure 1"),
    Case("--endpoints http://{live} get after-a-failure"),
    # These leases expire soon, so they come after all cases that print the Raft index.
    Case("--endpoints {live} lease grant 0"),
    Case("--endpoints {live} lease grant -- -5"),
    # etcd lowers its version at some time in the next 4 s, so no later case may print a version or the Raft index.
    Case("--endpoints {live} downgrade enable 3.6 -w json"),
    # These come last because etcdctl sends the request before it finds that it cannot print the response (listing
    # alarms also adds a log entry). raftctl checks this first.
    Case("--endpoints {live} alarm list -w table"),
    Case("--endpoints {live} endpoint health -w protobuf"),
    Case("--endpoints {live} put a 1 -w table"),
    Case("--endpoints {live} del after-a-failure -w table"),
]


def cases(kind: str) -> list[tuple[int, Case]]:
    return [
        (number, case) for number, case in enumerate([*CASES, *OWN_ENDPOINTS]) if kind == "etcd" or not case.etcd_only
    ]


def identity(case: Case) -> str:
    return f"{case.line} <<< {case.stdin!r}" if case.stdin else case.line


type Runs = dict[int, tuple[Result, Result]]


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Runs]:
    """Run all cases once for each kind of server, and return the results of etcdctl and raftctl."""
    done: dict[str, Runs] = {}

    def get(kind: str) -> Runs:
        if kind not in done:
            client, peer = free_ports(2)
            directory = tmp_path_factory.mktemp(kind)
            with refusing() as dead:
                results = [
                    _run_all(tool, kind, directory / name, (client, peer), dead)
                    for name, tool in (("etcdctl", etcdctl), ("raftctl", in_process.raftctl))
                ]
            done[kind] = {number: (results[0][number], results[1][number]) for number in results[0]}
        return done[kind]

    return get


def _run_all(
    tool: Callable[..., Result], kind: str, directory: Path, ports: tuple[int, int], dead: str
) -> dict[int, Result]:
    found = {}
    with serve(kind, directory, ports) as live:
        for number, case in cases(kind):
            arguments = shlex.split(case.line.format(live=live, dead=dead))
            if number < len(CASES):
                arguments = ["--endpoints", live, *(() if dead in arguments else LONG_TIMEOUTS), *arguments]
            found[number] = tool(*arguments, stdin=case.stdin)
    return found


def normal_errors(result: Result) -> list[str]:
    return [normal(error) for error in shared_errors(result.stderr)]


ALL = [
    pytest.param(kind, number, case, id=f"{kind}: {identity(case)}", marks=marks)
    for kind, marks in [(KINDS[0].values[0], KINDS[0].marks), ("raftkv", ())]
    for number, case in cases(kind)
]


@pytest.mark.parametrize(("kind", "number", "case"), ALL)
def test_output_matches_etcdctl(kind: str, number: int, case: Case, runs: Callable[[str], Runs]) -> None:
    theirs, ours = runs(kind)[number]
    assert "Traceback" not in ours.stderr
    assert ours.status == theirs.status
    assert normal_errors(ours) == normal_errors(theirs)
    assert ours.stderr.count("Error: ") == bool(ours.status)
    if case.status_only:
        return
    try:
        printed = (normal(ours.stdout.decode()), normal(theirs.stdout.decode()))
    except UnicodeDecodeError:
        assert ours.stdout == theirs.stdout
    else:
        assert printed[0] == printed[1]


def test_a_failed_snapshot_has_the_exit_status_of_etcdctl(tmp_path: Path) -> None:
    with refusing() as dead, serve("raftkv", tmp_path / "server") as live:
        for endpoints, path in ((f"{dead},{dead}", "s.db"), (dead, "s.db"), (live, "none/s.db"), (live, ".")):
            arguments = ("--endpoints", endpoints, "--dial-timeout", "500ms", "--command-timeout", "500ms")
            arguments += ("snapshot", "save", str(tmp_path / path))
            assert in_process.raftctl(*arguments).status == etcdctl(*arguments).status == 5, arguments
    assert not [*tmp_path.glob("s.db*")]


def test_every_command_and_flag_in_the_help_of_etcdctl_exists() -> None:
    global_flags, checked, missing = etcdctl("options").stdout.decode(), set(), []

    def check(command: click.Command, *path: str) -> None:
        context = click.Context(command, **command_line.context_settings)
        text = etcdctl(*path, "--help").stdout.decode()
        names = re.findall(r"^  (?!etcdctl)([a-z][\w-]*) ", text.partition("[command]\n")[2], re.MULTILINE)
        # In raftctl, the shell is an argument of `completion`.
        for name in set(names) - {"completion"}:
            found = command.get_command(context, name) if isinstance(command, click.Group) else None
            if found is None:
                missing.append((*path, name))
            else:
                check(found, *path, name)
        # The help of a command repeats the flags of its group.
        if not names:
            listed = re.findall(r"^  (?:(-\w), |    )(--[\w-]+)", text + global_flags, re.MULTILINE)
            flags = {flag for forms in listed for flag in forms if flag}
            checked.update(flags)
            known = {flag for option in command.get_params(context) for flag in option.opts}
            missing.extend((*path, flag) for flag in flags - known)

    check(command_line)
    assert missing == []
    assert checked >= {"--cacert", "-w", "--prefix", "--cluster", "--learner", "--no-password"}
