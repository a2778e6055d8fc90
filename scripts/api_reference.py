"""Update the references of the Python API from the docstrings, or check that they are up to date (--check).

A page places names with a line such as `<!-- client: Client.get Item -->` or `<!-- module: raftkv.embed -->`. Their
descriptions follow that line, up to `<!-- end -->`.
"""

import ast
import copy
import functools
import importlib
import inspect
import itertools
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import is_dataclass
from pathlib import Path
from typing import NamedTuple

from raftkv import client
from raftkv.client import rpcs
from scripts.generated import write_or_check

PAGES = Path(__file__).parent.parent / "docs" / "reference"
_PART = re.compile(r"^<!-- (client|module|table): (.+) -->\n(?:(?:(?!<!--).*\n)*<!-- end -->\n)?", re.MULTILINE)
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


class Definition(NamedTuple):
    """A statement that defines a name, and its docstring."""

    node: ast.stmt
    text: str


def main() -> int:
    """Replace the generated parts of the pages, and return the exit status."""
    placed = set(" ".join(names for _, names in _PART.findall((PAGES / "client-api.md").read_text())).split())
    # The page includes the module `codecs` as a whole.
    public = {name for name in client.__all__ if not name.startswith("Async")} - {"codecs", "Codec"}
    public |= {f"Client.{name}" for name in dir(client.Client) if not name.startswith("_")}
    if public - placed:
        sys.exit(f"add {', '.join(sorted(public - placed))} to docs/reference/client-api.md")
    return max([write_or_check(page, _updated(page)) for page in sorted(PAGES.glob("*-api.md"))])


def _updated(page: Path) -> str:
    """Return the new text of a page, with its examples in the format that `make lint` demands."""
    ruff = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(page)]
    return subprocess.check_output(ruff, input=_PART.sub(_part, page.read_text()), encoding="utf-8")


def _part(marker: re.Match[str]) -> str:
    describe = {"client": _client_name, "module": _module, "table": _rpcs}[marker[1]]
    blocks = [block for name in marker[2].split() for block in describe(name) if block]
    return "\n\n".join([f"<!-- {marker[1]}: {marker[2]} -->", *blocks, "<!-- end -->\n"])


def _client_name(name: str) -> Iterator[str]:
    owner, _, member = name.partition(".")
    found = getattr(client, owner)
    if member:
        yield from _entry("###", name, _members(found)[member])
    elif not isinstance(found, type):
        yield from _entry("###", name, _lookup(client.__name__, name))
    else:
        constructed = name in _CONSTRUCTED or (is_dataclass(found) and name != "BoundKey")
        hidden = {one for one in _INTERNAL.split(", ") if f"{name}.{one}" not in _PUBLIC}
        # The page places the methods of these two one by one.
        hidden = set(_members(found)) if name in ("Client", "Namespace") else hidden
        yield from _class(found, hidden - {"__init__"} if constructed else hidden | {"__init__"})


def _module(name: str) -> Iterator[str]:
    module = importlib.import_module(name)
    yield _markdown(inspect.getdoc(module) or "")
    own = [one for one, found in _definitions(_source(name).body).items() if found.text and not one.startswith("_")]
    for one in getattr(module, "__all__", own):
        if isinstance(found := getattr(module, one), type):
            yield from _class(found, {"__init__"} if issubclass(found, Exception) else set())
        else:
            yield from _entry("###", one, _lookup(name, one))


def _rpcs(_: str) -> Iterator[str]:
    rows = ["| constant | method | request | response | repeatable |", "|---|---|---|---|---|"]
    for name, rpc in vars(rpcs).items():
        if isinstance(rpc, rpcs.Rpc):
            messages = f"`{rpc.request.__name__}` | `{rpc.response.__name__}`"
            rows.append(f"| `{name}` | `{rpc.path}` | {messages} | {'yes' if rpc.repeatable else 'no'} |")
    yield "\n".join(rows)


def _class(cls: type, hidden: set[str]) -> Iterator[str]:
    name = cls.__name__
    members = {one: found for one, found in _members(cls).items() if one not in hidden}
    yield f"### {name}"
    if constructor := members.pop("__init__", None):
        yield _signature(name, constructor.node)
    yield _markdown(_lookup(cls.__module__, name).text)
    if issubclass(cls, Exception):
        yield f"A subclass of {' and '.join(f'`{base.__name__}`' for base in cls.__bases__)}."
    yield _markdown(constructor.text) if constructor else ""
    if attributes := [_attribute(one, found) for one, found in members.items() if not _is_function(found.node)]:
        yield from ("Attributes:", "\n".join(attributes))
    for one, found in members.items():
        if _is_function(found.node) and (found.text or one not in _SPECIAL):
            yield from _entry("####", f"{name}.{one}", found)


def _entry(level: str, name: str, found: Definition) -> Iterator[str]:
    yield f"{level} {name}".replace("__", r"\_\_")
    if _is_function(found.node):
        yield from (_signature(name.rpartition(".")[2], found.node), _markdown(found.text))
    else:
        yield _attribute(name.rpartition(".")[2], found)


def _attribute(name: str, found: Definition) -> str:
    """Return a field, property or constant as an item of a list."""
    kind = getattr(found.node, "annotation", None) or getattr(found.node, "returns", None)
    value = ast.unparse(found.node).partition(" = ")[2] if isinstance(found.node, ast.Assign | ast.AnnAssign) else ""
    # Other values are details of the implementation.
    shown = re.fullmatch(r"""[\d._-]+|b?'.*'|".*"|True|False|None|\(\)|Code\.\w+""", value)
    code = name + (f": {ast.unparse(kind)}" if kind else "") + (f" = {value}" if shown else "")
    return f"- `{code}`" + (f": {textwrap.indent(_markdown(found.text), '  ').lstrip()}" if found.text else "")


def _signature(name: str, node: ast.stmt) -> str:
    assert isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    arguments = copy.copy(node.args)
    arguments.args = [one for one in arguments.args if one.arg not in ("self", "cls")]
    arguments.posonlyargs = [one for one in arguments.posonlyargs if one.arg not in ("self", "cls")]
    text = re.sub(r"(?<=\S)=", " = ", ast.unparse(arguments))
    start = f"{'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}{name}("
    end = f") -> {ast.unparse(node.returns)}" if node.returns and node.name != "__init__" else ")"
    if len(start + text + end) > _WIDTH:
        text = "\n    " + re.sub(r", (?=\*|\w+:)", ",\n    ", text) + ",\n"
    return f"```text\n{start}{text}{end}\n```"


def _markdown(docstring: str) -> str:
    """Convert a docstring in the notation of CONTRIBUTING.md."""
    blocks = []
    for block in re.split(r"\n\n(?=\S)|(?<=\S)\n\n(?=    )", docstring):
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


def _is_function(node: ast.stmt) -> bool:
    if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        return False
    return not any(ast.unparse(one).endswith(("property", ".setter")) for one in node.decorator_list)


def _members(cls: type) -> dict[str, Definition]:
    """Return the constructor and the public members, including inherited ones: most base classes are private."""
    members: dict[str, Definition] = {}
    for base in reversed([one for one in cls.__mro__ if one.__module__.startswith("raftkv.")]):
        node = _lookup(base.__module__, base.__name__).node
        assert isinstance(node, ast.ClassDef)
        own = _definitions(node.body)
        if "__init__" in own and isinstance(constructor := own["__init__"].node, ast.FunctionDef):
            assigned = _definitions(constructor.body).items()
            own |= {name.removeprefix("self."): one for name, one in assigned if name.startswith("self.") and one.text}
        for name, found in own.items():
            if not name.startswith("_") or name in ("__init__", *_SPECIAL):
                members[name] = found._replace(text=found.text or members.get(name, found).text)
    return members


def _lookup(module: str, name: str) -> Definition:
    """Return the definition of a name of a module, following its imports."""
    if found := _definitions(_source(module).body).get(name):
        return found
    imports = (node for node in ast.walk(_source(module)) if isinstance(node, ast.ImportFrom))
    return _lookup(next(str(node.module) for node in imports if name in [one.name for one in node.names]), name)


def _definitions(body: list[ast.stmt]) -> dict[str, Definition]:
    found: dict[str, Definition] = {}
    for node, following in itertools.zip_longest(body, body[1:]):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                if (text := ast.get_docstring(node)) or node.name not in found:
                    found[node.name] = Definition(node, text or "")
            case ast.AnnAssign(target=target) | ast.Assign(targets=[target]):
                value = getattr(following, "value", None) if isinstance(following, ast.Expr) else None
                text = inspect.cleandoc(str(value.value)) if isinstance(value, ast.Constant) else ""
                found[ast.unparse(target)] = Definition(node, text)
    return found


@functools.cache
def _source(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(importlib.import_module(module)))


if __name__ == "__main__":
    sys.exit(main())
