"""A network of TCP proxies, which needs no privileges. `proxy_server` is the part that runs in the host process."""

import itertools
from collections import Counter
from collections.abc import Collection
from dataclasses import asdict, replace
from functools import partial

from raftkv.system.processes import lacks_proc
from raftkv.testing.addresses import Address, Ports
from raftkv.testing.host import Guest
from raftkv.testing.links import Link, MemberFactory, Undo
from raftkv.testing.messages import Callbacks, MessageRule, Selector, any_message
from raftkv.testing.process import MemberProcess
from raftkv.testing.proxy_server import ProxyServer


class Proxies:
    """`Links` made of proxies for both ports of each member. Only selectors make data wait for this process."""

    def __init__(self, seed: int, *, taps: bool = True) -> None:
        """Start the proxies. `seed` determines their random decisions.

        Without `taps`, data passes unread: faults of messages have no effect, and the members may be etcd's.

        Raises:
            OSError: this is Linux without /proc.
        """
        if lacks_proc():
            raise OSError("the proxies of a test cluster cannot tell the members apart without /proc: mount it")
        self._callbacks = Callbacks()
        self._numbers = itertools.count()
        self._final_counts: Counter[tuple[str, str]] = Counter()
        self._server = Guest(ProxyServer, seed, taps, listener=self._callbacks)

    def attach(self, name: str, create: MemberFactory) -> MemberProcess:
        own, proxies = self._server.call(ProxyServer.attach, name)
        address = Address(Ports(*own), proxies=Ports(*proxies), on_start=partial(self._set_process, name))
        member = self._callbacks.members[name] = create(address)
        return member

    def _set_process(self, name: str, pid: int) -> None:
        if not self._server.closed:
            self._server.call(ProxyServer.set_process, name, pid)

    def cut(self, links: Collection[Link]) -> Undo:
        return self._undoing(self._server.call(ProxyServer.cut, [*links]))

    def lose_packets(self, probability: float) -> Undo:
        return self._undoing(self._server.call(ProxyServer.lose_packets, probability))

    def delay(self, links: Collection[Link], seconds: float, jitter: float) -> Undo:
        """Delay each chunk of data by `seconds` and a random part of `jitter` seconds."""
        return self._undoing(self._server.call(ProxyServer.delay, [*links], seconds, jitter))

    def observe(self, observer: Selector) -> Undo:
        """Report all Raft messages."""
        return self._undoing(self._server.call(ProxyServer.observe, self._register(observer)))

    def add_rule(self, rule: MessageRule, where: Selector) -> Undo:
        """Apply a rule to the Raft messages for which `where` is true."""
        if where is not any_message:
            rule = replace(rule, selector=self._register(where))
        return self._undoing(self._server.call(ProxyServer.add_rule, asdict(rule)))

    def message_counts(self) -> Counter[tuple[str, str]]:
        """Return the number of affected messages by fate and kind."""
        if self._server.closed:
            return self._final_counts.copy()
        return Counter({(fate, kind): count for fate, kind, count in self._server.call(ProxyServer.message_counts)})

    def _register(self, function: Selector) -> int:
        number = next(self._numbers)
        self._callbacks.functions[number] = function
        return number

    def _undoing(self, number: int) -> Undo:
        return lambda: None if self._server.closed else self._server.call(ProxyServer.undo, number)

    def close(self) -> None:
        try:
            self._final_counts = self.message_counts()
        finally:
            self._server.close()
        if self._callbacks.error is not None:
            raise self._callbacks.error
