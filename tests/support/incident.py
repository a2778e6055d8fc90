"""An incident in which a few hosts misbehave among calm ones. A seed chooses their addresses, users and keys.

To practise finding them, run `python -m tests.support.incident SEED`. It starts three members, prints how to reach
them, and keeps up the load until Ctrl-C. With `--reveal`, it only prints the culprits. It needs Linux, where every
address in 127.0.0.0/8 is local.
"""

import argparse
import contextlib
import random
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from raftkv.client import Put
from raftkv.pb import rpc_pb2 as pb
from tests.support.load import http2
from tests.support.load.grpc_protocol import GRANT, PUT, RANGE, WATCH, unframe
from tests.support.programs.processes import Cluster, cluster
from tests.support.users import PASSWORD

FIVE = ("writes", "written", "read", "watchers", "grants")
"""The measures of `raftctl top` that have a culprit by default. The sixth is "failures"."""
CALM_HOSTS = 20
LEAKED_WATCHERS = 100
"""Number of watchers that the culprit has at each member."""
_USERS = ("billing", "catalog", "checkout", "gateway", "mailer", "search")
_RESOURCES = ("pods", "configmaps", "secrets", "events", "leases", "services", "jobs")
_NAMESPACES = ("shop", "blog", "ci", "media", "staging")
_PATHS = (PUT, RANGE, GRANT, WATCH)
_BATCH = 50
"""Maximum number of concurrent calls of a host."""


class Host(NamedTuple):
    """A client, and the prefix or the key that it uses."""

    address: str
    user: str
    prefix: str


def choose_hosts(seed: int, measures: Sequence[str] = FIVE) -> tuple[dict[str, Host], list[Host]]:
    """Return the culprit of each measure, and the calm hosts. Calm hosts have the same users as the culprits."""
    rng, count = random.Random(seed), len(measures) + CALM_HOSTS
    folders = rng.sample([f"/registry/{kind}/{space}/" for kind in _RESOURCES for space in _NAMESPACES], count)
    numbers = rng.sample(range(2, 255), count)
    hosts = [Host(f"127.0.0.{n}", rng.choice(_USERS), folder) for n, folder in zip(numbers, folders, strict=True)]
    culprits = dict(zip(measures, hosts, strict=False))
    # One value is rewritten, leases have no key, and the calls that fail lack a permission.
    for measure, prefix in (("written", "{}state"), ("grants", ""), ("failures", "/forbidden{}")):
        if host := culprits.get(measure):
            culprits[measure] = host._replace(prefix=prefix.format(host.prefix))
    return culprits, hosts[len(measures) :]


class Incident:
    """Enables authentication on a cluster, and plays its clients. Each of them uses all members."""

    def __init__(self, members: Cluster, seed: int, measures: Sequence[str] = FIVE) -> None:
        self.culprits, self._calm = choose_hosts(seed, measures)
        self._members = members
        self._tokens: dict[str, str] = {}
        with members.client() as client:
            client.txn(then=[Put(f"{self.culprits['read'].prefix}item-{n}", bytes(2000)) for n in range(100)])
            client.auth.add_role("app")
            client.auth.grant_permission("app", "readwrite", b"/registry/", b"/registry0")
            for user in ("root", *_USERS):
                client.auth.add_user(user, PASSWORD)
                client.auth.grant_role(user, "root" if user == "root" else "app")
            client.auth.enable()
        self.log_in()

    def log_in(self) -> None:
        """Fetch new tokens for all users."""
        with self._members.client() as client:
            self._tokens = {user: client.auth.authenticate(user, PASSWORD) for user in _USERS}

    def _connections(self, host: Host) -> Iterator[http2.Connection]:
        for member in self._members.serving_members():
            url = f"http://{member.endpoint}"
            yield http2.Connection(url, *_PATHS, source=host.address, token=self._tokens[host.user])

    def _call(
        self, host: Host, path: str, requests: Sequence[pb.PutRequest | pb.RangeRequest | pb.LeaseGrantRequest]
    ) -> None:
        """Send the requests to each member on a new connection, and wait for all responses."""
        for connection in self._connections(host):
            with contextlib.closing(connection):
                for start in range(0, len(requests), _BATCH):
                    batch = [one.SerializeToString() for one in requests[start : start + _BATCH]]
                    waiting = {connection.queue([one], last=True, method=_PATHS.index(path)) for one in batch}
                    connection.flush()
                    while waiting:
                        frames = connection.receive()
                        assert all(one.kind != http2.RST_STREAM or one.stream not in waiting for one in frames)
                        waiting -= {one.stream for one in frames if one.flags & http2.END_STREAM}

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Keep the watchers of all hosts during the block. Their keys never change, so they need no reader."""
        counts = {self.culprits["watchers"]: LEAKED_WATCHERS} | dict.fromkeys(self._calm, 1)
        with contextlib.ExitStack() as stack:
            for host, count in counts.items():
                keys = (f"{host.prefix}watched-{n}".encode() for n in range(count))
                requests = [pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)) for key in keys]
                for connection in self._connections(host):
                    stack.callback(connection.close)
                    connection.queue(
                        [one.SerializeToString() for one in requests], last=False, method=_PATHS.index(WATCH)
                    )
                    connection.flush()
                    data = b""
                    while len(unframe(data)[0]) < count:
                        data += b"".join(one.payload for one in connection.receive() if one.kind == http2.DATA)
            yield

    def load(self) -> None:
        """Let every host make its calls once."""

        def puts(host: Host, count: int) -> list[pb.PutRequest]:
            return [pb.PutRequest(key=f"{host.prefix}item-{n}".encode(), value=bytes(100)) for n in range(count)]

        def listing(host: Host) -> pb.RangeRequest:
            return pb.RangeRequest(key=host.prefix.encode(), range_end=f"{host.prefix[:-1]}0".encode())

        grant = pb.LeaseGrantRequest(TTL=3600)
        for host in self._calm:
            self._call(host, PUT, puts(host, 3))
            self._call(host, RANGE, [listing(host)] * 5)
            self._call(host, GRANT, [grant])
        for measure, host in self.culprits.items():
            if measure in ("writes", "failures"):
                self._call(host, PUT, puts(host, 200))
            elif measure == "written":
                self._call(host, PUT, [pb.PutRequest(key=host.prefix.encode(), value=bytes(15_000))] * 60)
            elif measure == "read":
                self._call(host, RANGE, [listing(host)] * 30)
            elif measure == "grants":
                self._call(host, GRANT, [grant] * 100)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("--reveal", action="store_true", help="print the culprits of the seed, and exit")
    arguments = parser.parse_args()
    if arguments.reveal:
        for measure, host in choose_hosts(arguments.seed)[0].items():
            print(measure, *host)
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        contextlib.suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory() as directory,
        cluster(Path(directory), 3) as members,
    ):
        incident = Incident(members, arguments.seed)
        with incident.watching():
            incident.load()
            print(f"export RAFTCTL_ENDPOINTS={members.endpoints} RAFTCTL_USER='root:{PASSWORD}'", flush=True)
            while True:
                time.sleep(10)
                incident.log_in()
                incident.load()


if __name__ == "__main__":
    main()
