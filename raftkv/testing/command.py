"""The `raftkv cluster` command.

Exit status: 0 after a signal, 1 if the cluster could not start or all members failed, 2 for invalid arguments.
"""

import contextlib
import os
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import click

from raftkv.supervision.process import ServerProcess, read_lines
from raftkv.supervision.supervisor import Supervisor
from raftkv.system import quoting
from raftkv.system.backoff import Backoff
from raftkv.system.signals import termination_signals
from raftkv.system.stdio import StreamError
from raftkv.testing import layout
from raftkv.testing.addresses import Address, Ports
from raftkv.testing.group import MemberGroup
from raftkv.testing.links import Loopback

_POLL_SECONDS = 0.05
_OWN_FLAGS = {"--name", "--data-dir", "--initial-cluster", *Address(Ports(0, 0)).flags()[::2]}
"""Flags that this command sets for each member."""
_WELCOME = """
The cluster is ready, with its data in {directory}.

{members}

In another terminal:

  export RAFTCTL_ENDPOINTS={endpoints}
  {raftctl} put /registry/hello world
  {raftctl} get /registry --prefix
  {raftctl} endpoint status -w table      # shows the leader

Kill a member with `kill -9 PID`. Writes continue while a majority runs.
The member is restarted after {seconds:g} seconds. Ctrl-C stops all members.
"""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.option(
    "--members",
    type=click.IntRange(1, layout.MAX_MEMBERS),
    metavar="N",
    help=f"Number of members; default: {layout.DEFAULT_MEMBERS}.",
)
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    default="cluster",
    metavar="DIR",
    help="Directory for the data and logs of all members; default: ./cluster.",
)
@click.option(
    "--port",
    type=click.IntRange(1, layout.MAX_FIRST_PORT),
    metavar="PORT",
    help="Use consecutive ports from PORT on, two per member. By default, clients connect to 2379, 22379, 32379, "
    "32381 and so on, and members to the port after each.",
)
@click.option(
    "--restart-after",
    type=click.FloatRange(min=0),
    default=10.0,
    metavar="SECONDS",
    help="Time until a killed member is restarted; default: 10.",
)
@click.argument("flags", nargs=-1, metavar="[-- FLAGS]")
def cluster(members: int | None, data_dir: Path, port: int | None, restart_after: float, flags: Sequence[str]) -> None:
    """Start a cluster on this machine, and print the logs of its members until Ctrl-C.

    The data is kept: a second run continues with the same members and ports. FLAGS are passed to every member; `raftkv
    --help` lists them. The members listen on loopback only.

    \b
    Examples:
      raftkv cluster
      raftkv cluster --members 5
      raftkv cluster --data-dir /tmp/second --port 12379
      raftkv cluster -- --snapshot-count 100 --log-level debug
    """
    for flag in flags:
        if flag.startswith("-") and f"--{flag.lstrip('-').partition('=')[0]}" in _OWN_FLAGS:
            raise click.UsageError(f"{flag} is set for each member by this command: use --data-dir or --port before --")
    try:
        ports = layout.claim(data_dir, members, port)
    except layout.LayoutError as error:
        raise click.ClickException(str(error)) from error
    except OSError as error:
        problem = f"cannot use {error.filename} ({(error.strerror or str(error)).lower()})"
        raise click.ClickException(f"{problem}: choose a --data-dir that is writable") from error
    signals = _receive_signals()
    group = MemberGroup(len(ports), flags=flags, directory=data_dir, network=Loopback(ports), start=False)
    with contextlib.suppress(KeyboardInterrupt), group:
        printers = [_Printer(member) for member in group.members]
        try:
            _run(group, printers, signals, restart_after)
        finally:
            _say("Stopping all members; Ctrl-C kills them.")
            group.stop()
            for printer in printers:
                printer.print_log()


class _Printer:
    """Prints the log of one member and reports about it, each line after its name. Create it before the start."""

    def __init__(self, member: ServerProcess) -> None:
        self.member = member
        self._printed_bytes = member.log_file.stat().st_size if member.log_file.exists() else 0

    def print_log(self) -> None:
        """Print the complete lines that the member has logged since the last call."""
        lines, self._printed_bytes = read_lines(self.member.log_file, self._printed_bytes)
        for line in lines:
            _say(f"{self.member.name} | {line}")

    def report(self, text: str) -> None:
        """Print a line after those that the member has logged so far."""
        self.print_log()
        _say(f"{self.member.name} | {text}")


def _run(group: MemberGroup, printers: list[_Printer], signals: list[int], restart_seconds: float) -> None:
    """Start and supervise the members until there is a signal.

    Raises:
        ClickException: the cluster fails.
    """
    supervisors = [
        Supervisor(printer.member, Backoff(restart_seconds, restart_seconds), printer.report) for printer in printers
    ]
    for supervisor in supervisors:
        supervisor.start()
    ready = False
    while not signals:
        for supervisor in supervisors:
            supervisor.check()
        for printer in printers:
            printer.print_log()
        failed = [supervisor.failed for supervisor in supervisors]
        if all(failed) or (any(failed) and not ready):
            raise click.ClickException("a member has failed: its last lines above give the reason")
        if not ready and all(member.responds("/readyz", seconds=1.0) for member in group.members):
            ready = True
            for printer in printers:
                printer.print_log()
            _say(_welcome(group, restart_seconds))
        time.sleep(_POLL_SECONDS)


def _receive_signals() -> list[int]:
    """Return a list to which signals that ask for a stop are added. A second one raises KeyboardInterrupt."""
    received: list[int] = []

    def receive(number: int, _: object) -> None:
        # A repeated SIGHUP does not count: when a terminal closes, both the shell and the kernel send one.
        if received and number in (signal.SIGINT, signal.SIGTERM):
            raise KeyboardInterrupt
        received.append(number)

    for number in (signal.SIGINT, *termination_signals()):
        signal.signal(number, receive)
    return received


def _welcome(group: MemberGroup, restart_seconds: float) -> str:
    installed = Path(sys.executable).with_name("raftctl")
    raftctl = os.path.relpath(installed) if installed.exists() and not shutil.which("raftctl") else "raftctl"
    return _WELCOME.format(
        directory=group.directory.absolute(),
        members="\n".join(f"  {member.name}  {member.client_url}  PID {member.pid}" for member in group.members),
        endpoints=quoting.command(group.endpoints),
        raftctl=quoting.command(raftctl),
        seconds=restart_seconds,
    )


def _say(text: str) -> None:
    # Ignore a closed terminal or pipe, because the members must still be stopped. Their logs are in files as well.
    with contextlib.suppress(StreamError):
        print(text)
