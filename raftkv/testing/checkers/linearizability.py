"""A linearizability checker that uses neither revisions nor the log.

Each key is a register with put, get, delete and compare-and-swap, and is checked on its own, because linearizability is
a local property. The search is Wing and Gong's, with Lowe's cache of visited states: the set of operations done and the
value after them. An operation without an answer may take effect at any time after its request, or never.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

FOREVER = 1 << 62
MAX_STEPS = 300_000


@dataclass(slots=True)
class Access:
    """One operation on a register.

    `kind` is put, get, delete or cas. `returned` is `FOREVER` if there was no answer. `seen` is the answer: a value or
    None for get, and otherwise whether the key was deleted or swapped.
    """

    kind: str
    invoked: int
    returned: int
    value: bytes | None = None
    expected: bytes | None = None
    seen: bytes | bool | None = None

    def answer(self, returned: int, response: Any) -> None:
        """Record the response from the API."""
        self.returned = returned
        if self.kind == "get":
            self.seen = response.kvs[0].value if response.kvs else None
        elif self.kind == "delete":
            self.seen = response.deleted == 1
        elif self.kind == "cas":
            self.seen = response.succeeded


def linearizable(accesses: Sequence[Access], max_steps: int = MAX_STEPS) -> bool | None:
    """Whether the accesses to one key are linearizable; None if the search exceeds `max_steps`."""
    accesses = sorted(accesses, key=lambda access: access.invoked)
    # An unanswered get constrains nothing.
    accesses = [access for access in accesses if access.returned < FOREVER or access.kind != "get"]
    answered = sum(1 << number for number, access in enumerate(accesses) if access.returned < FOREVER)
    visited: set[tuple[int, bytes | None]] = set()
    stack: list[tuple[int, bytes | None]] = [(0, None)]
    while stack:
        done, value = stack.pop()
        if done & answered == answered:
            return True
        if (done, value) in visited:
            continue
        visited.add((done, value))
        if len(visited) > max_steps:
            return None
        stack += _next(accesses, done, value)
    return False


def _next(accesses: Sequence[Access], done: int, value: bytes | None) -> list[tuple[int, bytes | None]]:
    """Return the search states that follow from linearizing one more operation.

    `done` is the bit set of the operations linearized so far. An operation may be next if it began before any of the
    remaining ones returned.
    """
    found = []
    earliest = FOREVER
    number = (~done & (done + 1)).bit_length() - 1
    while number < len(accesses):
        access = accesses[number]
        if access.invoked > earliest:
            break
        if not done >> number & 1:
            earliest = min(earliest, access.returned)
            after = _effect(access, value)
            if after is not False:
                found.append((done | 1 << number, after))
        number += 1
    found.reverse()
    return found  # type: ignore[return-value]


def _effect(access: Access, value: bytes | None) -> bytes | bool | None:
    """Return the value after an operation, or False if the answer contradicts `value`."""
    answered = access.returned < FOREVER
    if access.kind == "put":
        return access.value
    if access.kind == "get":
        return value if access.seen == value else False
    if access.kind == "delete":
        if answered and access.seen != (value is not None):
            return False
        return None
    swaps = value is not None and value == access.expected
    if answered and access.seen != swaps:
        return False
    return access.value if swaps else value
