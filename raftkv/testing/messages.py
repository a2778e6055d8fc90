"""Faults of single Raft messages. TCP delivers everything once and in order, so only a proxy can cause them."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Literal

from raftkv.pb import peer_pb2
from raftkv.raft import Message
from raftkv.testing.process import MemberProcess
from raftkv.transport.peer import codec

Fate = Literal["delivered", "cut", "lost", "held", "duplicated", "late"]


@dataclass(frozen=True)
class Envelope:
    """A Raft message on its way from one member to another."""

    sender: MemberProcess
    receiver: MemberProcess
    wire: peer_pb2.Message
    fate: Fate = "delivered"
    """What the proxy does with the message. A held message is reported again when it is released."""

    @property
    def kind(self) -> str:
        """The type of the message, such as `heartbeat`, `request_vote` or `append_entries_response`."""
        return self.wire.WhichOneof("kind") or ""

    @cached_property
    def message(self) -> Message:
        """The decoded message, one of the classes in `raftkv.raft.messages`."""
        return codec.decode(self.wire)

    @property
    def dropped(self) -> bool:
        """Whether the message never arrives."""
        return self.fate in ("cut", "lost")


Selector = Callable[[Envelope], object]


def any_message(envelope: Envelope) -> bool:
    """Select every message."""
    return True


@dataclass(eq=False)
class MessageRule:
    """A fault that gives each message selected by `where` this `fate`, with this `probability`.

    `seconds` is the maximum delay of a late message.
    """

    fate: Fate
    probability: float
    where: Selector
    seconds: float = 0.0
    held: list[Callable[[], None]] = field(default_factory=list)
    """For each held message, a function that releases it."""


class MessageRouter:
    """Applies rules to the messages of all streams and reports them. Belongs to the event loop of the proxies."""

    def __init__(self, rng: random.Random, is_cut: Callable[[str, str], bool]) -> None:
        self.rules: list[MessageRule] = []
        self.observers: list[Selector] = []
        self.counts: Counter[tuple[str, str]] = Counter()
        self.error: Exception | None = None
        """The first exception of an observer or a selector."""
        self._rng = rng
        self._is_cut = is_cut

    def route(self, envelope: Envelope, deliver: Callable[[], None]) -> None:
        """Apply cuts and rules to a message, and report it. `deliver` is called for each copy, when it is to arrive."""
        fate: Fate = "delivered"
        if self._is_cut(envelope.sender.name, envelope.receiver.name):
            fate = "cut"
            self.counts[fate, envelope.kind] += 1
        elif self._match("lost", envelope):
            fate = "lost"
        elif holding := self._match("held", envelope):
            fate = "held"
            holding.held.append(partial(self.route, envelope, deliver))
        else:
            twice = self._match("duplicated", envelope)
            for _ in range(2 if twice else 1):
                if late := self._match("late", envelope):
                    fate = "late"
                    asyncio.get_running_loop().call_later(self._rng.uniform(0, late.seconds), deliver)
                else:
                    deliver()
            fate = "duplicated" if twice else fate
        self.report(envelope, fate)

    def report(self, envelope: Envelope, fate: Fate) -> None:
        """Pass a message to all observers."""
        for observer in self.observers:
            self._call(observer, Envelope(envelope.sender, envelope.receiver, envelope.wire, fate))

    def _match(self, fate: Fate, envelope: Envelope) -> MessageRule | None:
        for rule in self.rules:
            if rule.fate == fate and self._call(rule.where, envelope) and self._rng.random() < rule.probability:
                self.counts[fate, envelope.kind] += 1
                return rule
        return None

    def _call(self, function: Selector, envelope: Envelope) -> object:
        try:
            return function(envelope)
        except Exception as error:
            # Keep the error until the cluster closes. Raised here, a mistake in a test would break the connection, and
            # look like a fault of the network.
            self.error = self.error or error
            return None
