"""The watch command."""

import os
import subprocess
import sys
import threading
from collections.abc import Sequence
from functools import partial
from typing import Any

import click

from raftctl import golang
from raftctl.client_errors import LOGIN_FAILED, text
from raftctl.commands.kv import refuse_surplus
from raftctl.failure import BAD_ARGUMENTS, ERROR, INVALID_INPUT, WATCH_CANCELED, Failure, UsageFailure
from raftctl.flags import INT, Command, Line, switch
from raftctl.golang import raw
from raftctl.printers import Printer, event_type
from raftctl.printers.messages import compacted_response
from raftctl.reading.read_ahead import read_ahead
from raftctl.script import about, numbered, split_words, text_of
from raftctl.session import MESSAGE_FORMATS, OBJECT_FORMATS, session
from raftctl.signals import Interrupted
from raftctl.startup import without_limit
from raftctl.supervisor import Supervisor, supervising
from raftkv.client import Client, ClientError, Closed, Refused, Watch, WatchCompacted
from raftkv.errors import NotSupportedForLearner
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.system.signals import exit_now
from raftkv.system.text import TooLong, read_line


def _variable(name: str) -> str:
    return os.environ.get(f"RAFTCTL_{name}") or os.environ.get(f"ETCDCTL_{name}", "")


def _split_command(arguments: list[str]) -> tuple[list[str], list[str] | None]:
    """Return what precedes -- and the command after it; None: there is no --."""
    if "--" not in arguments:
        return arguments, None
    place = arguments.index("--")
    return arguments[:place], arguments[place + 1 :]


class _WatchCommand(Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args, command = _split_command(args)
        rest = super().parse_args(ctx, args)
        ctx.params["command"] = command
        return rest


@click.command("watch", cls=_WatchCommand, arguments="[KEY] [RANGE_END] [-- COMMAND...]")
@switch("--prefix", help="Watch all keys with the prefix KEY.")
@click.option("--rev", type=INT, default=0, help="Start at this revision; 0: now.")
@switch("--prev-kv", help="Also print the previous key-value pairs.")
@switch("--progress-notify", help="Print the current revision periodically.")
@switch("-i", "--interactive", help="Read `watch ...` and `progress` lines from standard input.")
def watch(*words: str, interactive: bool, **flags: Any) -> None:
    """Print the changes of a key or a range of keys.

    A range includes KEY and excludes RANGE_END. After a lost connection the watch resumes without missing a change.
    COMMAND runs once per change, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE
    in its environment. It inherits standard input, except with --interactive. KEY and RANGE_END can also be set as
    RAFTCTL_WATCH_KEY and RAFTCTL_WATCH_RANGE_END.

    Changes that the reader or COMMAND has not taken yet wait in a temporary file of up to 1 GiB, so a compaction does
    not lose them. ETCD_WATCH_REVISION is the revision of the change.

    \b
    Examples:
      raftctl watch /registry --prefix
      raftctl watch /registry/hello --rev 1 --prev-kv -w json
      raftctl watch /registry/hello -- sh -c 'echo $ETCD_WATCH_KEY changed'
      raftctl watch -i
    """
    if _variable("WATCH_RANGE_END") and not _variable("WATCH_KEY"):
        raise Failure("RAFTCTL_WATCH_RANGE_END is set without RAFTCTL_WATCH_KEY", BAD_ARGUMENTS)
    if interactive and (words or any(flags.values())):
        raise Failure("--interactive takes no KEY, COMMAND or other flag of watch: write them in a line", BAD_ARGUMENTS)
    printer = session().printer(*MESSAGE_FORMATS, *OBJECT_FORMATS)
    with supervising() as supervisor, session().client() as client:
        if interactive:
            _Interactive(client, printer, supervisor).run()
        command = flags["command"]
        if (watching := _begin(client, printer, words, **flags)) is not None:
            _show(watching, printer, command, supervisor, threading.Lock())
    raise Failure("the server canceled the watch", WATCH_CANCELED)


def _begin(
    client: Client,
    printer: Printer,
    words: Sequence[str],
    *,
    command: Sequence[str] | None,
    prefix: bool,
    rev: int,
    prev_kv: bool,
    progress_notify: bool,
) -> Watch[bytes] | None:
    """Open a watch for the arguments and flags. If the server refuses it, print why and return None.

    Raises:
        Failure: the key is missing or ambiguous, there are further arguments, or the command is empty.
    """
    refuse_surplus(words[2:])
    environment = [value for value in map(_variable, ("WATCH_KEY", "WATCH_RANGE_END")) if value]
    if command is not None and not command:
        raise Failure("missing COMMAND after --", BAD_ARGUMENTS)
    if words and environment:
        raise Failure("KEY is given both as an argument and as RAFTCTL_WATCH_KEY: remove one", BAD_ARGUMENTS)
    if not words and not environment:
        raise Failure("missing argument KEY", BAD_ARGUMENTS)
    keys = list(map(raw, words or environment))
    if len(keys) == 2 and prefix:
        raise Failure("--prefix takes no RANGE_END", BAD_ARGUMENTS)
    try:
        return without_limit(
            lambda: client.watch(
                None if prefix else keys[0],
                (keys[1] or None) if len(keys) == 2 else None,
                prefix=keys[0] if prefix else None,
                start_revision=max(0, rev),
                previous=prev_kv or printer.compares,
                progress_notify=progress_notify,
            )
        )
    except ClientError as error:
        if isinstance(error, LOGIN_FAILED) or not isinstance(error, Refused | NotSupportedForLearner):
            raise
        _print_cancellation(error, printer)
        return None


def _show(
    watching: Watch[bytes],
    printer: Printer,
    command: Sequence[str] | None,
    supervisor: Supervisor,
    lock: threading.Lock,
    stdin: int | None = None,
) -> None:
    """Print changes, and run the command for each, until the server cancels the watch or it is closed."""
    try:
        for record in read_ahead(lambda: watching.next_response().SerializeToString()):
            response = rpc_pb2.WatchResponse.FromString(record)
            with lock:
                if not response.events:
                    printer.progress(response.header.revision)
                printer.keys(response)
                for event in response.events if command else ():
                    _run(supervisor, command or (), stdin, event)
    except Closed:
        return
    except Refused as error:
        with lock:
            _print_cancellation(error, printer)


def _print_cancellation(error: ClientError, printer: Printer) -> None:
    print(f"watch canceled: {text(error)}", file=sys.stderr)
    if isinstance(error, WatchCompacted):
        printer.keys(compacted_response(error))


def _run(supervisor: Supervisor, command: Sequence[str], stdin: int | None, event: kv_pb2.Event) -> None:
    variables = {
        # etcdctl gives the header's revision, which can be later. A script that resumed from it would skip changes.
        "ETCD_WATCH_REVISION": str(event.kv.mod_revision),
        "ETCD_WATCH_EVENT_TYPE": golang.quote(event_type(event.type).encode()),
        "ETCD_WATCH_KEY": golang.quote(event.kv.key),
        "ETCD_WATCH_VALUE": golang.quote(event.kv.value),
    }
    try:
        supervisor.run(command, variables, stdin=stdin)
    except Failure as failure:
        # As in etcdctl, the status of COMMAND is not passed on.
        if failure.status > 0:
            failure.status = ERROR
        raise
    supervisor.check()


class _Interactive:
    """Reads commands from standard input. Each watch has its own thread."""

    def __init__(self, client: Client, printer: Printer, supervisor: Supervisor) -> None:
        self._client = client
        self._supervisor = supervisor
        self._printer = printer
        self._lock = threading.Lock()
        self._watches: list[Watch[bytes]] = []
        self._line = Line(watch, without=("interactive",))

    def run(self) -> None:
        """Execute commands until the end of standard input.

        Raises:
            Failure: a line is malformed or too long, or standard input ended.
        """
        source = "a line of standard input"
        read = partial(read_line, sys.stdin.buffer, source, session().input_bytes)
        try:
            # Read in another thread. If a signal is delivered to the thread of a watch, it does not interrupt a read
            # in this one, where its handler has to run.
            for number, line in enumerate(read_ahead(read), 1):
                with numbered(number):
                    self._execute(number, split_words(text_of(line)))
        except TooLong as error:
            raise session().too_long(source, INVALID_INPUT) from error
        finally:
            for watching in self._watches:
                watching.close()
        raise Failure("standard input ended: the watches were canceled", INVALID_INPUT)

    def _execute(self, number: int, words: list[str]) -> None:
        match words:
            case []:
                pass
            case ["watch"] if not _variable("WATCH_KEY"):
                print(about(number, "missing argument KEY"), file=sys.stderr)
            case ["watch", *arguments]:
                self._begin(arguments)
            case ["progress"]:
                for watching in self._watches:
                    watching.request_progress()
            case ["progress", word, *_]:
                raise Failure(f"unexpected argument {word}: write progress alone in its line", BAD_ARGUMENTS)
            case _:
                print(about(number, f"unknown command {words[0]}, expected watch KEY or progress"), file=sys.stderr)

    def _begin(self, words: list[str]) -> None:
        words, command = _split_command(words)
        try:
            arguments, flags = self._line.parse(words)
        except UsageFailure as error:
            raise Failure(str(error), BAD_ARGUMENTS) from error
        watching = _begin(self._client, self._printer, arguments, command=command, **flags)
        if watching is None:
            return
        self._watches.append(watching)
        threading.Thread(target=self._show, args=(watching, command), daemon=True).start()

    def _show(self, watching: Watch[bytes], command: Sequence[str] | None) -> None:
        # Exit from this thread, because the main thread is waiting for input.
        try:
            _show(watching, self._printer, command, self._supervisor, self._lock, subprocess.DEVNULL)
        except Interrupted as interrupt:
            exit_now(-interrupt.number)
        except Failure as failure:
            print(f"Error: {failure}", file=sys.stderr)
            exit_now(failure.status)
