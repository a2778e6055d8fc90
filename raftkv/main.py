"""The `raftkv` command: read the settings, listen for clients, and then import and run the server.

Importing the server takes most of the time of a start. Clients that connect meanwhile wait instead of being refused,
provided that this module and the parser of the settings import little.

Exit status: 0 after a clean stop, 1 if the member could not start or failed. `raftkv.system.stdio` describes what
happens if the output cannot be written.
"""

import os
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple, NoReturn

from raftkv.server.config import ConfigError
from raftkv.server.config.flags import HelpRequested, UnexpectedArgument, VersionRequested, parse
from raftkv.server.ports import bound_in_advance
from raftkv.system import failpoints, platforms, signals
from raftkv.system.garbage import exempt_from_collection
from raftkv.system.stdio import run_command
lazy from raftkv.admin.commands import check, wal
lazy from raftkv.lab.command import lab
lazy from raftkv.server.config.help import help_text, versions
lazy from raftkv.simulation.command import sim
lazy from raftkv.system import logs
lazy from raftkv.testing.command import cluster


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with these arguments, by default those of the process, and return its exit status."""
    return run_command(lambda: _main(sys.argv[1:] if argv is None else argv), prefix="raftkv: ")


def _main(arguments: Sequence[str]) -> int:
    if arguments and arguments[0] in COMMANDS:
        try:
            if COMMANDS[arguments[0]].injects_faults:
                platforms.require_unix(f"`raftkv {arguments[0]}`")
        except platforms.UnsupportedSystem as error:
            return _refuse(error)
        COMMANDS[arguments[0]].run(arguments[1:])
    try:
        config = parse(arguments, os.environ)
        failpoints.armed()
    except HelpRequested:
        return _print(help_text([(f"{name} {one.arguments}", one.summary) for name, one in COMMANDS.items()]))
    except VersionRequested:
        return _print(versions())
    except UnexpectedArgument as error:
        return _refuse(f"{error}, and the commands are {', '.join(COMMANDS)}; see `raftkv --help`")
    except (ConfigError, ValueError, OSError) as error:
        return _refuse(error)
    with signals.deferring_stop(), bound_in_advance(config.listen_client_urls) as bound:
        with exempt_from_collection():
            from raftkv.serve import serve

        return serve(config, bound)


def _refuse(problem: object) -> int:
    return logs.refuse(problem)


def _print(text: str) -> int:
    print(text)
    return 0


def _wal(arguments: Sequence[str]) -> NoReturn:
    wal.main(arguments, "raftkv wal")


def _check(arguments: Sequence[str]) -> NoReturn:
    check.main(arguments, "raftkv check")


def _simulate(arguments: Sequence[str]) -> NoReturn:
    sim.main(arguments, "raftkv sim")


def _cluster(arguments: Sequence[str]) -> NoReturn:
    cluster.main(arguments, "raftkv cluster")


def _lab(arguments: Sequence[str]) -> NoReturn:
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC reads it when it is imported.
    lab.main(arguments, "raftkv lab")


class Command(NamedTuple):
    """A subcommand, `raftkv NAME`, which runs instead of a member."""

    run: Callable[[Sequence[str]], NoReturn]
    """Passes the arguments after the name to a click command, which raises SystemExit.

    It imports the subcommand's modules only when called, so that a member does not load them.
    """
    arguments: str
    summary: str
    injects_faults: bool = False
    """Whether it is built on fault injection, which Windows lacks."""


COMMANDS = {
    "check": Command(_check, "[FLAGS]", "Check the settings of a member, without starting it."),
    "cluster": Command(
        _cluster, "[FLAGS]", "Start a cluster on this machine, with its first member on port 2379.", injects_faults=True
    ),
    "lab": Command(_lab, "[FLAGS]", "Start a cluster, and watch and break it in a web browser.", injects_faults=True),
    "sim": Command(
        _simulate, "[FLAGS]", "Run whole clusters under virtual time with faults, and check them.", injects_faults=True
    ),
    "wal": Command(_wal, "COMMAND DIR", "Print the log of a stopped member, or end its recovery."),
}
"""The commands by name. `main`, the help text and the error for an unknown command all use this table."""
