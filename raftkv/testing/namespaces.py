"""Runs each member in its own network namespace, connected by a bridge. iptables drops packets to simulate faults.

The names of namespaces and interfaces contain the process ID, so that the next run can find and remove what a killed
run has left behind.
"""

import contextlib
import itertools
import os
import random
import re
import subprocess
import threading
from collections.abc import Collection

from raftkv.system import processes
from raftkv.testing.addresses import Address, Ports
from raftkv.testing.links import CLIENTS, MEMBERS, Link, MemberFactory, Undo
from raftkv.testing.process import MemberProcess

_PORTS = Ports(2379, 2380)
_TAG = "rkv"
_NET = "198.18"
"""Start of a block of addresses that is reserved for network benchmarks (RFC 2544)."""
_numbers = itertools.count()


def _run(*command: str, text: str = "") -> str:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=90, check=False)
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


def _new_name() -> str:
    """Return a name for a namespace or an interface, within Linux's limit of 15 characters."""
    return f"{_TAG}{os.getpid()}-{next(_numbers) % 10_000}"


class Namespaces:
    """`Links` made of a bridge and a namespace for each member. Clients stay in the namespace of the test."""

    def __init__(self) -> None:
        """Create the bridge.

        Raises:
            OSError: a program or a permission is missing.
        """
        self._bridge = _new_name()
        self._namespaces: dict[str, str] = {}
        self._rules: list[tuple[str, str]] = []
        """Active DROP rules: where each applies (a member's name or `MEMBERS`), and its chain and conditions."""
        self._lock = threading.Lock()
        try:
            _run("iptables-restore", "--version")
            _remove_leftovers()
            _run("ip", "link", "add", self._bridge, "type", "bridge")
            taken = _run("ip", "-4", "-o", "addr")
            # Choose a free subnet at random, because another run may be choosing at the same time.
            self._net = random.SystemRandom().choice(
                [f"{_NET}.{n}" for n in range(256) if f" {_NET}.{n}." not in taken]
            )
            self._addresses = {CLIENTS: f"{self._net}.254", MEMBERS: f"{self._net}.0/25"}
            _run("ip", "addr", "add", f"{self._addresses[CLIENTS]}/24", "dev", self._bridge)
            _run("ip", "link", "set", self._bridge, "up")
        except OSError as error:
            self.close()
            needs = "namespaces need root, ip and iptables on Linux"
            raise OSError(f"{error}: {needs}; otherwise use network='proxies'") from error

    def attach(self, name: str, create: MemberFactory) -> MemberProcess:
        return create(self.add_host(name))

    def add_host(self, name: str) -> Address:
        """Create a namespace on the bridge, and return its address."""
        with self._lock:
            space = self._namespaces[name] = _new_name()
            host = self._addresses[name] = f"{self._net}.{len(self._namespaces)}"
            _run("ip", "netns", "add", space)
            _run("ip", "link", "add", space, "type", "veth", "peer", "name", "eth0", "netns", space)
            _run("ip", "link", "set", space, "master", self._bridge, "up")
            _run("ip", "-n", space, "addr", "add", f"{host}/24", "dev", "eth0")
            _run("ip", "-n", space, "link", "set", "lo", "up")
            _run("ip", "-n", space, "link", "set", "eth0", "up")
            self._install({name})
        return Address(_PORTS, host, prefix=("ip", "netns", "exec", space))

    def cut(self, links: Collection[Link]) -> Undo:
        to_clients = [(source, f"OUTPUT -d {self._addresses[target]}") for source, target in links if target == CLIENTS]
        to_members = [(target, f"INPUT -s {self._addresses[source]}") for source, target in links if target != CLIENTS]
        return self._drop(to_clients + to_members)

    def lose_packets(self, probability: float) -> Undo:
        return self._drop([(MEMBERS, f"INPUT -m statistic --mode random --probability {probability:f}")])

    def _drop(self, rules: list[tuple[str, str]]) -> Undo:
        places = {place for place, _ in rules}

        def undo() -> None:
            with self._lock:
                for rule in rules:
                    self._rules.remove(rule)
                self._install(places)

        with self._lock:
            self._rules += rules
            self._install(places)
        return undo

    def _install(self, places: set[str]) -> None:
        """Replace the firewall rules of these members."""
        for name, space in self._namespaces.items():
            if places & {name, MEMBERS}:
                rules = "".join(f"-A {rule} -j DROP\n" for place, rule in self._rules if place in (name, MEMBERS))
                _run("ip", "netns", "exec", space, "iptables-restore", "-w", text=f"*filter\n{rules}COMMIT\n")

    def close(self) -> None:
        for space in self._namespaces.values():
            # The kernel removes a namespace and its link with a delay, so remove the link explicitly.
            for kind in ("link", "netns"):
                with contextlib.suppress(OSError):
                    _run("ip", kind, "del", space)
        with contextlib.suppress(OSError):
            _run("ip", "link", "del", self._bridge)


def _remove_leftovers() -> None:
    """Remove the namespaces and bridges of runs whose process no longer exists."""
    for kind, listing, pattern in (
        ("netns", _run("ip", "netns", "list"), rf"^({_TAG}(\d+)-\d+)\b"),
        ("link", _run("ip", "-o", "link", "show", "type", "bridge"), rf"^\d+: ({_TAG}(\d+)-\d+):"),
    ):
        for name, pid in re.findall(pattern, listing, re.MULTILINE):
            if not processes.process_exists(int(pid)):
                with contextlib.suppress(OSError):
                    _run("ip", kind, "del", name)
