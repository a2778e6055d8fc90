"""A large /registry, made of copies of the objects that a real API server wrote.

Each copy has its own name, UIDs and times, so that a cache of rendered values helps no more than in a real cluster.
"""

import base64
import itertools
import json
import random
import re
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import NotAnObject, decode, identity
from raftkv.protocol.wire import varint

_UID = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?=Z|\.\d+Z)")
_SECONDS = 1_790_000_001
"""The Unix time that every time of a template has."""
_NUMBER = "-n0000000"
"""The end of the name of a template."""


def objects(export: Path, count: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield `count` keys with their values. The kinds of objects in the file of `raftctl export` take turns."""
    kinds: dict[str, list[tuple[bytes, bytes]]] = {}
    for kind, key, value in _templates(export):
        kinds.setdefault(kind, []).append((key, value))
    turns = itertools.cycle([itertools.cycle(templates) for templates in kinds.values()])
    generator = random.Random(0)
    for number in range(count):
        key, value = next(next(turns))
        name, seconds = b"-n%07d" % number, _SECONDS + 61 * number
        value = value.replace(_NUMBER.encode(), name).replace(varint(_SECONDS), varint(seconds))
        value = value.replace(_format(_SECONDS).encode(), _format(seconds).encode())
        yield key + name, _UID.sub(lambda _: str(uuid.UUID(int=generator.getrandbits(128))).encode(), value)


def _templates(export: Path) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the kind, the key and the value of each object, with placeholders of the same length as what they mark."""
    for record in map(json.loads, export.read_text().splitlines()[:-1]):
        stored = record["value"].encode() if "value" in record else base64.b64decode(record["value_base64"])
        try:
            shown = json.loads(_TIME.sub(_format(_SECONDS), json.dumps(decode(stored))))
        except NotAnObject:
            continue
        if identity(shown) is not None and "name" in shown["metadata"]:
            shown["metadata"]["name"] += _NUMBER
            yield shown["kind"], record["key"].encode(), encode(shown, stored)


def _format(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))
