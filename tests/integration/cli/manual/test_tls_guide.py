"""An operator types the commands of docs/tls.md into bash, while an application writes.

Guarantees: safe-rollouts.
"""

import contextlib
import itertools
import os
import shutil
import socket
import ssl
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, OutcomeUnknown, Unavailable
from raftkv.testing import until
from tests.support.guides import Shell, commands
from tests.support.programs import stand_in
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import ETCDCTL, environment

pytestmark = pytest.mark.etcd
PORTS = ("client", "peer")
ADD = """raftctl cluster add d=127.0.0.1:23706 --folder-only
distribute
raftkv --config-file machines/d/raftkv.yaml 2> d.log &
raftctl cluster add d=127.0.0.1:23706"""
MOVE = "kill $!; wait $!\n" + ADD.replace("add d=127.0.0.1:23706", "move d=127.0.0.1:23708")


@contextlib.contextmanager
def writing(client: Client) -> Iterator[dict[str, int]]:
    """Put new keys until the end of the block. Yield the revisions of those that are acknowledged."""
    acknowledged: dict[str, int] = {}
    stop = threading.Event()

    def write() -> None:
        for key in (f"/shop/orders/{number}" for number in itertools.count()):
            if stop.wait(0.05):
                return
            try:
                acknowledged[key] = client.put(key, key)
            except (OutcomeUnknown, Unavailable) as error:
                # An overloaded machine may cause an election.
                print("not acknowledged:", error)

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(write)
        try:
            yield acknowledged
        finally:
            stop.set()
            done.result()


def served_certificate(port: int, identity: Path, trust: Path) -> str | None:
    """Connect with the certificate in one folder and the CAs in another. Return the server's; None if it refuses."""
    context = ssl.create_default_context(cafile=trust / "ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(identity / "tls.crt", identity / "tls.key")
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection(("127.0.0.1", port), CALL_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as secured,
        contextlib.suppress(ssl.SSLError, ConnectionError),
    ):
        secured.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        if secured.recv(1):
            return ssl.DER_cert_to_PEM_cert(secured.getpeercert(binary_form=True))
    return None


@pytest.mark.timeout(400)
def test_from_nothing_to_new_cas_without_losing_a_write(tmp_path: Path) -> None:
    path = stand_in.search_path(os.path.dirname(sys.executable), os.path.dirname(ETCDCTL), os.defpath)
    variables = environment(PATH=path, RAFTCTL_COMMAND_TIMEOUT="60s", ETCDCTL_COMMAND_TIMEOUT="60s")
    folders, first = tmp_path / "raftkv-cluster", tmp_path / "first"
    *steps, (stop, _) = commands("tls.md")
    steps += [(command, None) for command in (ADD, MOVE)]
    renewal = next(number for number, (command, _) in enumerate(steps) if "cluster renew" in command)

    def follow(command: str, printed: str | None) -> None:
        output = shell.run(command)
        assert printed is None or output == printed

    def listeners() -> Iterator[tuple[int, Path, str]]:
        """Yield each port of the founders, its current files, and a folder that it should admit."""
        for offset, (name, port) in enumerate(itertools.product("abc", PORTS)):
            caller = "users/shop" if port == "client" else "members/a/peer"
            yield int(shell.port_prefix) * 100 + offset, folders / "members" / name / port, caller

    with contextlib.ExitStack() as stack:
        shell = stack.enter_context(contextlib.closing(Shell(tmp_path, variables)))
        for step in steps[:renewal]:
            follow(*step)
        shutil.copytree(folders, first)
        shop = stack.enter_context(Client(credentials=folders / "users/shop", timeout=CALL_SECONDS))

        with writing(shop) as acknowledged:
            for number, step in enumerate(steps[renewal:]):
                before = shutil.copytree(folders, tmp_path / f"before-{number}")
                follow(*step)
                # Open connections would hide a fault. Machines get their folders in any order, so both versions work.
                for (port, own, caller), version in itertools.product(listeners(), (before, folders)):
                    assert served_certificate(port, version / caller, version / caller) == (own / "tls.crt").read_text()
                if "cluster revoke" in step[0]:
                    assert not any(served_certificate(port, tmp_path / "stolen", own) for port, own, _ in listeners())
                count = len(acknowledged)
                until(lambda count=count: len(acknowledged) > count, "the application writes")

        for port, own, caller in listeners():
            assert not served_certificate(port, first / caller, own), "an old CA is still trusted"
            assert bool(served_certificate(port, folders / "users/root", own)) == (own.name == "client")
        members = shop.admin.members(linearizable=True)
        assert sorted(one.name for one in members if not one.is_learner) == ["a", "b", "c", "d"]
        for endpoint in (folders / "users/shop/endpoints").read_text().strip().split(","):
            with Client(endpoint, credentials=folders / "users/shop", timeout=CALL_SECONDS) as client:
                stored = {one.key: one.revision for one in client.scan("/shop/orders/")}
            assert acknowledged.items() <= stored.items()
        print(len(acknowledged), "writes were acknowledged")

        # The application's client predates the new CAs, and must reach every member without a restart.
        for endpoint in shop.endpoints:
            shop.admin.status(endpoint)
        shell.run(stop)
        shell.run("! grep Traceback *.log")
