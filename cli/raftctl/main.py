"""The `raftctl` command."""

import contextlib
import gc
import importlib
import os
import sys
lazy import traceback

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import GLOBAL_OPTIONS, CommandGroup, program_name
from raftctl.session import Session
from raftctl.signals import interruptible, signal_behind
from raftkv import ETCD_API_VERSION, __version__
from raftkv.system.stdio import print_lines, run_command
lazy from raftctl.client_errors import failure
lazy from raftctl.completion import respond, script
lazy from raftkv.client import ClientError


class CommandEntry:
    """Module and name of a command, and the first sentence of its help, for the list of commands."""

    # Creating a NamedTuple or a dataclass would slow down every start.
    def __init__(self, module: str, name: str, summary: str) -> None:
        self.module, self.name, self.summary = module, name, summary


PLACES = {
    "alarm": CommandEntry("maintenance", "alarm", "List and disarm alarms."),
    "auth": CommandEntry("access", "auth", "Enable, disable or show authentication."),
    "backup": CommandEntry("backup", "backup", "Manage the archive of a continuous backup."),
    "check": CommandEntry("check", "check", "Check the cluster's performance, or its readiness for a rollout."),
    "cluster": CommandEntry("cluster", "cluster", "Prepare a secure cluster, and manage its certificates."),
    "compaction": CommandEntry("compaction", "compaction", "Compact the history up to REVISION."),
    "console": CommandEntry("console", "console", "Browse, watch and edit the cluster in a web browser."),
    "defrag": CommandEntry("maintenance", "defrag", "Defragment the storage of the members."),
    "del": CommandEntry("deleting", "delete", "Delete a key or a range of keys."),
    "doctor": CommandEntry("doctor", "doctor", "Find out what is wrong with the cluster, and how to fix it."),
    "downgrade": CommandEntry("maintenance", "downgrade", "Prepare the cluster for an earlier minor version of etcd."),
    "du": CommandEntry("du", "du", "Print the number and size of the keys by prefix, the largest first."),
    "elect": CommandEntry("concurrency", "elect", "Campaign in a leader election, or observe it."),
    "endpoint": CommandEntry("endpoint", "endpoint", "Print the status, health or hash of endpoints."),
    "export": CommandEntry("exporting", "export", "Print the keys with a prefix as JSON lines, for `import`."),
    "get": CommandEntry("kv", "get", "Print a key or a range of keys."),
    "hashkv": CommandEntry("snapshot", "hashkv", "Print the hash of the history in a snapshot or a data directory."),
    "history": CommandEntry("history", "history", "Print the retained changes of a key as diffs, the newest first."),
    "import": CommandEntry("importing", "import_keys", "Write the keys of an export, or the files of a folder."),
    "lease": CommandEntry("lease", "lease", "Grant, renew, revoke and list leases."),
    "lock": CommandEntry("concurrency", "lock", "Acquire a lock, and hold it until interrupted or while COMMAND runs."),
    "ls": CommandEntry("ls", "ls", "List the folders and keys directly below a prefix, with counts."),
    "make-mirror": CommandEntry(
        "make_mirror", "make_mirror", "Copy the keys of a cluster to DESTINATION, and follow its changes."
    ),
    "member": CommandEntry("member", "member", "List, add, promote, update and remove members."),
    "move-leader": CommandEntry("maintenance", "move_leader", "Transfer leadership to another member."),
    "put": CommandEntry("kv", "put", "Write a key."),
    "revert": CommandEntry("revert", "revert", "Put keys back as they were at an earlier revision or time."),
    "role": CommandEntry("access", "role", "Manage roles and their permissions."),
    "snapshot": CommandEntry("snapshot", "snapshot", "Save, inspect, restore and salvage snapshots."),
    "top": CommandEntry("top", "top", "Print the clients that cause the most load, with their keys."),
    "txn": CommandEntry("txn", "txn", "Run a transaction, read from standard input."),
    "user": CommandEntry("access", "user", "Manage users and their roles."),
    "watch": CommandEntry("watch", "watch", "Print the changes of a key or a range of keys."),
}
"""The commands that are imported on first use, by name."""

TASKS = {
    "Read and write keys": ("get", "put", "del", "ls", "watch", "history", "txn"),
    "Coordinate clients": ("lease", "lock", "elect"),
    "Inspect the cluster": ("doctor", "endpoint", "top", "du", "check", "console"),
    "Manage the cluster": ("member", "move-leader", "cluster", "downgrade"),
    "Maintain the store": ("compaction", "defrag", "alarm", "hashkv"),
    "Back up, restore and copy": ("snapshot", "backup", "revert", "export", "import", "make-mirror"),
    "Control access": ("auth", "user", "role"),
    "Set up raftctl and get help": ("help", "options", "completion", "version"),
}
"""The sections of `raftctl --help`, with the names of their commands."""


class Commands(CommandGroup):
    """All commands. Each is imported on first use, because importing all of them would slow down each one."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *PLACES})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in PLACES and cmd_name not in self.commands:
            place = PLACES[cmd_name]
            self.add_command(getattr(importlib.import_module(f"raftctl.commands.{place.module}"), place.name))
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Import the command, and then end the start-up mode of `raftctl.__main__`."""
        found = super().resolve_command(ctx, args)
        if not gc.isenabled():
            gc.freeze()
            gc.enable()
        ctx.with_resource(interruptible())
        return found

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by task, without importing them."""
        summaries = {name: place.summary for name, place in PLACES.items()}
        summaries |= {name: command.get_short_help_str() for name, command in self.commands.items()}
        width = max(map(len, summaries))
        for task, names in TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])


raftctl = Commands(
    "raftctl",
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    help="""Read, write and administer a raftkv or etcd v3 cluster.

    \b
    Examples:
      raftctl put /registry/hello world
      raftctl get /registry --prefix
      raftctl --endpoints localhost:2379,localhost:22379 endpoint status -w table
    """,
)


@raftctl.command("version")
def version(*_: str) -> None:
    """Print the version of raftctl and of the etcd API.

    \b
    Example:
      raftctl version
    """
    if program_name() != "raftctl":
        # Installers read the version from the first line.
        print(f"{program_name()} version: {ETCD_API_VERSION}")
    print(f"raftctl version: {__version__}", f"API version: {ETCD_API_VERSION.rpartition('.')[0]}", sep="\n")


@raftctl.command("options")
def options(*_: str) -> None:
    """Print the global flags.

    They can be given before or after the command, or in the environment: RAFTCTL_WRITE_OUT or ETCDCTL_WRITE_OUT for
    --write-out. A flag takes precedence over its variables.

    \b
    Example:
      raftctl options
    """
    context = click.get_current_context()
    records = [click.Option.get_help_record(one, context) for one in GLOBAL_OPTIONS]
    formatter = context.make_formatter()
    formatter.write_text("Every command has these flags. Variables such as RAFTCTL_WRITE_OUT also set them.\n")
    formatter.write_dl([record for record in records if record])
    print_lines(formatter.getvalue().removesuffix("\n"))


@raftctl.command("help", arguments="[COMMAND]")
def show_help(*words: str) -> None:
    """Print the help of raftctl or of a command.

    \b
    Examples:
      raftctl help
      raftctl help snapshot save
    """
    context = click.get_current_context().find_root()
    for number, word in enumerate(words):
        command = context.command
        name = command.full_name(context, word) if isinstance(command, CommandGroup) else word
        found = command.get_command(context, name) if isinstance(command, CommandGroup) else None
        if found is None:
            if number == 0:
                print(f"unknown command {word}", file=sys.stderr)
            break
        context = click.Context(found, info_name=name, parent=context)
    print_lines(context.get_help())


@raftctl.command("completion", arguments=None)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(*, shell: str) -> None:
    """Print a shell script that completes commands, flags and keys.

    \b
    Examples:
      source <(raftctl completion bash)
      raftctl completion zsh > "${fpath[1]}/_raftctl"
      raftctl completion fish > ~/.config/fish/completions/raftctl.fish
    """
    print_lines(script(raftctl, shell))


def main() -> None:
    """Run raftctl, and exit or die of the signal that has ended it."""
    # Silence gRPC's log on stderr. The variable must be set before gRPC is imported. `putenv` keeps it out of
    # `os.environ`, which the COMMAND of `lock` and `watch` inherits.
    if "GRPC_VERBOSITY" not in os.environ:
        os.putenv("GRPC_VERBOSITY", "NONE")
    sys.exit(run_command(_run, prefix="Error: ", single_lines=True))


def _run() -> int:
    if "_RAFTCTL_COMPLETE" in os.environ:
        respond(raftctl)
    session = Session()
    try:
        # Bypass click's main(), which would handle a broken pipe itself and exit with the wrong status.
        with raftctl.make_context("raftctl", sys.argv[1:], obj=session) as context:
            _invoke(context)
        return 0
    except click.exceptions.Exit as error:
        return error.exit_code
    except Failure as error:
        # Ignore an invalid environment variable for --debug, so that the original error is still printed.
        with contextlib.suppress(Failure):
            if session["debug"]:
                print_lines("".join(traceback.format_exception(error)).removesuffix("\n"), sys.stderr)
        print(*error.notes, f"Error: {error}", sep="\n", file=sys.stderr)
        if error.command:
            print(f"Run '{error.command} --help' for usage.", file=sys.stderr)
        return -signal_behind(error) or error.status
    except BaseException as error:
        if number := signal_behind(error):
            return -number
        raise


def _invoke(context: click.Context) -> None:
    try:
        raftctl.invoke(context)
    except UnicodeEncodeError as error:
        # protobuf's string fields accept only UTF-8. The offending text is not printed, because it may be a password.
        raise Failure("a name, password or URL is not valid UTF-8: convert it with iconv", BAD_ARGUMENTS) from error
    except Exception as error:
        if not isinstance(error, ClientError):
            raise
        raise failure(error) from error
