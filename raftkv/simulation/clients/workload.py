"""The clients of a run: random operations on a few keys at random members, all of them recorded.

A client performs one operation after another. If it receives no answer, it does not know the outcome and continues with
another operation. Watchers, lease holders and lock users are clients too. In some runs, half of them behave like etcd's
Go client (`go_client`).
"""

import asyncio
import random
from collections import deque
from collections.abc import Coroutine
from typing import Any

from google.protobuf.message import Message

from raftkv.load.policy import PATIENCE_SECONDS
from raftkv.pb import rpc_pb2, v3lock_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.simulation.clients import go_client
from raftkv.simulation.clients.members import Operator
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import MEMBER_CHANGES
from raftkv.simulation.world.calls import WINDOW_BYTES, ClientCall, Metadata, OnEnd, OnMessage
from raftkv.simulation.world.codecs import require
from raftkv.testing.checkers.history import ClientOperation, FirstAnswer, History, WatchRecord, WatchSegment, marked
from raftkv.testing.checkers.linearizability import Access
from raftkv.testing.checkers.responses import LOGGED
from raftkv.testing.workload.operations import Operation, RandomOperations, random_key
from raftkv.transport.grpc.framing import PREFIX_BYTES

_KV = "/etcdserverpb.KV/"
_AUTH = "/etcdserverpb.Auth/"
_LEASE = "/etcdserverpb.Lease/"
RPCS: dict[str, tuple[str, Any]] = {
    "put": (_KV + "Put", rpc_pb2.PutResponse),
    "json-put": (_KV + "Put", rpc_pb2.PutResponse),
    "delete": (_KV + "DeleteRange", rpc_pb2.DeleteRangeResponse),
    "txn": (_KV + "Txn", rpc_pb2.TxnResponse),
    "read-txn": (_KV + "Txn", rpc_pb2.TxnResponse),
    "range": (_KV + "Range", rpc_pb2.RangeResponse),
    "range-stream": (_KV + "RangeStream", rpc_pb2.RangeStreamResponse),
    "compact": (_KV + "Compact", rpc_pb2.CompactionResponse),
    "grant": (_LEASE + "LeaseGrant", rpc_pb2.LeaseGrantResponse),
    "revoke": (_LEASE + "LeaseRevoke", rpc_pb2.LeaseRevokeResponse),
    "lock": ("/v3lockpb.Lock/Lock", v3lock_pb2.LockResponse),
    "unlock": ("/v3lockpb.Lock/Unlock", v3lock_pb2.UnlockResponse),
}
"""Path and response of each kind of operation."""
KEEP_ALIVE = _LEASE + "LeaseKeepAlive"
WATCH = "/etcdserverpb.Watch/Watch"

CROWDS = (30, 100)
"""Possible numbers of operations that `Clients.crowd` starts."""
CROWD_NUMBER = 300
"""Lowest number of the short-lived clients that faults and probes start."""
PROBE_SECONDS = 1.0
"""Timeout of each put that finds out whether the cluster accepts writes again."""


class Clients:
    """All clients of a run."""

    def __init__(self, cluster: SimulatedCluster, history: History) -> None:
        self.cluster = cluster
        self.history = history
        self.stopping = False
        """Whether clients must end after their current operation."""
        self.probed = False
        """Whether the put of the last `probe` has been acknowledged."""
        self.operator: Operator | None = None
        self.tasks: list[asyncio.Task[None]] = []
        """All clients except watchers."""
        self.watchers: dict[RandomWatcher, asyncio.Task[None]] = {}
        self.accesses: dict[bytes, list[Access]] = {}
        self.revision = 1
        """Newest revision that any client has seen."""
        self.leases: list[int] = []
        self.final_revision = 0
        """Last revision of the run, or 0 while it is unknown. Watchers end when they have reached it."""

    def run(self, client: Coroutine[Any, Any, None]) -> None:
        """Run a client, or a part of one, in the background."""
        self.tasks.append(self.cluster.client_loop.create_task(client))

    def start(self) -> None:
        """Start all clients. Call it in their event loop."""
        options = self.cluster.options
        self.cluster.on_replica.arm(self._reconnect)
        for number in range(options.clients):
            self.run(RandomClient(self, number).run())
        for number in range(options.watchers):
            self.watch(100 + number)
        for number in range(options.lockers):
            self.run(Locker(self, 200 + number, json=options.json).run())
        for number in range(options.renewers):
            self.run(Renewer(self, 250 + number).run())
        for number in range(options.listers):
            self.run(Lister(self, 270 + number).run())
        for number in range(options.agents):
            self.run(Agent(self, 280 + number).run())
        if options.json:
            self.run(JsonClient(self, 290, json=True).run())
            self.watch(291, json=True)
        if options.go_clients:
            self.run(Writer(self, 292).run())
        if options.roles:
            self.run(RoleClient(self, 260).run())
        if MEMBER_CHANGES in options.faults:
            self.operator = Operator(self.cluster)
            self.run(self.operator.run())

    def _reconnect(self, member: int) -> None:
        cluster, committed_index = self.cluster, len(self.cluster.invariants.committed)

        def start() -> None:
            if not self.stopping:
                self.run(Reconnector(self, CROWD_NUMBER + len(self.tasks)).run(member, committed_index))

        # Use a separate event, because the caller is in the middle of an iteration of the member's loop.
        cluster.scheduler.after(0.0, cluster.client_loop.run_in, start)

    def crowd(self, rng: random.Random, seconds: float) -> None:
        """Start many concurrent operations, at random times within `seconds`. Call it in the event loop."""
        for _ in range(rng.choice(CROWDS)):
            client = RandomClient(self, CROWD_NUMBER + len(self.tasks))
            self.run(client.run_once(rng.random() * seconds))

    def watch(self, number: int, *, json: bool = False) -> None:
        """Start a watcher at the first revision. Call it in the event loop."""
        watcher = RandomWatcher(self, number, json=json)
        self.watchers[watcher] = self.cluster.client_loop.create_task(watcher.run())

    def purge(self) -> None:
        """Start `RandomClient.purge`. Call it in the event loop."""
        self.run(RandomClient(self, CROWD_NUMBER + len(self.tasks)).purge())

    def read_everything(self, member: int) -> None:
        """Start a serializable read of all keys at a member. Call it in the event loop."""
        self.run(RandomClient(self, CROWD_NUMBER + len(self.tasks)).read_everything(member))

    def probe(self) -> None:
        """Put a key at one member after another, until one acknowledges it. Call it in the event loop."""
        self.probed = False
        self.run(RandomClient(self, CROWD_NUMBER + len(self.tasks)).probe())

    def note_revision(self, revision: int) -> None:
        """Record the revision of a response."""
        self.revision = max(self.revision, revision)

    def watch_until(self, revision: int) -> None:
        """Let the watchers end once they have received everything up to this revision."""
        self.final_revision = revision

    def stop(self) -> None:
        """Make all clients end after their current operation."""
        self.stopping = True
        if self.operator is not None:
            self.operator.stop()


class _Client:
    def __init__(self, clients: Clients, number: int, *, json: bool = False) -> None:
        self.clients = clients
        self.number = number
        self.json = json
        """Whether it uses the JSON gateway, except for the operations that are marked: JSON has no unknown fields."""
        self.cluster = clients.cluster
        self.rng = random.Random(f"{self.cluster.options.seed}/client/{number}")
        self.caller = self.cluster.caller(-1 - number)
        self.member = self.cluster.any_member(self.rng)
        self.go_headers: Metadata = ()
        """The metadata of each call, if it behaves like etcd's Go client."""
        if self.cluster.options.go_clients and not json and number % 2 == 0:
            self.go_headers = (*go_client.HEADERS, *self.rng.choice(((), (), (), (go_client.REQUIRE_LEADER,))))

    def now(self) -> int:
        return self.cluster.scheduler.now

    async def call(self, kind: str, request: Message, timeout: float = 5.0) -> ClientOperation:
        """Perform and record an operation, whatever its outcome."""
        if kind == "range" and self.cluster.options.range_streams and not self.json and self.rng.random() < 0.4:
            kind = "range-stream"
        operation = self._begin(kind, request)
        if self.go_headers:
            operation = await self._call_like_go(operation, timeout)
        else:
            await self._attempt(operation, timeout)
        operation.returned = self.now()
        if not (operation.ok or operation.refused) or self.rng.random() < 0.1:
            self.member = self.cluster.any_member(self.rng)
        return operation

    def _begin(self, kind: str, request: Message) -> ClientOperation:
        operations = self.clients.history.operations
        operations.append(ClientOperation(len(operations) + 1, self.number, self.member, kind, request, self.now()))
        return operations[-1]

    async def _attempt(
        self, operation: ClientOperation, timeout: float, metadata: Metadata = ()
    ) -> go_client.Failure | None:
        """Send the request of an operation once, and record the answer. Return the failure, if any."""
        kind, request = operation.kind, operation.request
        encoded = marked(request, operation.number) if kind in LOGGED else request.SerializeToString()
        path, response = RPCS[kind]
        json, split = self.json and kind not in LOGGED, self.cluster.options.split_requests
        answer, failure = b"", None
        try:
            answer = await self.caller.call(
                operation.member, path, [encoded], timeout, metadata=metadata, json=json, split=split
            )
            decoded = response.FromString(answer)
            operation.response = decoded.range_response if kind == "range-stream" else decoded
        except (StatusError, ConnectionError) as error:
            failure = error
        operation.error = failure if isinstance(failure, StatusError) else None
        self.cluster.scheduler.note(operation.number, len(answer))
        return failure

    async def _call_like_go(self, operation: ClientOperation, timeout: float) -> ClientOperation:
        """Repeat an operation at one member after another, as far as Go's client does. Return the last one recorded.

        The attempts have the same number, so the log shows if two of them take effect (I21). Only a call that Go
        repeats whatever its effect, such as the grant of a lease, becomes a new operation.
        """
        path, _ = RPCS[operation.kind]
        call = go_client.GoCall(path, self.go_headers, timeout, self.rng)
        while failure := await self._attempt(operation, call.seconds_left(), call.metadata()):
            if not await call.tries_again(failure, len(self.cluster.in_service)):
                break
            numbers = self.cluster.in_service
            self.member = next((number for number in numbers if number > operation.member), numbers[0])
            if go_client.assumes_no_effect(path, failure):
                operation.member = self.member
            else:
                operation.returned = self.now()
                operation = self._begin(operation.kind, operation.request)
        return operation

    def open_stream(self, path: str, on_message: OnMessage, on_end: OnEnd) -> ClientCall:
        """Open a stream to the current member."""
        return ClientCall(self.caller, self.member, path, on_message, on_end, metadata=self.go_headers, json=self.json)

    async def grant(self, ttl: int) -> int:
        """Request a lease with a time to live (s). Return its ID, or 0 if there was no answer."""
        operation = await self.call("grant", rpc_pb2.LeaseGrantRequest(TTL=ttl))
        return operation.response.ID if operation.ok else 0

    async def renew(self, lease_id: int, timeout: float = 2.0) -> int:
        """Renew a lease once. Return its time to live (s), or 0 if it has expired or there was no answer."""
        asked = self.now()
        request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        answer = await self.caller.try_call(
            self.member, KEEP_ALIVE, request, timeout, json=self.json, metadata=self.go_headers
        )
        if answer is None:
            self.member = self.cluster.any_member(self.rng)
            return 0
        ttl = rpc_pb2.LeaseKeepAliveResponse.FromString(answer).TTL
        if ttl:
            self.clients.history.renewals.append((lease_id, asked, ttl))
        return ttl


class RandomClient(_Client):
    """Performs random operations."""

    def __init__(self, clients: Clients, number: int, *, json: bool = False) -> None:
        super().__init__(clients, number, json=json)
        options = self.cluster.options
        self.operations = RandomOperations(
            client=number,
            rng=self.rng,
            observed=clients,
            call=self.call,
            now=self.now,
            refused=lambda operation: operation.refused,
            keys=options.keys,
            registers=options.registers,
            value_bytes=options.value_bytes,
        )

    async def run(self) -> None:
        """Perform operations until `Clients.stop`."""
        options, operations = self.cluster.options, self.operations
        pause = options.clients / options.rate
        weights: dict[Operation, int] = {
            self._put: 26,
            operations.get: 16,
            operations.get_range: 10,
            operations.txn: 12,
            operations.delete: 6,
            operations.access_register: 22,
            self._lease: 6,
            operations.read_txn: 3,
            operations.compact: options.compactions,
        }
        methods = [method for method, weight in weights.items() for _ in range(weight)]
        while not self.clients.stopping:
            await asyncio.sleep(self.rng.expovariate(1 / pause))
            await self.rng.choice(methods)()

    async def run_once(self, seconds: float) -> None:
        """Perform a single operation after a delay."""
        await asyncio.sleep(seconds)
        operations = self.operations
        if not self.clients.stopping:
            await self.rng.choice((self._put, self._put, operations.txn, operations.get_range, operations.delete))()

    async def read_everything(self, member: int) -> None:
        """Read all keys at a member. The read is serializable, so it can run while an entry is half applied."""
        self.member = member
        await self.call("range", rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", serializable=True))

    async def probe(self) -> None:
        """Put a key until that is acknowledged, or until `Clients.stop`."""
        clients, attempts = self.clients, 0
        while not clients.probed and not clients.stopping:
            numbers = self.cluster.in_service
            self.member, attempts = numbers[attempts % len(numbers)], attempts + 1
            clients.probed = (await self.call("put", rpc_pb2.PutRequest(key=b"probe"), PROBE_SECONDS)).ok
            await asyncio.sleep(0.05)

    async def purge(self) -> None:
        """Delete many keys, compact at that revision, and start a watcher at the first revision.

        The server cancels that watcher, which then resumes at the compacted revision.
        """
        deletion = await self.call("delete", rpc_pb2.DeleteRangeRequest(key=b"k/", range_end=b"k0"))
        if deletion.ok:
            await self.call("compact", rpc_pb2.CompactionRequest(revision=deletion.response.header.revision))
            if not self.clients.stopping:
                self.clients.watch(self.number)

    async def _put(self) -> None:
        operation = await self.operations.put(self.clients.leases[-4:])
        if operation.ok:
            self.clients.note_revision(operation.response.header.revision)

    async def _lease(self) -> None:
        """Request a lease, keep it alive for a while, and then revoke it or let it expire."""
        rng = self.rng
        lease_id = await self.grant(rng.choice((2, 3, 5, 8)))
        if not lease_id:
            return
        self.clients.leases.append(lease_id)
        if rng.random() < 0.7:
            self.clients.run(self._keep_alive(lease_id, rng.randrange(1, 8), rng.random() < 0.3))

    async def _keep_alive(self, lease_id: int, times: int, revoke: bool) -> None:
        for _ in range(times):
            await asyncio.sleep(0.7)
            if self.clients.stopping:
                return
            await self.renew(lease_id)
        if revoke:
            await self.call("revoke", rpc_pb2.LeaseRevokeRequest(ID=lease_id))


class JsonClient(RandomClient):
    """Reads, writes and renews leases through the JSON gateway."""

    async def run(self) -> None:
        """Perform operations until `Clients.stop`."""
        reads = (self.operations.get, self.operations.get_range, self.operations.read_txn)
        methods = (*reads, self._lease, self._put_and_read, self._put_and_read)
        while not self.clients.stopping:
            await asyncio.sleep(self.rng.expovariate(3.0))
            await self.rng.choice(methods)()

    async def _put_and_read(self) -> None:
        """Check a put by reading its revision, because it cannot be recognized in the log."""
        request = rpc_pb2.PutRequest(key=b"json", value=self.operations.value())
        put = await self.call("json-put", request)
        if put.ok:
            read = await self.call("range", rpc_pb2.RangeRequest(key=b"json", revision=put.response.header.revision))
            written = [(request.value, put.response.header.revision)]
            found = [(kv.value, kv.mod_revision) for kv in read.response.kvs] if read.ok else written
            require(found == written, "/v3/kv/put", "names a revision that does not have its value")


class Writer(RandomClient):
    """Starts puts without waiting for earlier ones, as a Go program does for its own requests.

    It is fast only while a put is overdue. Calls of every age are then waiting when an outage ends, at little cost.
    """

    PAUSE_SECONDS = 0.5
    OVERDUE_PAUSE_SECONDS = 0.05

    async def run(self) -> None:
        """Put keys until `Clients.stop`."""
        while not self.clients.stopping:
            first = self._start_put()
            await asyncio.sleep(self.rng.uniform(0.5, 1.0) * self.PAUSE_SECONDS)
            while not first.done() and not self.clients.stopping:
                self._start_put()
                await asyncio.sleep(self.rng.expovariate(1 / self.OVERDUE_PAUSE_SECONDS))

    def _start_put(self) -> asyncio.Task[None]:
        self.clients.run(self._put())
        return self.clients.tasks[-1]


class Locker(_Client):
    """Acquires a lock now and then, and writes while it holds it."""

    async def run(self) -> None:
        """Use locks until `Clients.stop`."""
        while not self.clients.stopping:
            await asyncio.sleep(self.rng.expovariate(0.5))
            await self._hold()

    async def _hold(self) -> None:
        lease_id = await self.grant(self.rng.choice((2, 4)))
        if not lease_id or self.clients.stopping:
            return
        self._held = lease_id
        self.clients.run(self._keep_alive(lease_id))
        name = b"lock/%d" % self.rng.randrange(2)
        lock = await self.call("lock", v3lock_pb2.LockRequest(name=name, lease=lease_id), 6.0)
        if lock.ok:
            await self._write(lock.response.key)
            if self.rng.random() < 0.5:
                await self.call("unlock", v3lock_pb2.UnlockRequest(key=lock.response.key))
        self._held = 0
        if self.rng.random() < 0.5:
            await self.call("revoke", rpc_pb2.LeaseRevokeRequest(ID=lease_id))

    async def _write(self, key: bytes) -> None:
        for _ in range(self.rng.randrange(1, 4)):
            holds = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, result=rpc_pb2.Compare.GREATER)
            put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"guarded", value=key))
            await self.call("txn", rpc_pb2.TxnRequest(compare=[holds], success=[put]))
            await asyncio.sleep(self.rng.random() * 0.5)

    async def _keep_alive(self, lease_id: int) -> None:
        while self._held == lease_id and not self.clients.stopping:
            await self.renew(lease_id)
            await asyncio.sleep(0.5)


class Lister(_Client):
    """Sends equal ranges in bursts, as the agents of a fleet do. Other clients write inside and outside the range."""

    async def run(self) -> None:
        """List keys until `Clients.stop`."""
        rng = self.rng
        while not self.clients.stopping:
            await asyncio.sleep(rng.random())
            request = rpc_pb2.RangeRequest(key=b"k/001", range_end=b"k/004")
            if rng.random() < 0.2:
                # Round the revision, so that later bursts repeat it, also after a compaction.
                request.revision = max(1, self.clients.revision // 32 * 32)
            await asyncio.gather(*[self._list(request, rng.choice((0.0, 0.02 * rng.random()))) for _ in range(3)])

    async def _list(self, request: rpc_pb2.RangeRequest, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await self.call("range", request)


class Renewer(_Client):
    """Keeps a short lease alive at a single member, and so notices late that this member no longer leads."""

    async def run(self) -> None:
        """Renew leases until `Clients.stop`."""
        member = self.member
        while not self.clients.stopping:
            lease_id = await self.grant(2)
            gone = not lease_id
            while not gone and not self.clients.stopping:
                await asyncio.sleep(0.2 + 0.3 * self.rng.random())
                self.member = member
                gone = await self.renew(lease_id, timeout=0.6) == 0 and self.rng.random() < 0.2


class Agent(_Client):
    """Renews a lease on one stream, at about the same moments as all other agents."""

    PERIOD_SECONDS = 1.25

    async def run(self) -> None:
        """Renew leases until `Clients.stop`."""
        while not self.clients.stopping:
            if lease_id := await self.grant(3):
                await self._keep_alive(lease_id)
            await asyncio.sleep(0.1)

    async def _keep_alive(self, lease_id: int) -> None:
        """Renew a lease until its stream ends or it has expired, without waiting for the responses."""
        asked: deque[int] = deque()
        ended = asyncio.Event()

        def on_message(message: bytes) -> None:
            if ttl := rpc_pb2.LeaseKeepAliveResponse.FromString(message).TTL:
                self.clients.history.renewals.append((lease_id, asked.popleft(), ttl))
            else:
                ended.set()
                stream.close()

        stream = self.open_stream(KEEP_ALIVE, on_message, lambda code, details: ended.set())
        try:
            while not ended.is_set() and not self.clients.stopping:
                asked.append(self.now())
                stream.send(rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
                phase = asyncio.get_running_loop().time() % self.PERIOD_SECONDS
                await asyncio.sleep(self.PERIOD_SECONDS - phase + 0.001 + 0.1 * self.rng.random())
        finally:
            stream.close()


class Reconnector(_Client):
    """Reads and watches at a member as soon as that has opened its data, in ways that need no quorum."""

    TIMEOUT_SECONDS = 10.0

    async def run(self, member: int, committed_index: int) -> None:
        """Make both calls at once, and record their revisions. `committed_index` is that at the member's start."""
        watching = asyncio.Event()

        def record(kind: str, header: rpc_pb2.ResponseHeader) -> None:
            self.clients.history.first_answers.append(FirstAnswer(member, kind, committed_index, header.revision))

        def on_message(message: bytes) -> None:
            record("watch", rpc_pb2.WatchResponse.FromString(message).header)
            watching.set()

        stream = ClientCall(self.caller, member, WATCH, on_message, lambda code, details: watching.set())
        stream.send(rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"none")).SerializeToString())
        timer = asyncio.get_running_loop().call_later(self.TIMEOUT_SECONDS, watching.set)
        request = rpc_pb2.RangeRequest(key=b"none", serializable=True).SerializeToString()
        path, _ = RPCS["range"]
        answer = await self.caller.try_call(member, path, request, self.TIMEOUT_SECONDS)
        if answer is not None:
            record("serializable range", rpc_pb2.RangeResponse.FromString(answer).header)
        await watching.wait()
        timer.cancel()
        stream.close()


class RoleClient(_Client):
    """Adds and deletes roles: the cheapest change to the users and roles of a cluster, since it hashes no password."""

    async def run(self) -> None:
        """Change roles until `Clients.stop`."""
        rng = self.rng
        while not self.clients.stopping:
            await asyncio.sleep(rng.expovariate(1.5))
            role = f"role {rng.randrange(3)}"
            # Often add and then delete the role. The set of roles then does not show whether these entries were applied
            # once or twice.
            which = rng.random()
            if which < 0.7:
                await self._change("RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
            if which > 0.4:
                await self._change("RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role=role))

    async def _change(self, method: str, request: Message) -> None:
        """Call a method of the Auth service, ignoring the outcome."""
        await self.caller.try_call(self.cluster.any_member(self.rng), _AUTH + method, request.SerializeToString(), 3.0)


class RandomWatcher(_Client):
    """Watches a range over many streams, each of which resumes after the previous one."""

    def __init__(self, clients: Clients, number: int, *, json: bool = False) -> None:
        super().__init__(clients, number, json=json)
        rng = self.rng
        one_key = random_key(rng, self.cluster.options.keys)
        key, end = rng.choice(((b"k/", b"k0"), (b"\0", b"\0"), (one_key, b""), (b"k/002", b"k/006")))
        self._request = rpc_pb2.WatchCreateRequest(
            key=key, range_end=end, prev_kv=rng.random() < 0.5, progress_notify=True
        )
        if rng.random() < 0.2:
            no_put = rng.random() < 0.5
            self._request.filters.append(
                rpc_pb2.WatchCreateRequest.NOPUT if no_put else rpc_pb2.WatchCreateRequest.NODELETE
            )
        self.record = WatchRecord(number, self._request)
        clients.history.watches.append(self.record)
        self._segment = WatchSegment(1, 0)
        self.record.segments.append(self._segment)
        self.problem = ""
        self.damage_met = 0
        """Number of times that the watch was canceled because a member's store was damaged."""
        self._ended = self.cluster.client_loop.create_future()
        self._history_end = 0
        """The member's revision when it created the current watcher."""
        self._opened_at = 0.0
        self._received_bytes = 0
        """Size of the messages of the current stream."""

    async def run(self) -> None:
        """Watch until the last revision of the run has been received."""
        while not self.clients.stopping or not self.caught_up():
            await self._stream()
            await asyncio.sleep(0.1 + self.rng.random() * 0.4)

    def caught_up(self) -> bool:
        """Whether the last revision of the run has been received."""
        return 0 < self.clients.final_revision <= self._segment.reached

    async def _stream(self) -> None:
        """Watch over one stream until it fails, or until a random time has passed."""
        rng, loop = self.rng, self.cluster.client_loop
        self._ended = loop.create_future()
        self._opened_at, self._received_bytes = loop.time(), 0
        self._request.start_revision = max(self._segment.reached + 1, self._segment.start)
        exchange = self.open_stream(WATCH, self._receive, self._stream_ended)
        exchange.send(rpc_pb2.WatchRequest(create_request=self._request).SerializeToString())
        loop.call_later(2.0 + rng.expovariate(0.1), self._leave, self._ended)
        loop.call_later(1.0, self._request_progress, exchange, self._ended)
        if rng.random() < 0.2:
            exchange.hold()
            loop.call_later(rng.random() * 3, exchange.read_on)
        await self._ended
        exchange.close()
        self.member = self.cluster.any_member(rng)

    def _leave(self, ended: asyncio.Future[None]) -> None:
        # The timer of an earlier stream may end the current stream, so that streams end at every stage. Such timers are
        # ignored once the watcher has to catch up: short streams leave many timers, which would keep all later streams
        # short too.
        if ended is self._ended or not self.clients.final_revision:
            self._stream_ended(None, "enough")

    def _request_progress(self, exchange: ClientCall, ended: asyncio.Future[None]) -> None:
        if self.clients.stopping and self.caught_up():
            # End the stream here: a watcher that starts after the last revision would never receive a progress
            # notification.
            self._stream_ended(None, "the end")
        elif not ended.done():
            exchange.send(rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString())
            self.cluster.client_loop.call_later(1.5, self._request_progress, exchange, ended)

    def _stream_ended(self, code: int | None, details: str) -> None:
        if code == Code.INTERNAL:
            self.problem = details
        if not self._ended.done():
            self._ended.set_result(None)

    def _receive(self, message: bytes) -> None:
        if self._ended.done():
            return
        segment = self._segment
        response = rpc_pb2.WatchResponse.FromString(message)
        self.cluster.scheduler.note(self.number, len(message))
        self._received_bytes += PREFIX_BYTES + len(message)
        if response.canceled:
            self._canceled(response)
        elif response.events:
            first = response.events[0].kv.mod_revision
            if (segment.responses and first <= segment.reached) or first < self._request.start_revision:
                self.problem = f"received revision {first} after {segment.reached}"
            self._check_revisions(response)
            segment.responses.append(response.events)
            segment.reached = max(segment.reached, response.events[-1].kv.mod_revision)
        elif response.created:
            self._history_end = response.header.revision
        else:
            # Progress: all events up to this revision have been sent.
            if response.header.revision < self._request.start_revision:
                self.problem = f"received progress {response.header.revision} before its start revision"
            segment.reached = max(segment.reached, response.header.revision)
        self.clients.note_revision(segment.reached)
        if self.clients.stopping and self.caught_up():
            self._stream_ended(None, "the end")

    def _check_revisions(self, response: rpc_pb2.WatchResponse) -> None:
        """Check that a revision after the watcher's creation has its own response, with that revision in the header."""
        first, last = response.events[0].kv.mod_revision, response.events[-1].kv.mod_revision
        if last <= self._history_end or first == last == response.header.revision:
            return
        # A member waits for a client only once its window is full. Half the patience allows for a clock that is fast.
        seconds = self.cluster.client_loop.time() - self._opened_at
        if self._received_bytes < WINDOW_BYTES or seconds < PATIENCE_SECONDS / 2:
            self.problem = (
                f"keeps up, but received revisions {first} to {last} in one response, "
                f"with {response.header.revision} in its header"
            )

    def _canceled(self, response: rpc_pb2.WatchResponse) -> None:
        if response.compact_revision > self._request.start_revision:
            self._segment = WatchSegment(response.compact_revision, response.compact_revision - 1)
            self.record.segments.append(self._segment)
            self.record.gaps.append((self._request.start_revision, response.compact_revision))
        elif self.cluster.machines[self.member].names_damage(response.cancel_reason):
            self.damage_met += 1
        else:
            self.problem = f"was canceled: {response.cancel_reason!r}, compact revision {response.compact_revision}"
        self._stream_ended(None, "canceled")
