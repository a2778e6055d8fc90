"""`raftkv check` and `raftkv wal`, which work on the settings and the log of a member without starting it."""

import asyncio
import os
import sys

import click

from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.server.config import Config, StartError
from raftkv.server.config.flags import HelpRequested, VersionRequested, parse
from raftkv.server.config.tls_trial import try_certificates
from raftkv.server.datadir import offline
from raftkv.server.datadir.data_dir import member_directory
from raftkv.server.member.backup import Backup
from raftkv.server.member.member import check_config
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.store.wal.dump import dump
from raftkv.system import terminal


# The member's own parser gets all flags. If click knew `-h`, it would find that in etcd's `-heartbeat-interval`.
@click.command(add_help_option=False, options_metavar="", context_settings={"ignore_unknown_options": True})
@click.argument("flags", nargs=-1, type=click.UNPROCESSED)
def check(flags: tuple[str, ...]) -> None:
    """Check the flags, variables, configuration file and certificates of a member, without starting it.

    Exit with status 1 if a setting is refused, or if other members or raftctl could not connect because of a
    certificate. The member may be running: its data directory, its ports and its archive are not opened.

    \b
    Example:
      raftkv check --config-file /etc/raftkv.yaml.new
    """
    try:
        asyncio.run(_check(parse(flags, os.environ)))
    except HelpRequested, VersionRequested:
        print(click.get_current_context().get_help())
    except (StartError, ValueError, OSError) as error:
        raise click.ClickException(terminal.joined(str(error))) from error
    else:
        print("The settings are valid.")


async def _check(config: Config) -> None:
    check_config(config)
    Backup(config, ResourceScope())
    findings = try_certificates(config)
    for finding in findings:
        click.echo(f"{'Error' if finding.is_certain else 'Warning'}: {terminal.one_line(finding.text)}", err=True)
    if any(finding.is_certain for finding in findings):
        raise click.exceptions.Exit(1)


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
def wal() -> None:
    """Print the log of a stopped member, or end its recovery."""


# Without `short_help`, click cuts a description short in a narrow terminal.
@wal.command("dump", short_help="Print the log, a line per record.")
@click.argument("directory", metavar="DIR")
def dump_log(directory: str) -> None:
    """Print the log, a line per record.

    DIR is the data directory of a stopped member.
    """
    inner = os.path.join(member_directory(directory), "wal")
    try:
        problem = dump(inner if os.path.isdir(inner) else directory, sys.stdout)
    except OSError as error:
        problem = f"cannot read {error.filename}: {(error.strerror or str(error)).lower()}"
    if problem is not None:
        raise click.ClickException(problem)


@wal.command("accept-loss", short_help="Let a recovering member vote normally.")
@click.argument("directory", metavar="DIR")
def accept_loss(directory: str) -> None:
    """Let a recovering member vote normally.

    DIR is the data directory of the stopped member, which may have lost the end of its log. Use this only if a voter is
    gone for good: acknowledged writes that the new leader lacks are lost.
    """
    try:
        last = offline.accept_loss(directory)
    except OfflineError as error:
        raise click.ClickException(str(error)) from error
    if last is None:
        print(f"The member in {directory} is not recovering. Nothing was changed.")
    else:
        print(
            f"The member in {directory} votes normally from its next start. Acknowledged writes after entry {last} are "
            "lost, unless the new leader holds them. Remove the missing voter, and never start it again."
        )
