"""click commands that accept flags in every form that etcdctl does: `--flag=false`, `-w=json`, `-wjson`."""

import contextlib
import inspect
import os
import sys
from collections.abc import Callable, Sequence
from functools import lru_cache, partial, wraps
from typing import Any

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, Failure, UsageFailure
from raftctl.session import SETTINGS, check_text, session
from raftkv.protocol.duration import parse_duration
from raftkv.system import stdio
lazy from raftctl.completion import keys


class GoType(click.ParamType):  # type: ignore[type-arg]
    """A click type based on a function that parses the text or raises ValueError."""

    def __init__(self, name: str, parse: Callable[[str], object]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self._parse(value) if isinstance(value, str) else value
        except ValueError as error:
            raise UsageFailure(f"{_name(param)}: {error}" if param else str(error)) from error


class _Bool(GoType):
    """The type of a switch. Its value must follow an equals sign, although click expects it in the next word."""

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[Any]:
        arguments = [one for one in ctx.command.params if isinstance(one, click.Argument)]
        return (arguments[0] if arguments else ctx.command).shell_complete(ctx, incomplete)


def _parse_positive(text: str) -> int:
    if not (number := golang.parse_uint(text, 0)):
        raise ValueError("0 is not in the range x>=1")
    return number


BOOL = _Bool("bool", golang.parse_bool)
INT = GoType("int", partial(golang.parse_int, base=0))
UINT = GoType("uint", partial(golang.parse_uint, base=0))
POSITIVE = GoType("uint", _parse_positive)
DURATION = GoType("duration", partial(parse_duration, signed=True))
_GLOBAL_TYPES = {"": BOOL, "FILE": click.Path(readable=False), "DIR": click.Path(readable=False)}
"""Types of global flags by their metavar. The shell completes paths, and the session checks them."""


def switch[F: Callable[..., Any]](*names: str, help: str, default: bool | None = False) -> Callable[[F], F]:
    """Add a boolean flag that, unlike click's own flags, accepts a value, as in `--flag=false`."""
    return click.option(*names, type=BOOL, default=default, metavar="", help=help)


lock_timeout = click.option("--timeout", type=DURATION, hidden=True, expose_value=False)
"""etcdutl's --timeout for a file lock. It is accepted but ignored: a directory in use is refused immediately."""


skip_hash_check = switch("--skip-hash-check", help="Accept a file without a hash, copied from a data directory.")
match = click.option(
    "--match", "globs", multiple=True, metavar="GLOB", help="Only keys that match a GLOB; * also matches slashes."
)
identity_option = click.option(
    "--identity",
    type=click.Path(readable=False),
    metavar="FILE",
    help="Private keys of an encrypted archive, as age-keygen writes them.",
)
force = switch("--force", help="Write Kubernetes objects even if they break the rules of Kubernetes.")


def from_file(command: Callable[..., None]) -> Callable[..., None]:
    """Add the flags `source` and `skip_hash_check`, for `raftctl.reading.files.opened`."""

    @wraps(command)
    def checked(*words: str, **flags: Any) -> None:
        if flags["skip_hash_check"] and flags["source"] is None:
            raise Failure("--skip-hash-check needs --from", BAD_ARGUMENTS)
        if "://" in (flags["source"] or ""):
            raise Failure("--from needs a file: make one from an archive with `raftctl backup export`", BAD_ARGUMENTS)
        command(*words, **flags)

    text = "Read a snapshot, or a copy of etcd's member/snap/db, instead of the cluster. It may be in zip or gzip."
    option = click.option("--from", "source", type=click.Path(readable=False), metavar="FILE", help=text)
    return option(skip_hash_check(checked))


def program_name() -> str:
    """Return `etcdctl` or `etcdutl` if raftctl was started through a link with that name, otherwise `raftctl`."""
    name = os.path.basename(sys.argv[0])
    return name if name in ("etcdctl", "etcdutl") else "raftctl"


class GlobalOption(click.Option):
    """A flag of every command. `raftctl options` prints these, so the help of a command leaves them out."""

    def __init__(self, name: str) -> None:
        setting = SETTINGS[name]
        default = f"  [default: {setting.default}]" if setting.default not in ("", "false") else ""
        super().__init__(
            [f"--{name}", *([f"-{setting.short}"] if setting.short else [])],
            type=_GLOBAL_TYPES.get(setting.metavar, click.STRING),
            multiple=True,
            metavar=setting.metavar,
            help=setting.help + default,
            hidden=not setting.help,
            expose_value=False,
            callback=self._give,
        )
        self._setting = name

    def _give(self, context: click.Context, option: click.Parameter, values: tuple[object, ...]) -> None:
        for value in values:
            session().give(self._setting, str(value))

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return None


GLOBAL_OPTIONS = [GlobalOption(name) for name in SETTINGS]


class Command(click.Command):
    """A command whose function takes the arguments as positional parameters and the flags as keywords."""

    def __init__(self, name: str | None, *, arguments: str | None = "", **attributes: Any) -> None:
        """`arguments` names the positional arguments, with optional ones in brackets.

        A missing or unexpected argument ends the command with status 128. Functions with a parameter such as `*words`
        accept more arguments than are named, because etcdctl often ignores surplus arguments.
        """
        attributes.setdefault("epilog", "Run `raftctl options` to list the flags that every command has.")
        super().__init__(name, **attributes)
        if arguments is not None:
            assert self.callback is not None
            parameters = inspect.signature(self.callback).parameters.values()
            check = _argument_check(arguments, more=any(one.kind is one.VAR_POSITIONAL for one in parameters))
            keys = partial(_complete_key, arguments.split())
            self.params.append(
                click.Argument(["words"], nargs=-1, metavar=arguments, callback=check, shell_complete=keys)
            )

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), *GLOBAL_OPTIONS]

    def get_help_option(self, ctx: click.Context) -> click.Option | None:
        if (option := super().get_help_option(ctx)) is not None:
            # click prints the help as one text, whose newlines a terminal would get as escapes.
            option.callback = _exit_with_help
        return option

    def get_short_help_str(self, limit: int = 0) -> str:
        """Return the whole first sentence of the help. click would cut it to `limit`, although its lists wrap lines."""
        return super().get_short_help_str(sys.maxsize)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            # During completion, the last flag may still lack its value.
            with contextlib.suppress(*[UsageFailure] if ctx.resilient_parsing else []):
                options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
                args = _rewrite(args, options, interspersed=ctx.allow_interspersed_args)
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            raise UsageFailure(error.format_message(), command=ctx.command_path) from error
        except Failure as error:
            raise type(error)(str(error), error.status, notes=error.notes, command=ctx.command_path) from error

    def invoke(self, ctx: click.Context) -> Any:
        assert self.callback is not None
        return ctx.invoke(self.callback, *ctx.params.pop("words", ()), **ctx.params)


def _argument_check(arguments: str, *, more: bool) -> Callable[..., tuple[str, ...]]:
    names = arguments.split()
    required = arguments.partition("[")[0].split()

    def check(context: click.Context, parameter: click.Parameter, words: tuple[str, ...]) -> tuple[str, ...]:
        if len(words) < len(required) and not context.resilient_parsing:
            raise Failure(f"missing argument {required[len(words)]}", BAD_ARGUMENTS)
        if len(words) > len(names) and not more:
            raise Failure(f"unexpected argument {words[len(names)]}", BAD_ARGUMENTS)
        for name, word in zip(names, words, strict=False):
            # Users, roles and locks are stored data, which must stay reachable under any name.
            if not name.startswith("NAME"):
                check_text(name, name, word)
        return words

    return check


def _complete_key(names: Sequence[str], context: click.Context, parameter: click.Parameter, typed: str) -> list[Any]:
    """Return keys of the cluster if the next of the arguments with these `names` is a key."""
    place = len(context.params.get("words") or ())
    if place >= len(names) or names[place].strip("[]") not in ("KEY", "RANGE_END", "PREFIX"):
        return []
    return keys(context, typed)


def _name(option: click.Parameter) -> str:
    return max(option.opts, key=len)


def _rewrite(arguments: Sequence[str], options: Sequence[click.Option], *, interspersed: bool) -> list[str]:
    """Return the arguments with all flags as `--name=value`, which click's parser knows.

    With `interspersed`, flags may follow the first positional argument. For a group that is the command's name, and the
    flags after it belong to the command.
    """
    known = {name: option for option in options for name in option.opts}
    out: list[str] = []
    rest = list(arguments)
    while rest:
        word = rest.pop(0)
        positional = not word.startswith("-") or word == "-"
        if word == "--" or (positional and not interspersed):
            return [*out, word, *rest]
        if positional:
            out.append(word)
            continue
        if word.startswith("--"):
            name, given, value = word.partition("=")
        else:
            name, given, value = word[:2], word[2:], word[2:].removeprefix("=")
        option = known.get(name)
        if option is None:
            raise UsageFailure(f"unknown flag {name}" + (f" in {word}" if given and word[1] != "-" else ""))
        if option.is_flag:
            # Only --help is a native click flag, and click refuses a value for it.
            out.append(name)
            continue
        if option.type is BOOL and not given.startswith("="):
            value = "true"
            if given:
                # -il stands for -i -l.
                rest.insert(0, "-" + given)
        elif not given:
            if not rest:
                raise UsageFailure(f"{name} needs a value")
            value = rest.pop(0)
        check_text(_name(option), option.metavar, value)
        out.append(f"{_name(option)}={value}")
    return out


class Line(Command):
    """Parses a line of the input of `txn` or `watch -i`. It has the flags of a command, but not the global ones."""

    def __init__(self, command: click.Command, *, without: Sequence[str] = ()) -> None:
        """Take the arguments and flags of `command`, except for the parameters named in `without`."""
        self._options = [one for one in command.params if isinstance(one, click.Option) and one.name not in without]
        (self._argument,) = (one for one in command.params if isinstance(one, click.Argument))
        super().__init__(command.name, arguments=None, params=self._options, add_help_option=False)
        self._context = click.Context(self)
        # click is slow, and most lines of a long input have the same flags.
        self._values = lru_cache(lambda flags: self.make_context(self.name, list(flags)).params)

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return self.params

    def parse(self, words: list[str]) -> tuple[tuple[str, ...], dict[str, Any]]:
        """Return the arguments, and the values of the flags by name.

        Raises:
            Failure: a flag or an argument is invalid.
        """
        rewritten = _rewrite(words, self._options, interspersed=True)
        end = rewritten.index("--") if "--" in rewritten else len(rewritten)
        flags = tuple(word for word in rewritten[:end] if word.startswith("--"))
        arguments = (*(word for word in rewritten[:end] if not word.startswith("--")), *rewritten[end + 1 :])
        values = dict(self._values(flags))
        assert self._argument.callback is not None
        return self._argument.callback(self._context, self._argument, arguments), values


class CommandGroup(click.Group, Command):
    """A group of commands. Without a command it prints its help."""

    command_class = Command
    group_class = type

    def __init__(self, name: str | None = None, **attributes: Any) -> None:
        attributes.setdefault("callback", _print_help)
        super().__init__(name, arguments=None, invoke_without_command=True, **attributes)

    def full_name(self, ctx: click.Context, word: str) -> str:
        """Expand an unambiguous abbreviation of a command's name, as etcdctl does. Return other words unchanged."""
        names = self.list_commands(ctx)
        matches = [name for name in names if name.startswith(word)]
        return matches[0] if len(matches) == 1 and word not in names else word

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, self._with_name_first(ctx, args))

    def _with_name_first(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the flags that are not the group's own to after the name of the command, as etcdctl does."""
        params = self.get_params(ctx)
        own = {name: one for one in params if isinstance(one, click.Option) for name in one.opts}
        wanted = 1 + sum(isinstance(one, click.Argument) for one in params)
        kept: list[str] = []
        moved: list[str] = []
        words: list[str] = []
        rest = list(args)
        while rest and rest[0] != "--" and len(words) < wanted:
            word = rest.pop(0)
            if not word.startswith("-") or word == "-":
                words.append(word)
                continue
            name = word.partition("=")[0] if word.startswith("--") else word[:2]
            flag = [word]
            if word == name and rest:
                option = own.get(name)
                if _takes_value(option) if option else self._is_value(ctx, name, rest[0]):
                    flag.append(rest.pop(0))
                elif not option and not rest[0].startswith("-"):
                    # It is about to precede another word, which a nested group could take for its value.
                    flag = [f"{word}=true"]
            (kept if name in own else moved).extend(flag)
        if len(words) < wanted or (moved and self.get_command(ctx, self.full_name(ctx, words[-1])) is None):
            return args
        return [*kept, *words, *moved, *rest]

    def _is_value(self, ctx: click.Context, flag: str, word: str) -> bool:
        """Return whether `word` is the value of a flag whose command is not known yet.

        etcdctl always assumes so, and therefore refuses `--prefix get KEY`. A value may well be the name of a command,
        as in `--data-dir backup`, so that counts only if the command has such a flag without a value.
        """
        if word.startswith("-"):
            return not word.lstrip("-")[:1].isalpha()
        return not _has_switch(ctx, self.get_command(ctx, self.full_name(ctx, word)), flag)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        args = [self.full_name(ctx, args[0]), *args[1:]]
        if not ctx.resilient_parsing and self.get_command(ctx, args[0]) is None:
            raise UsageFailure(f"unknown command {args[0]}", command=ctx.command_path)
        return super().resolve_command(ctx, args)


def _takes_value(option: click.Option) -> bool:
    return not option.is_flag and option.type is not BOOL


def _has_switch(ctx: click.Context, command: click.Command | None, flag: str) -> bool:
    """Return whether a command, or any below it, has a flag of this name that takes no value."""
    if command is None:
        return False
    if any(isinstance(one, click.Option) and flag in one.opts and not _takes_value(one) for one in command.params):
        return True
    return isinstance(command, click.Group) and any(
        _has_switch(ctx, command.get_command(ctx, name), flag) for name in command.list_commands(ctx)
    )


def _exit_with_help(context: click.Context, parameter: click.Parameter, wanted: bool) -> None:
    if wanted and not context.resilient_parsing:
        stdio.print_lines(context.get_help())
        context.exit()


def _print_help() -> None:
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        stdio.print_lines(context.get_help())
