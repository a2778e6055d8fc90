"""Completion in the shell: the scripts, and the keys that they offer. click completes commands and flags.

This module is imported only by `raftctl completion`, and when the user presses Tab.
"""

import contextlib
import os
import re
lazy import asyncio

import click
from click.shell_completion import (
    BashComplete,
    CompletionItem,
    add_completion_class,
    get_completion_class,
    split_arg_string,
)

from raftctl.failure import Failure
from raftctl.golang import raw
from raftctl.session import Session
lazy from raftkv.admin.browse.tree import all_children
lazy from raftkv.client import AsyncClient, ClientError

VARIABLE = "_RAFTCTL_COMPLETE"
MAX_NAMES = 1000
"""Number of names after which no further page is read."""
SECONDS = 2.0
"""Time for which Tab waits for the cluster, unless --command-timeout is set."""

_BASH_SCRIPT = """\
%(complete_func)s() {
    local kind text
    COMPREPLY=()
    while IFS=, read -r kind text; do
        case $kind in
            plain) COMPREPLY+=("$text") ;;
            file) compopt -o default ;;
            dir) compopt -o dirnames ;;
        esac
    done < <(%(complete_var)s=bash_complete _RAFTCTL_LINE=${COMP_LINE:0:COMP_POINT} _RAFTCTL_WORD=$2 \\
        "${1/#\\~/$HOME}" 2> /dev/null)
}
complete -o nosort -F %(complete_func)s %(prog_name)s"""
_BASH_SPECIAL = re.compile(r"[^\w/.,:=@%+-]")
"""Characters that need a backslash outside quotes."""
_BASH_SPECIAL_IN_QUOTES = re.compile(r"""['"$`\\!]""")
_CORRECTIONS = {
    # A key would be cut at its first comma, so Tab would insert another key.
    "fish": ('string split ","', 'string split --max 1 ","'),
    # For a file in $fpath, click's condition holds only at the first Tab, so the second one would do nothing.
    "zsh": ("$zsh_eval_context[-1] == loadautofunc", "$funcstack[1] == _raftctl"),
}
"""The faulty text in click's script for a shell, and its replacement."""


class _Bash(BashComplete):
    """Completion for bash that also works with colons and special characters.

    click's script reads bash's list of words, in which `host:2379` and `system:basic-user` are three words each. It
    also inserts its results without quotes, although anyone who can write a key chooses their text.
    """

    source_template = _BASH_SCRIPT

    def complete(self) -> str:
        line, word = os.environ.get("_RAFTCTL_LINE"), os.environ.get("_RAFTCTL_WORD", "")
        if line is None:
            return super().complete()
        # The added character makes the last word exist even if nothing of it has been typed.
        _, *arguments, last = split_arg_string(line + "x")
        typed = last[:-1]
        in_quotes = line.removesuffix(word).endswith(("'", '"'))
        replies = []
        for item in self.get_completions(arguments, typed):
            # bash replaces only `word`, which is the text after the last colon, equals sign or quote.
            rest = item.value.removeprefix(typed.partition("=")[2] if typed.startswith("-") and "=" in typed else typed)
            if not in_quotes:
                rest = _BASH_SPECIAL.sub(r"\\\g<0>", rest)
            elif _BASH_SPECIAL_IN_QUOTES.search(rest):
                continue
            replies.append(f"{item.type},{word}{rest}")
        return "\n".join(replies)


def script(command: click.Command, shell: str) -> str:
    """Return the script that makes a shell complete raftctl."""
    found = _Bash if shell == "bash" else get_completion_class(shell)
    assert found is not None
    source = found(command, {}, "raftctl", VARIABLE).source()
    return source.replace(*_CORRECTIONS[shell]) if shell in _CORRECTIONS else source


def respond(command: click.Command) -> None:
    """Print the completions that a script has asked for, and exit."""
    add_completion_class(_Bash)
    command.main(prog_name="raftctl", complete_var=VARIABLE)


def keys(context: click.Context, typed: str) -> list[CompletionItem]:
    """Return the folders and keys that begin with `typed`. Return none if the cluster cannot be read in time."""

    async def below(client: AsyncClient, prefix: bytes) -> list[bytes]:
        names: list[bytes] = []
        async with contextlib.aclosing(all_children(client, prefix)) as pages:
            async for page in pages:
                names += [prefix + child for child in page.children]
                if page.next and len(names) >= MAX_NAMES:
                    # The shell inserts what all names have in common, which the unread ones may not share.
                    return [prefix, *names]
        return names

    async def read(client: AsyncClient, seconds: float) -> list[bytes]:
        async with client, asyncio.timeout(seconds):
            names = await below(client, raw(typed))
            if len(names) == 1 and names[0].endswith(b"/"):
                # The shell adds a space after a single result, so offer the folder together with its contents.
                names += await below(client, names[0])
            return names

    session = context.find_root().ensure_object(Session)
    try:
        if session["user"] and not (":" in session["user"] or session["password"] or session["auth-jwt-token"]):
            # A prompt for the password would be hidden, and would seem to freeze the shell.
            return []
        seconds = session["command-timeout"] if session.is_set("command-timeout") else SECONDS
        names = asyncio.run(read(session.async_client(), seconds))
    except Failure, ClientError, TimeoutError:
        return []
    texts = (name.decode(errors="surrogateescape") for name in dict.fromkeys(names))
    # Control characters would reach the terminal, and break the lines that the scripts read.
    return [CompletionItem(text) for text in texts if text.isprintable()]
