"""An incident in which a few hosts misbehave among calm ones. A seed chooses what they do, their addresses and keys.

To practise finding them, run `python -m tests.support.incident SEED`. It starts three members, prints how to reach
them, and keeps up the load until Ctrl-C. With `--reveal`, it only prints the culprits. It needs Linux, where every
address in 127.0.0.0/8 is local.
"""

import argparse
import base64
import contextlib
import http.client
import json
import os
import random
import signal
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import Message

from raftkv.client import Put, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.v3lock_pb2 import LockRequest
from tests.support.load import http2
from tests.support.load.grpc_protocol import GRANT, KEEP_ALIVE, PUT, RANGE, SNAPSHOT, TXN, WATCH, unframe
from tests.support.programs.processes import Cluster, cluster
from tests.support.users import CHEAP, PASSWORD

KINDS = {
    "calls": ("lock-spinner", "poller", "json-poller", "renewer", "lock-waiter", "watch-churner", "progress-asker"),
    "writes": ("writer", "session-writer"),
    "written": ("filler",),
    "read": ("lister", "replayer", "snapshotter", "stream-lister"),
    "watchers": ("watcher-leaker",),
    "grants": ("lease-leaker",),
    "failures": ("trespasser", "stale-token"),
}
"""The kinds of culprits, by the measure of `raftctl top` that they lead."""
_PREFIXES = {
    "lock-spinner": "{}lock",
    "lock-waiter": "{}lock",
    "poller": "{}missing",
    "json-poller": "{}missing",
    "renewer": "(LeaseKeepAlive)",
    "progress-asker": "(Watch)",
    "snapshotter": "(Snapshot)",
    "session-writer": "session:",
    "filler": "{}state",
    "lease-leaker": "",
    "trespasser": "/forbidden{}",
}
"""The key or prefix of a kind, if it is not its whole folder."""
_CALLS = 600
"""Calls that a culprit of "calls" makes to each member in one round."""
CALM_HOSTS = 20
LEAKED_WATCHERS = 100
"""Number of watchers that the culprit has at each member."""
_USERS = ("billing", "catalog", "checkout", "gateway", "mailer", "search")
_RESOURCES = ("pods", "configmaps", "secrets", "events", "leases", "services", "jobs")
_NAMESPACES = ("shop", "blog", "ci", "media", "staging")
_LOCK, _RANGE_STREAM = "/v3lockpb.Lock/Lock", "/etcdserverpb.KV/RangeStream"
_CANCEL = (8).to_bytes(4)
"""The error code of HTTP/2 with which a client gives up a call."""
_HOLDER_LEASE, _WAITER_LEASE = 1, 2
_FOLDER_BYTES = 200_000
"""Size of the values that a culprit of "read" finds in its folder."""
_STREAM_BATCH = 200
"""Maximum number of requests on one stream."""
_BATCH = 50
"""Maximum number of concurrent calls of a host."""


class Host(NamedTuple):
    """A client, and the prefix or the key that it uses."""

    address: str
    user: str
    prefix: str


def choose_kinds(seed: int) -> list[str]:
    """Return a kind for "calls", one for "read", and one each for three other measures."""
    rng = random.Random(seed)
    others = rng.sample([measure for measure in KINDS if measure not in ("calls", "read")], 3)
    return [rng.choice(KINDS[measure]) for measure in ("calls", "read", *others)]


def measure_of(kind: str) -> str:
    """Return the measure that a kind of culprit leads."""
    return next(measure for measure, kinds in KINDS.items() if kind in kinds)


def choose_hosts(seed: int, kinds: Sequence[str]) -> tuple[dict[str, Host], list[Host]]:
    """Return the culprit of each kind, and the calm hosts. Calm hosts have the same users as the culprits."""
    rng, count = random.Random(seed), len(kinds) + CALM_HOSTS
    folders = rng.sample([f"/registry/{kind}/{space}/" for kind in _RESOURCES for space in _NAMESPACES], count)
    numbers = rng.sample(range(2, 255), count)
    hosts = [Host(f"127.0.0.{n}", rng.choice(_USERS), folder) for n, folder in zip(numbers, folders, strict=True)]
    # Only root may save a snapshot, and a stale token names no user.
    users = {"snapshotter": "root", "stale-token": ""}
    culprits = {
        kind: Host(host.address, users.get(kind, host.user), _PREFIXES.get(kind, "{}").format(host.prefix))
        for kind, host in zip(kinds, hosts, strict=False)
    }
    return culprits, hosts[len(kinds) :]


class Incident:
    """Enables authentication on a cluster, and plays its clients. Each of them uses all members."""

    def __init__(self, members: Cluster, seed: int, kinds: Sequence[str]) -> None:
        self.culprits, self._calm = choose_hosts(seed, kinds)
        """The host of each kind of culprit."""
        self._members = members
        self._tokens: dict[str, str] = {}
        with members.client() as client:
            for lease in (_HOLDER_LEASE, _WAITER_LEASE):
                client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=86_400))
            for kind, host in self.culprits.items():
                if measure_of(kind) == "read":
                    client.txn(then=[Put(f"{host.prefix}{n}", os.urandom(_FOLDER_BYTES // 100)) for n in range(100)])
                elif kind.startswith("lock-"):
                    client.put(host.prefix + f"/{_HOLDER_LEASE}" * (kind == "lock-waiter"), "", lease=_HOLDER_LEASE)
            client.auth.add_role("app")
            client.auth.grant_permission("app", "readwrite", b"/registry/", b"/registry0")
            client.auth.grant_permission("app", "readwrite", b"session:", b"session;")
            for user in ("root", *_USERS):
                client.auth.add_user(user, PASSWORD)
                client.auth.grant_role(user, "root" if user == "root" else "app")
            client.auth.enable()
        self.log_in()

    def log_in(self) -> None:
        """Fetch new tokens for all users."""
        with self._members.client() as client:
            self._tokens = {user: client.auth.authenticate(user, PASSWORD) for user in ("root", *_USERS)}

    def _connections(self, host: Host, path: str) -> Iterator[http2.Connection]:
        for member in self._members.serving_members():
            token = self._tokens.get(host.user, "stale.1")
            yield http2.Connection(f"http://{member.endpoint}", path, source=host.address, token=token)

    def _call(self, host: Host, path: str, requests: Sequence[Message], *, gives_up: bool = False) -> int:
        """Send the requests to each member on a new connection, and return the bytes of their responses.

        With `gives_up`, cancel each call as soon as it has begun.
        """
        received = 0
        for connection in self._connections(host, path):
            with contextlib.closing(connection):
                for start in range(0, len(requests), _BATCH):
                    batch = [one.SerializeToString() for one in requests[start : start + _BATCH]]
                    waiting = {connection.queue([one], last=True) for one in batch}
                    connection.flush()
                    while waiting:
                        frames = connection.receive()
                        assert all(one.kind != http2.RST_STREAM or one.stream not in waiting for one in frames)
                        done = {one.stream for one in frames if gives_up or one.flags & http2.END_STREAM} & waiting
                        for stream in done if gives_up else ():
                            connection.socket.sendall(http2.encode_frame(http2.RST_STREAM, 0, stream, _CANCEL))
                        waiting -= done
                        received += sum(len(one.payload) for one in frames)
        return received

    def _stream(self, host: Host, path: str, requests: Sequence[Message], until: Callable[[list[bytes]], bool]) -> None:
        """Send the requests to each member on streams, and read each stream `until` its responses suffice."""
        for connection in self._connections(host, path):
            with contextlib.closing(connection):
                for start in range(0, len(requests), _STREAM_BATCH):
                    _open_stream(connection, requests[start : start + _STREAM_BATCH], until)

    def _post(self, host: Host, path: str, body: object, count: int) -> None:
        """Make a call through the JSON gateway of each member `count` times."""
        for member in self._members.serving_members():
            connection = http.client.HTTPConnection(member.endpoint, timeout=60, source_address=(host.address, 0))
            with contextlib.closing(connection):
                for _ in range(count):
                    connection.request("POST", path, json.dumps(body), {"Authorization": self._tokens[host.user]})
                    assert json.load(connection.getresponse())["header"]

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Keep the watchers of all hosts during the block. Their keys never change, so they need no reader."""
        leakers = [host for kind, host in self.culprits.items() if kind == "watcher-leaker"]
        counts = dict.fromkeys(leakers, LEAKED_WATCHERS) | dict.fromkeys(self._calm, 1)
        with contextlib.ExitStack() as stack:
            for host, count in counts.items():
                requests = [_watch(key=f"{host.prefix}watched-{n}".encode()) for n in range(count)]
                for connection in self._connections(host, WATCH):
                    stack.callback(connection.close)
                    _open_stream(connection, requests, _at_least(count))
            yield

    def load(self) -> None:
        """Let every host make its calls once."""
        for host in self._calm:
            self._call(host, PUT, _puts(host, 3))
            self._call(host, RANGE, [pb.RangeRequest(**_interval(host))] * 5)
            self._call(host, GRANT, [pb.LeaseGrantRequest(TTL=3600)])
        for kind, host in self.culprits.items():
            self.misbehave(kind, host)

    def misbehave(self, kind: str, host: Host) -> None:
        """Let a culprit make its calls once."""
        key, listing = host.prefix.encode(), pb.RangeRequest(**_interval(host))
        match kind:
            case "lock-spinner":
                is_free = pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=0)
                take = pb.RequestOp(request_put=pb.PutRequest(key=key))
                self._call(host, TXN, [pb.TxnRequest(compare=[is_free], success=[take])] * _CALLS)
            case "lock-waiter":
                self._call(host, _LOCK, [LockRequest(name=key, lease=_WAITER_LEASE)] * _CALLS, gives_up=True)
            case "poller":
                self._call(host, RANGE, [pb.RangeRequest(key=key)] * _CALLS)
            case "json-poller":
                self._post(host, "/v3/kv/range", {"key": base64.b64encode(key).decode()}, _CALLS)
            case "renewer":
                renewals = [pb.LeaseKeepAliveRequest(ID=_WAITER_LEASE)] * _CALLS
                self._stream(host, KEEP_ALIVE, renewals, _at_least(_STREAM_BATCH))
            case "watch-churner":
                self._stream(host, WATCH, [_watch(**_interval(host))] * _CALLS, _at_least(_STREAM_BATCH))
            case "progress-asker":
                # Requests for progress may share a response, so the second watcher marks their end.
                asks = [pb.WatchRequest(progress_request=pb.WatchProgressRequest())] * (_STREAM_BATCH - 2)
                batch = [_watch(key=b"/registry/idle"), *asks, _watch(key=b"/registry/idle")]
                self._stream(host, WATCH, batch * (_CALLS // _STREAM_BATCH), _has_two_watchers)
            case "writer" | "session-writer" | "trespasser" | "stale-token":
                self._call(host, PUT, _puts(host, 200))
            case "filler":
                self._call(host, PUT, [pb.PutRequest(key=key, value=bytes(15_000))] * 60)
            case "lister" | "stream-lister":
                self._call(host, RANGE if kind == "lister" else _RANGE_STREAM, [listing] * 30)
            case "replayer":
                replays = [_watch(**_interval(host), start_revision=1)] * 30
                self._stream(host, WATCH, replays, lambda responses: sum(map(len, responses)) > 30 * _FOLDER_BYTES)
            case "snapshotter":
                # The store may grow, so a fixed number of snapshots would take ever longer.
                left = 30 * _FOLDER_BYTES * len(self._members.members)
                while left > 0:
                    left -= self._call(host, SNAPSHOT, [pb.SnapshotRequest()])
            case "lease-leaker":
                self._call(host, GRANT, [pb.LeaseGrantRequest(TTL=3600)] * 100)


def _puts(host: Host, count: int) -> list[pb.PutRequest]:
    return [pb.PutRequest(key=f"{host.prefix}{n}".encode(), value=bytes(100)) for n in range(count)]


def _interval(host: Host) -> dict[str, Any]:
    return {"key": host.prefix.encode(), "range_end": f"{host.prefix[:-1]}0".encode()}


def _watch(**fields: Any) -> pb.WatchRequest:
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields))


def _at_least(count: int) -> Callable[[list[bytes]], bool]:
    return lambda responses: len(responses) >= count


def _has_two_watchers(responses: list[bytes]) -> bool:
    return sum(pb.WatchResponse.FromString(one).created for one in responses) == 2


def _open_stream(
    connection: http2.Connection, requests: Sequence[Message], until: Callable[[list[bytes]], bool]
) -> None:
    stream, rest = connection.request([one.SerializeToString() for one in requests], last=False), b""
    responses: list[bytes] = []
    while not until(responses):
        data = [one.payload for one in connection.receive() if (one.kind, one.stream) == (http2.DATA, stream)]
        messages, rest = unframe(b"".join([rest, *data]))
        responses += messages


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int)
    parser.add_argument("--reveal", action="store_true", help="print the culprits of the seed, and exit")
    arguments = parser.parse_args()
    kinds = choose_kinds(arguments.seed)
    if arguments.reveal:
        for kind, host in choose_hosts(arguments.seed, kinds)[0].items():
            print(measure_of(kind), kind, *host)
        return
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        contextlib.suppress(KeyboardInterrupt),
        tempfile.TemporaryDirectory() as directory,
        cluster(Path(directory), 3, *CHEAP) as members,
    ):
        incident = Incident(members, arguments.seed, kinds)
        with incident.watching():
            incident.load()
            print(f"export RAFTCTL_ENDPOINTS={members.endpoints} RAFTCTL_USER='root:{PASSWORD}'", flush=True)
            while True:
                time.sleep(5)
                incident.log_in()
                incident.load()


if __name__ == "__main__":
    main()
