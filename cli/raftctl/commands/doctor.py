"""doctor: says what is wrong with a cluster."""

import asyncio
import dataclasses
import json
import shutil
import sys
import textwrap

import click

from raftctl.failure import BAD_ARGUMENTS, FOUND_CRITICAL, FOUND_WARNING, Failure
from raftctl.flags import DURATION, Command, switch
from raftctl.golang import raw
from raftctl.printers.columns import columns
from raftctl.progress import waiting
from raftctl.session import session
from raftkv.admin.doctor.gather import OBSERVE_SECONDS, Observer
from raftkv.admin.doctor.report import Finding, Report
from raftkv.admin.wording import duration, size
from raftkv.system import stdio
from raftkv.system.terminal import one_line
lazy from raftctl.doctor_objects import examine_objects

_STATUSES = {"healthy": 0, "warning": FOUND_WARNING, "critical": FOUND_CRITICAL}
_COLORS = {"healthy": "green", "warning": "yellow", "critical": "red", "note": "blue"}
_MAX_COLUMNS = 110


@click.command("doctor", cls=Command)
@click.option(
    "--observe",
    type=DURATION,
    default=f"{OBSERVE_SECONDS:g}s",
    metavar="DURATION",
    show_default=True,
    help="Time for which the members are observed.",
)
@switch("--hash", "hash_all", help="Compare the hashes of large stores too. Each member then reads all its data.")
@click.option("--objects", metavar="PREFIX", help="Examine the Kubernetes objects with this prefix instead.")
def doctor(*, observe: float, hash_all: bool, objects: str | None) -> None:
    """Find out what is wrong with the cluster, and how to fix it.

    It examines every member of raftkv or etcd: quorum, lag, differing data, disks, links, elections, quota, compaction
    and certificates. It only reads. With --objects, it finds stored values that the API server cannot use.

    The exit status is 0 if there is no problem, 6 if there are warnings, and 7 if a problem is critical. Any other
    status means that the cluster could not be examined.

    \b
    Examples:
      raftctl doctor
      raftctl doctor --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root
      raftctl doctor --observe 1m --hash
      raftctl doctor --objects /registry/ --encryption-config encryption.yaml
      raftctl doctor -w json | jq -r '.findings[].summary'
    """
    session().printer("simple", "json")
    if observe < 1:
        raise Failure(f"--observe {observe:g}s is too short to tell anything: give at least 1s", BAD_ARGUMENTS)
    report = _examine_members(observe, hash_all=hash_all) if objects is None else examine_objects(raw(objects))
    if session().overrides_environment:
        for finding in report.findings:
            finding.commands[:] = map(session().command, finding.commands)
    if session().form == "json":
        print(json.dumps(dataclasses.asdict(report)))
    else:
        click.echo(_text(report), stdio.unescaped(sys.stdout))
    raise click.exceptions.Exit(_STATUSES[report.health])


def _examine_members(observe: float, *, hash_all: bool) -> Report:
    client = session().async_client()

    async def diagnose() -> Report:
        async with client:
            return await Observer(client, session().tls()).diagnose(observe, hash_all=hash_all)

    with waiting("observing the members"):
        return asyncio.run(diagnose())


def _text(report: Report) -> str:
    rows = [
        (
            one.name,
            one.endpoint or "-",
            one.role or "-",
            one.state,
            "-" if one.read_seconds is None else duration(one.read_seconds),
            "-" if one.sync_seconds is None else duration(one.sync_seconds),
            "-" if one.size_bytes is None else size(one.size_bytes),
        )
        for one in report.members
    ]
    table = columns([("MEMBER", "ENDPOINT", "ROLE", "STATE", "READ", "SYNC", "SIZE"), *rows], "<<<<>>>")
    summary = click.style(one_line(report.summary), fg=_COLORS[report.health], bold=True)
    return "\n\n".join([*(["\n".join(table)] if rows else []), *map(_finding, report.findings), summary])


def _finding(finding: Finding) -> str:
    width = min(shutil.get_terminal_size().columns, _MAX_COLUMNS) if sys.stdout.isatty() else _MAX_COLUMNS

    def wrap(text: str, first: str, others: str) -> str:
        return textwrap.fill(
            one_line(text),
            width,
            initial_indent=first,
            subsequent_indent=others,
            break_long_words=False,
            break_on_hyphens=False,
        )

    label = f"{finding.severity.capitalize()}:"
    summary = wrap(finding.summary, f"{label} ", "  ").removeprefix(label)
    lines = [click.style(label, fg=_COLORS[finding.severity], bold=True) + click.style(summary, bold=True)]
    lines += [wrap(text, "  - ", "    ") for text in finding.evidence]
    lines.append(wrap(finding.advice, "  ", "  "))
    return "\n".join(lines + [click.style(f"      {one_line(command)}", fg="cyan") for command in finding.commands])
