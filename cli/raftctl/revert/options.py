"""The flags that `revert` and `import` share, and the question before they write."""

import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, NamedTuple

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import POSITIVE, force, match, switch
from raftctl.golang import raw

MAX_TXN_OPS = 128
MAX_TXN_BYTES = 1_500_000
"""Default size limit of a transaction. Members accept 1.5 MiB by default, including a header that they add."""
DIFFERENT = 1
"""Exit status for --exit-code, as in `diff`."""
_ANSWER_CHARACTERS = 1024
"""Length from which the answer to a question is not read further, and counts as no."""


class Options(NamedTuple):
    """The values of the shared flags."""

    globs: list[bytes]
    delete_new: bool
    dry_run: bool
    exit_code: bool
    yes: bool
    force: bool
    max_txn_ops: int
    max_txn_bytes: int

    def check_can_ask(self) -> None:
        """Make sure, before the work begins, that `confirm` can get an answer.

        Raises:
            Failure: it would have to ask, but standard input is not a terminal.
        """
        if not (self.dry_run or self.yes or sys.stdin.isatty()):
            raise Failure("cannot ask, because standard input is not a terminal: use --dry-run or --yes", BAD_ARGUMENTS)

    def confirm(self, question: str) -> None:
        """Ask a question, unless --yes answers it.

        Raises:
            Failure: the answer is not yes.
        """
        if self.yes:
            return
        print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
        answer = sys.stdin.readline(_ANSWER_CHARACTERS)
        if len(answer) == _ANSWER_CHARACTERS or answer.strip().lower() not in ("y", "yes"):
            raise Failure("not confirmed: nothing was changed")

    def exit_if(self, *, different: bool) -> None:
        """End the command with the status `DIFFERENT`, if the keys are and --exit-code asks for that."""
        if different and self.exit_code:
            click.get_current_context().exit(DIFFERENT)


_FLAGS = (
    match,
    switch("--delete-new", help="Also delete the selected keys that the source lacks."),
    switch("--dry-run", help="Print the diff, and change nothing."),
    switch("--exit-code", help="With --dry-run, exit with 1 if keys differ. New keys count only with --delete-new."),
    switch("--yes", "-y", help="Do not ask."),
    force,
    click.option(
        "--max-txn-ops",
        type=POSITIVE,
        default=MAX_TXN_OPS,
        metavar="N",
        help=f"Maximum keys per transaction.  [default: {MAX_TXN_OPS}]",
    ),
    click.option(
        "--max-txn-bytes",
        type=POSITIVE,
        default=MAX_TXN_BYTES,
        metavar="N",
        help=f"Maximum size of a transaction with several keys.  [default: {MAX_TXN_BYTES}]",
    ),
)


def shared_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Add the shared flags to a command, which gets their values in the parameter `options`."""

    @wraps(command)
    def collected(*words: str, **flags: Any) -> None:
        flags["globs"] = [raw(glob) for glob in flags["globs"]]
        options = Options(*map(flags.pop, Options._fields))
        if options.exit_code and not options.dry_run:
            raise Failure("--exit-code needs --dry-run", BAD_ARGUMENTS)
        command(*words, options=options, **flags)

    flagged: Callable[..., None] = collected
    for flag in reversed(_FLAGS):
        flagged = flag(flagged)
    return flagged
