"""Every command of raftctl in a terminal, on a cluster whose names would control it, forge lines or run in a shell."""

import contextlib
import json
import os
import pty
import re
import select
import signal
import sys
import time
import tty
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click

from raftctl.main import raftctl
from raftctl.session import FORMATS
from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2
from raftkv.testing import MemberGroup, Program, until
from tests.support.programs import in_process, zygote
from tests.support.programs.etcd_programs import ETCD, required
from tests.support.programs.processes import consecutive_ports
from tests.support.programs.raftctl import BOUND_SECONDS, environment

LEGAL = 'it\'s  "$(echo MARK)" {0}'
"""A name that new settings accept."""
HOSTILE = f"{LEGAL}\x1b]0;MARK\x07\r\x7f\x9b\u2028\u202e\nFORGED"
KEY = f"/s/{HOSTILE}"
LEASE = 0x1234

_WITH_STORED_NAME = f"""
import dataclasses, sys
from raftkv import main
def parse(*arguments, original=main.parse):
    config = original(*arguments)
    members = tuple(({HOSTILE!a}, urls) for _, urls in config.initial_cluster)
    return dataclasses.replace(config, name={HOSTILE!a}, initial_cluster=members)
main.parse = parse
sys.exit(main.main())
"""
"""A member with a name that an earlier release has accepted."""

_STEPS = """
    * get /s/ --prefix
    * get /s/ --prefix --keys-only
    get $key
    get $key -w yaml
    * put $key new --prev-kv
    put $key -f $dir/missing
    * del /d/ --prefix --prev-kv
    * ls /s/
    * du /s/
    * history $key
    * history /s/ --prefix --summary
    * txn <get_all
    * watch /s/ --prefix --rev 1 --prev-kv ...
    export /s/
    import --dry-run --overwrite $dir/export
    import $dir/export
    revert /s/ --prefix --rev 1 --delete-new --dry-run
    revert /gone/$name --deleted --dry-run
    revert $terminating --deleted --dry-run
    revert $key --rev 1 --from $dir
    make-mirror $endpoint --prefix /s/ --dest-prefix /mirror/ ...mirroring
    lease grant 600
    lease list
    * lease timetolive 1234 --keys
    lease keep-alive 1234 --once
    lease revoke 1234
    lock /lock/$name ...
    elect /election/$name leader ...
    check perf --prefix $key
    check datascale --prefix $key
    check rollout $url
    console --no-browser --listen 127.0.0.1:0 ...http
    top ...MEASURE
    top -w simple
    top -w json
    doctor --objects /registry/
    snapshot save $dir/saved.db
    snapshot status $dir/saved.db
    snapshot restore $dir/saved.db --data-dir $dir/restored
    snapshot restore $dir/restored --data-dir $dir/again
    snapshot salvage $dir/restored $dir/salvaged.db
    hashkv $dir/saved.db
    backup init $archive
    * backup list $archive
    backup verify $archive
    backup export $archive $dir/exported.db
    backup prune $archive --dry-run
    cluster init a=127.0.0.1:$port --dir $dir/cluster
    cluster add b=127.0.0.1:$next_port --folder-only --dir $dir/cluster
    cluster move b=127.0.0.1:$last_port --folder-only --dir $dir/cluster
    cluster grant $name --root --dir $dir/cluster
    cluster revoke $name --dir $dir/cluster
    cluster renew --dir $dir/cluster --command-timeout 100ms
    cluster sync --dir $dir/cluster --command-timeout 100ms
    cluster rotate-ca finish --dir $dir/cluster --command-timeout 100ms
    cluster recover $dir/cluster/members/a --dir $dir/recovered --command-timeout 100ms
    member reconcile --dry-run $legal=$peer_url
    alarm list
    alarm disarm
    downgrade validate $name
    downgrade enable $name
    downgrade cancel
    compaction 1
    defrag --cluster
    help $name
    get --help
    options
    version
    completion bash
"""
"""One command on each line. `*` repeats it in each format, and `...` interrupts it after a line or a name, and
`...WORD` after that word."""

_NAMING_STEPS = """
    user add $user --no-password
    role add $user
    user grant-role $user $user
    role grant-permission $user read $key
    * user list
    * user get $user --detail
    * role list
    * role get $user
    user passwd missing$user --interactive=false <password
    role revoke-permission $user $key
    user revoke-role $user $user
    role delete $user
    user delete $user
    auth status
    auth enable
    auth disable
    * member list
    * endpoint status --cluster
    endpoint health --cluster
    endpoint hashkv --cluster
    move-leader $member
    member update $member --peer-urls $peer_url
    member add $legal --learner --peer-urls http://127.0.0.1:$port
    doctor --observe 1s
    member promote 1
    member remove 1
"""
"""The steps that show users, roles or members. Only etcd still gives them names with control characters."""

_PRELOAD = (*zygote.RAFTCTL_MODULES, "rich.progress", "raftctl.printers.terminal", "raftctl.kubernetes.documents")
_INPUTS = {"<get_all": b"\nget /s/ --prefix\n\n\n", "<password": b"secret\n"}
_CONTROLS = re.compile(r"[\0-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e]")
_OWN_CONTROLS = re.compile(r"\r?\x1b\[(?:[0-9;]*m|2K|1A|\?25[hl])(?:\n?\r)?")
"""The colors, and the sequences with which rich redraws its lines."""
_SUGGESTION = re.compile(r"`((?:raftctl|raftkv) [^`]*)`|^(?:\s+|start it with: )(raft(?:ctl|kv) .*)|^(ETCD_.*)", re.M)
_QUOTED = re.compile(r"""'[^']*'|"'\"""")


class Screen(NamedTuple):
    """A step, and what it has written to the terminal without our own control sequences."""

    step: str
    text: str


def commands(command: click.Command = raftctl, *path: str) -> Iterator[str]:
    if not isinstance(command, click.Group):
        yield " ".join(path)
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        yield from commands(command.get_command(context, name), *path, name)


def on_terminal(arguments: list[str], endpoint: str, stdin: Path, *, last: bytes) -> str:
    ours, theirs = pty.openpty()
    tty.setraw(theirs)
    variables = environment(TERM="xterm", COLUMNS="200", RAFTCTL_ENDPOINTS=endpoint, RAFTCTL_COMMAND_TIMEOUT="60s")
    with open(theirs, "r+b", buffering=0) as terminal, stdin.open("rb") as source:
        process = zygote.Forked(["raftctl", *arguments], variables, (source, terminal, terminal), _PRELOAD)
    shown, deadline = b"", time.monotonic() + BOUND_SECONDS
    try:
        # Reading from a terminal whose other end is closed is an error.
        with contextlib.suppress(OSError):
            while (left := deadline - time.monotonic()) > 0 and select.select([ours], [], [], left)[0]:
                if not (data := os.read(ours, 65536)):
                    break
                shown += data
                if last and re.search(last, shown):
                    last = b""
                    process.send_signal(signal.SIGINT)
        process.wait(BOUND_SECONDS)
    finally:
        process.kill()
        os.close(ours)
    return _OWN_CONTROLS.sub("", shown.decode())


def run(steps: str, values: dict[str, object], directory: Path) -> Iterator[Screen]:
    stdin = directory / "stdin"
    for step in map(str.strip, steps.strip().split("\n")):
        stdin.write_bytes(_INPUTS.get(step.split()[-1], b""))
        words = [word for word in step.split() if word not in ("*", *_INPUTS) and not word.startswith("...")]
        _, interrupts, last = step.encode().partition(b"...")
        last = last or (interrupts and b"MARK|\n")
        arguments = [re.sub(r"\$(\w+)", lambda found: str(values[found[1]]), word) for word in words]
        for flags in [[], *(["-w", form] for form in FORMATS if step.startswith("*"))]:
            text = on_terminal(arguments + flags, str(values["endpoint"]), stdin, last=last)
            yield Screen(" ".join(words + flags), text)


def check(screens: list[Screen], *, showing: list[str], suggesting: list[str]) -> None:
    """Check all screens. Those of the named steps must show a name or suggest a command, or the test would be empty."""
    suggested = set()
    for step, text in screens:
        assert not _CONTROLS.search(text), f"{step}: {text!r}"
        assert not re.search("^FORGED|Traceback", text, re.M), f"{step}: {text}"
        # Our own newlines are not escaped.
        assert " -w " in step or step.startswith("export") or not re.search(r"\\n(?!FORGED)", text), f"{step}: {text}"
        for command in filter(lambda one: "$(" in one, map("".join, _SUGGESTION.findall(text))):
            assert "$(" not in _QUOTED.sub("", command), f"{step}: {command}"
            suggested.add(step)
    shown = {step for step, text in screens if "MARK" in text}
    assert [start for start in showing if not any(step.startswith(start) for step in shown)] == []
    assert [start for start in suggesting if not any(step.startswith(start) for step in suggested)] == []


@contextlib.contextmanager
def serving(group: MemberGroup, directory: Path, user: str) -> Iterator[tuple[Client, dict[str, object]]]:
    """Start a member, and yield a client and the values of the variables in the steps."""
    with group, consecutive_ports(6) as port:
        group.start()
        (member,) = group.members
        with member.client(timeout=60) as client:
            values = {"endpoint": member.endpoint, "url": member.client_url, "peer_url": member.peer_url}
            values |= {"name": HOSTILE, "legal": LEGAL, "user": user, "key": KEY, "member": f"{member.id:x}"}
            yield client, values | {"port": port, "next_port": port + 2, "last_port": port + 4, "dir": directory}


def test_the_steps_have_every_command() -> None:
    steps = [f"{line.strip().removeprefix('* ')} " for line in (_STEPS + _NAMING_STEPS).split("\n")]
    assert [name for name in commands() if not any(step.startswith(f"{name} ") for step in steps)] == []


def test_names_stay_text(tmp_path: Path) -> None:
    """Guarantees: inert-input."""
    directory, archive = tmp_path / LEGAL, (tmp_path / "archive").as_uri()
    directory.mkdir()
    assert in_process.raftctl("backup", "init", archive).status == 0
    program = Program((sys.executable, "-c", _WITH_STORED_NAME))
    group = MemberGroup(1, flags=["--backup-url", archive], program=program, directory=tmp_path, start=False)
    with serving(group, directory, f"{LEGAL}\u202e") as (client, values):
        client.call(rpcs.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=3600))
        for key in (KEY, "/s/k\nFORGED", f"{KEY}/below", f"/d/{HOSTILE}", f"/gone/{HOSTILE}"):
            client.put(key, HOSTILE.removesuffix("FORGED"))
        client.put("/s/leased\nFORGED" + HOSTILE, "", lease=LEASE)
        client.delete(f"/gone/{HOSTILE}")
        terminating = f"/registry/example.com/traps/{HOSTILE}"
        metadata = {"name": HOSTILE, "deletionTimestamp": "2026-01-01T00:00:00Z"}
        client.put(terminating, json.dumps({"apiVersion": "example.com/v1", "kind": "Trap", "metadata": metadata}))
        (directory / "export").write_bytes(
            in_process.raftctl("export", "/s/", "--endpoints", str(values["endpoint"])).stdout
        )
        until(
            lambda: b"from" in in_process.raftctl("backup", "list", archive).stdout, "the archive has a restore point"
        )
        screens = list(
            run(
                _STEPS + _NAMING_STEPS.lstrip("\n"), values | {"archive": archive, "terminating": terminating}, tmp_path
            )
        )
        log = group.members[0].log()
    showing = [
        "get",
        "watch",
        "txn",
        "ls",
        "import",
        "lease timetolive",
        "backup list",
        "member list -w table",
        "doctor --observe",
    ]
    check(
        screens,
        showing=showing,
        suggesting=["revert $terminating", "check perf", "cluster init", "backup export", "member add"],
    )
    assert all(re.match(r"\d{4}-", line) and line.isprintable() for line in log.splitlines())


@required
def test_names_from_etcd_stay_text(tmp_path: Path) -> None:
    """Guarantees: inert-input."""
    group = MemberGroup(1, program=ETCD, directory=tmp_path, start=False)
    (member,) = group.members
    member.set_flag("--name", HOSTILE)
    member.set_flag("--initial-cluster", f"{HOSTILE}={member.peer_url}")
    with serving(group, tmp_path, HOSTILE) as (_, values):
        screens = list(run(_NAMING_STEPS, values, tmp_path))
    check(screens, showing=["user list", "user get", "role list", "role get", "member list"], suggesting=["member add"])
