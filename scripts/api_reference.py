"""Prints the parts of the references of the Python API, from the docstrings. The pages call it through Cog."""

import functools
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import griffe

from raftkv.client import rpcs

type Definition = griffe.Object | griffe.Alias

_INTERNAL = (
    "LOST, NOUN, after, compacted, compare, end_with, fence, finish, grant, kept, next_response, of, outcome, "
    "rejected, request, result, scope, start, acquire"
)
"""Members of the client's classes that only its own modules use."""
_PUBLIC = ("Lock.acquire",)
"""The exceptions to `_INTERNAL`."""
_CONSTRUCTED = ("Client", "Get", "GetRange", "Put", "Delete", "Txn")
"""The client's classes that programs construct, besides dataclasses. Constructors of handles take private types."""
_SPECIAL = ("__enter__", "__exit__", "__aenter__", "__iter__", "__aiter__")
_WIDTH = 100


def client(names: str) -> None:
    """Describe names of `raftkv.client`, such as "Client.get Item"."""
    _print(block for name in names.split() for block in _client_name(name))


def module(name: str) -> None:
    """Describe a module and all its public names."""
    _print(_module(_raftkv()[name.removeprefix("raftkv.")]))


def rpc_table() -> None:
    """List the constants of `raftkv.client.rpcs`."""
    rows = ["| constant | method | request | response | repeatable |", "|---|---|---|---|---|"]
    for name, rpc in vars(rpcs).items():
        if isinstance(rpc, rpcs.Rpc):
            messages = f"`{rpc.request.__name__}` | `{rpc.response.__name__}`"
            rows.append(f"| `{name}` | `{rpc.path}` | {messages} | {'yes' if rpc.repeatable else 'no'} |")
    _print(["\n".join(rows)])


@functools.cache
def _raftkv() -> Definition:
    return griffe.load("raftkv", search_paths=[Path(__file__).parent.parent])


def _print(blocks: Iterable[str]) -> None:
    """Print paragraphs, with their examples in the format that `make lint` demands."""
    ruff = [sys.executable, "-m", "ruff", "format", "--stdin-filename", "reference.md"]
    text = subprocess.check_output(ruff, input="\n\n".join(filter(None, blocks)), encoding="utf-8")
    print(f"\n{text.strip()}\n")


def _client_name(name: str) -> Iterator[str]:
    found = _raftkv()[f"client.{name}"]
    if not found.is_class:
        yield from _entry("###", name, found)
        return
    hidden = {one for one in _INTERNAL.split(", ") if f"{name}.{one}" not in _PUBLIC}
    if name in ("Client", "Namespace"):
        # The page places their methods one by one.
        hidden = set(found.all_members)
    constructed = name in _CONSTRUCTED or ("dataclass" in found.labels and name != "BoundKey")
    yield from _class(found, hidden - {"__init__"} if constructed else hidden | {"__init__"})


def _module(found: griffe.Module) -> Iterator[str]:
    yield _text(found)
    own = [name for name, one in found.members.items() if not one.is_alias and one.docstring and not one.is_private]
    for name in map(str, found.exports or own):
        if found[name].is_class:
            yield from _class(found[name], {"__init__"} if _is_error(found[name]) else set())
        else:
            yield from _entry("###", name, found[name])


def _class(cls: griffe.Class, hidden: set[str]) -> Iterator[str]:
    members = {name: one for name, one in _members(cls).items() if name not in hidden}
    yield f"### {cls.name}"
    if constructor := members.pop("__init__", None):
        yield _signature(cls.name, constructor)
    yield _text(cls)
    if _is_error(cls):
        yield f"A subclass of {' and '.join(f'`{base}`' for base in cls.bases)}."
    yield _text(constructor) if constructor else ""
    if attributes := [_attribute(one) for one in members.values() if one.is_attribute]:
        yield from ("Attributes:", "\n".join(attributes))
    for name, one in members.items():
        if one.is_function and (one.docstring or name not in _SPECIAL):
            yield from _entry("####", f"{cls.name}.{name}", one)


def _members(cls: griffe.Class) -> dict[str, Any]:
    """Return the constructor and the public members, including inherited ones: most base classes are private."""
    members: dict[str, Any] = {}
    for base in [*reversed(cls.mro()), cls]:
        for name, one in base.members.items():
            is_public = not name.startswith("_") or name in ("__init__", *_SPECIAL)
            # The constructor of a dataclass has no line, and would repeat its attributes.
            if is_public and one.lineno and (one.docstring or not one.source.startswith("self.")):
                one.docstring = one.docstring or members.get(name, one).docstring
                members[name] = one
    return members


def _is_error(cls: griffe.Class) -> bool:
    return issubclass(griffe.dynamic_import(cls.path), Exception)


def _entry(level: str, name: str, found: Any) -> Iterator[str]:
    yield f"{level} {name}".replace("__", r"\_\_")
    if found.is_function:
        yield from (_signature(found.name, found), _text(found))
    else:
        yield _attribute(found)


def _attribute(found: griffe.Attribute | griffe.TypeAlias) -> str:
    """Return a field, property, constant or type alias as an item of a list."""
    # Other values are details of the implementation.
    shown = re.fullmatch(r"""[\d._-]+|b?'.*'|".*"|True|False|None|\(\)|Code\.\w+""", str(found.value or ""))
    annotation = getattr(found, "annotation", None)
    code = found.name + (f": {annotation}" if annotation else "") + (f" = {found.value}" if shown else "")
    return f"- `{code}`" + (f": {textwrap.indent(_text(found), '  ').lstrip()}" if found.docstring else "")


def _signature(name: str, function: griffe.Function) -> str:
    start = f"{'async ' if 'async' in function.labels else ''}{name}("
    parameters = function.signature(return_type=False).partition("(")[2].removesuffix(")")
    end = ")" if function.name == "__init__" else f") -> {function.returns}"
    if len(start + parameters + end) > _WIDTH:
        parameters = "\n    " + re.sub(r", (?=\*|\w+:)", ",\n    ", parameters) + ",\n"
    return f"```text\n{start}{parameters}{end}\n```"


def _text(found: Definition) -> str:
    """Return a docstring in the notation of CONTRIBUTING.md as Markdown."""
    blocks = []
    for block in re.split(r"\n\n(?=\S)|(?<=\S)\n\n(?=    )", found.docstring.value if found.docstring else ""):
        heading, _, rest = block.partition("\n")
        if heading in ("Args:", "Raises:"):
            items = re.sub(r"^(\w[\w., ]*):", r"- `\1`:", textwrap.dedent(rest), flags=re.MULTILINE)
            blocks.append(f"{heading.replace('Args', 'Arguments')}\n\n{items}")
        elif heading == "Example:" or heading.startswith("    "):
            language = "python" if heading == "Example:" else "text"
            blocks.append(f"```{language}\n{textwrap.dedent(block.removeprefix('Example:')).strip()}\n```")
        else:
            blocks.append(block)
    return "\n\n".join(blocks)
