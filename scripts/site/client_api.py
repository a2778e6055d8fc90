"""Generates the client's reference. Its page places names with lines such as `<!-- client: Client.get Item -->`."""

import dataclasses
import re

from raftkv import client

_MARKER = re.compile(r"^<!-- client: (.+) -->$", re.MULTILINE)
_INTERNAL = (
    "LOST, NOUN, after, compacted, compare, fence, finish, grant, kept, of, outcome, rejected, request, result, scope, "
    "start, acquire"
)
"""Members that only the client's own modules use."""
_PUBLIC = ("Lock.acquire", "Schedule.start")
"""The exceptions to `_INTERNAL`."""
_CONSTRUCTED = ("Client", "Get", "GetRange", "Put", "Delete", "Txn")


def filled(page: str) -> str:
    """Return a page with the descriptions that it asks for.

    Raises:
        ValueError: the page leaves out a public name. Sphinx itself reports one that appears twice.
    """
    placed = set(" ".join(_MARKER.findall(page)).split())
    # The page includes the module `codecs` as a whole.
    public = {name for name in client.__all__ if not name.startswith("Async")} - {"codecs", "Codec"}
    public |= {f"Client.{name}" for name in dir(client.Client) if not name.startswith("_")}
    if placed and public - placed:
        raise ValueError(f"add {', '.join(sorted(public - placed))} to docs/reference/client-api.md")
    return _MARKER.sub(lambda line: "\n".join(map(_block, line[1].split())), page)


def _block(name: str) -> str:
    return f"```{{eval-rst}}\n.. currentmodule:: raftkv.client\n\n{_directive(name)}\n```\n"


def _directive(name: str) -> str:
    owner, _, member = name.partition(".")
    found = getattr(client, owner)
    if member:
        return f".. auto{'property' if isinstance(getattr(found, member), property) else 'method'}:: {name}"
    if not isinstance(found, type):
        return f".. py:data:: {name}"
    if issubclass(found, Exception):
        return f".. autoexception:: {name}()\n   :show-inheritance:"
    # Programs never construct handles, whose constructors take private types.
    constructed = name in _CONSTRUCTED or (dataclasses.is_dataclass(found) and name not in ("BoundKey", "JobInfo"))
    lines = [f".. autoclass:: {name}"] if constructed else [f".. autoclass:: {name}()", ":class-doc-from: class"]
    if name not in ("Client", "Namespace"):
        hidden = ", ".join(one for one in _INTERNAL.split(", ") if f"{name}.{one}" not in _PUBLIC)
        lines += [
            ":members:",
            ":undoc-members:",
            ":inherited-members: object, tuple, Mapping",
            ":special-members: __enter__, __exit__",
            f":exclude-members: {hidden}",
        ]
    return "\n   ".join(lines)
