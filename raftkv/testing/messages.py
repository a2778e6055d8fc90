"""Faults of single Raft messages. TCP delivers everything once and in order, so only a proxy can cause them.

The proxies run in the host process. `Callbacks` stays in the test process, with the test's observers and selectors.
"""

import asyncio
import base64
import random
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Literal, NamedTuple

from raftkv.pb import peer_pb2
from raftkv.raft import Message
from raftkv.testing.process import MemberProcess
from raftkv.testing.remote import Connection
from raftkv.transport.peer import codec

type Fate = Literal["delivered", "cut", "lost", "held", "duplicated", "late"]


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


type Selector = Callable[[Envelope], object]


def any_message(envelope: Envelope) -> bool:
    """Select every message."""
    return True


class Captured(NamedTuple):
    """A Raft message as the proxies see it, between two members with these names."""

    sender: str
    receiver: str
    wire: peer_pb2.Message
    serial: int
    """A number that no other message has, and that grows from one message to the next."""

    @property
    def kind(self) -> str:
        """The type of the message, as in `Envelope`."""
        return self.wire.WhichOneof("kind") or ""

    def pack(self) -> _Packed:
        """Return the message as JSON values."""
        return self.sender, self.receiver, base64.b64encode(self.wire.SerializeToString()).decode(), self.serial


type _Packed = tuple[str, str, str, int]
"""The fields of `Captured`, with the message in Base64."""


class Callbacks:
    """The observers and selectors of a test, which the proxies call by their numbers."""

    def __init__(self) -> None:
        self.members: dict[str, MemberProcess] = {}
        self.functions: dict[int, Selector] = {}
        self.error: BaseException | None = None
        """The first exception of a function."""
        self._held: dict[int, peer_pb2.Message] = {}
        """The messages that are held, so that observers get the same object again when one is released."""

    def selects(self, number: int, packed: _Packed) -> bool:
        """Return whether a selector is true of a message."""
        return self._call(number, self._unpack(packed, "delivered"))

    def report(self, numbers: list[int], packed: _Packed, fate: Fate) -> None:
        """Pass a message to these observers."""
        envelope = self._unpack(packed, fate)
        *_, serial = packed
        if fate == "held":
            self._held[serial] = envelope.wire
        else:
            self._held.pop(serial, None)
        for number in numbers:
            self._call(number, envelope)

    def catch_up(self) -> None:
        """Do nothing. The caller learns that its earlier reports have been handled."""

    def _unpack(self, packed: _Packed, fate: Fate) -> Envelope:
        sender, receiver, data, serial = packed
        wire = self._held.get(serial) or peer_pb2.Message.FromString(base64.b64decode(data))
        return Envelope(self.members[sender], self.members[receiver], wire, fate)

    def _call(self, number: int, envelope: Envelope) -> bool:
        try:
            return bool(self.functions[number](envelope))
        except BaseException as error:
            # Keep the error until the cluster closes. Raised here, a mistake in a test would break the connection, and
            # look like a fault of the network.
            self.error = self.error or error
            return False


@dataclass(eq=False)
class MessageRule:
    """A fault that gives messages this `fate`, each with this `probability`."""

    fate: Fate
    probability: float
    seconds: float = 0.0
    """Maximum delay of a late message."""
    exempt: tuple[str, ...] = ()
    """Kinds of messages to which the rule does not apply."""
    selector: int | None = None
    """Number of the function in `Callbacks` that selects the messages. None: all are selected."""
    held: list[Callable[[], None]] = field(default_factory=list)
    """For each held message, a function that releases it."""


class MessageRouter:
    """Applies rules to the messages of all streams and reports them. Belongs to the event loop of the proxies."""

    def __init__(self, rng: random.Random, is_cut: Callable[[str, str], bool], callbacks: Connection) -> None:
        self.rules: list[MessageRule] = []
        self.observers: list[int] = []
        """Numbers of functions in `Callbacks`."""
        self.counts: Counter[tuple[str, str]] = Counter()
        self._rng = rng
        self._is_cut = is_cut
        self._callbacks = callbacks
        self._sender = ThreadPoolExecutor(1)
        """Queues the calls of `Callbacks`, so that messages pass while the test process reads no reports."""

    def route(self, message: Captured, deliver: Callable[[], None]) -> None:
        """Apply cuts and rules to a message, and report it. `deliver` is called for each copy, when it is to arrive."""
        fate: Fate = "delivered"
        if self._is_cut(message.sender, message.receiver):
            fate = "cut"
            self.counts[fate, message.kind] += 1
        elif self._match("lost", message):
            fate = "lost"
        elif holding := self._match("held", message):
            fate = "held"
            holding.held.append(partial(self.route, message, deliver))
        else:
            twice = self._match("duplicated", message)
            for _ in range(2 if twice else 1):
                if late := self._match("late", message):
                    fate = "late"
                    asyncio.get_running_loop().call_later(self._rng.uniform(0, late.seconds), deliver)
                else:
                    deliver()
            fate = "duplicated" if twice else fate
        self.report(message, fate)

    def report(self, message: Captured, fate: Fate) -> None:
        """Pass a message to all observers, without waiting for them."""
        if self.observers:
            self._sender.submit(self._callbacks.notify, Callbacks.report, self.observers[:], message.pack(), fate)

    def wait_for_observers(self) -> None:
        """Wait until the observers have seen all messages so far. Any thread may call this."""
        self._sender.submit(self._callbacks.call, Callbacks.catch_up).exception()

    def close(self) -> None:
        """Wait for the observers, and end the thread that calls them. Call it after the last `route`."""
        self.wait_for_observers()
        self._sender.shutdown()

    def _match(self, fate: Fate, message: Captured) -> MessageRule | None:
        for rule in self.rules:
            if rule.fate == fate and self._selects(rule, message) and self._rng.random() < rule.probability:
                self.counts[fate, message.kind] += 1
                return rule
        return None

    def _selects(self, rule: MessageRule, message: Captured) -> bool:
        if message.kind in rule.exempt:
            return False
        if rule.selector is None:
            return True
        answer = self._sender.submit(self._callbacks.call, Callbacks.selects, rule.selector, message.pack())
        return bool(answer.result())
