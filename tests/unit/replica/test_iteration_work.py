"""No read, write or validation makes an event loop iteration long.

Generated requests go to the services of a real replica. The work of an iteration is the number of lines of Python that
it executes, so the result depends neither on timing nor on the costs that the code reports. The store and the requests
are so large that one pass over them, at one line per key or operation, exceeds the limit.

Guarantees: overload.
"""

import asyncio
import random
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, Ranking, finish
from raftkv.pb import auth_pb2, v3election_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import StatusError
from raftkv.replica.replica import Replica
from raftkv.replica.state.alarms import NOSPACE, raise_alarm
from raftkv.server.api.election import ElectionService
from raftkv.server.api.kv import KVService
from raftkv.server.api.lease import LeaseService
from raftkv.server.api.messages import RequestLimits
from raftkv.store.auth import Caller
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store, index
from raftkv.transport.grpc import Context
from tests.support.builders.store_steps import apply_delete, apply_put
from tests.support.line_counts import counting_lines
from tests.support.replica.idle import leading_replica
from tests.support.serving import call_context

pytestmark = [pytest.mark.plain_python("counts the lines that are executed"), pytest.mark.loop("virtual")]

KEYS = 5000
MAX_LINES = 4650
"""Maximum work of one iteration, with budgets that are at most an eightieth of a member's."""
LEASE = 7
PREFIX = {"key": b"k/", "range_end": b"k0"}


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the batches with the budgets. Counting lines is slow, and a lower limit needs fewer keys to exceed it.

    Encoding a key without its value takes about 65 lines, and a batch of them must stay well below the limit. The pages
    of the index shrink too, because each count scans up to two of them.
    """
    monkeypatch.setattr(index, "PAGE_KEYS", index.PAGE_KEYS // 8)
    for name, module in list(sys.modules.items()):
        if name.startswith("raftkv.") and "BATCH_ITEMS" in vars(module):
            monkeypatch.setattr(module, "BATCH_ITEMS", BATCH_ITEMS // 8)
    monkeypatch.setattr(Ranking.take, "__defaults__", (BATCH_ITEMS // 8,))


class FilledServices:
    """The services of a cluster of one. Its keys have been updated, deleted and created since `old_revision`."""

    def __init__(self, replica: Replica, seed: int) -> None:
        self.replica, self.rng = replica, random.Random(seed)
        self.kv, self.leases = KVService(replica.api, RequestLimits()), LeaseService(replica.api)
        self._caller: Caller | None = None
        self.old_revision = 0
        self._put_waits = False
        replica.state.leases.grant(LEASE, 600)

    def fill(self) -> None:
        store, rng = self.replica.state.store, self.rng
        for number in rng.sample(range(KEYS), KEYS):
            apply_put(store, pb.PutRequest(key=b"k/%05d" % number, value=rng.randbytes(2), lease=LEASE))
        self.old_revision = store.revision
        for number in rng.sample(range(KEYS), KEYS // 10):
            apply_put(store, pb.PutRequest(key=b"k/%05d" % number, value=b"later", lease=LEASE))
        for number in range(KEYS // 2):
            apply_put(store, pb.PutRequest(key=b"k/-%05d" % number))
        apply_delete(store, pb.DeleteRangeRequest(key=b"k/-", range_end=b"k/."))

    def log_in(self) -> None:
        """Enable authentication, and call as a user whose every key must be checked."""
        auth = self.replica.state.auth
        for name in ("root", "user"):
            auth.user_add(pb.AuthUserAddRequest(name=name, options=auth_pb2.UserAddOptions(no_password=True)), b"")
            auth.role_add(name)
            auth.user_grant_role(name, name)
        for kind, first, end in (("READ", b"a", b"z"), ("WRITE", b"a", b"k/00000a"), ("WRITE", b"k/00001", b"z")):
            permission = auth_pb2.Permission(permType=kind, key=first, range_end=end)
            auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="user", perm=permission))
        auth.enable()
        self._caller = Caller("user", auth.revision)

    async def check(self, handler: Callable[[bytes, Context], Any], request: Message, *, calls: int = 1) -> None:
        """Make calls, and check the work of each iteration. For some calls, each iteration also has a write."""
        encoded = request.SerializeToString()

        async def call(context: Context) -> None:
            context.caller = self._caller
            result = handler(encoded, context)
            if hasattr(result, "__anext__"):
                async for _ in result:
                    pass
            else:
                await result

        writing, done = self.rng.random() < 0.5, asyncio.gather(*[call(call_context()) for _ in range(calls)])
        with counting_lines() as lines:
            while not done.done():
                await asyncio.sleep(0)
                assert lines[0] < MAX_LINES + 300 * calls, str(request)[:500]
                if writing and not self._put_waits:
                    self._put_waits = True
                    self.replica.state.between_entries(self._put)
                lines[0] = 0
        done.result()

    def _put(self) -> None:
        self._put_waits = False
        lease = LEASE if self.replica.state.leases.exists(LEASE) else 0
        apply_put(self.replica.state.store, pb.PutRequest(key=b"k/%05d" % self.rng.randrange(KEYS), lease=lease))

    def range(self, target: int, order: int) -> pb.RangeRequest:
        rng = self.rng
        request = pb.RangeRequest(
            **PREFIX,
            sort_target=target,
            sort_order=order,
            limit=rng.choice((0, 1, 1, 125, KEYS - 1)),
            revision=rng.choice((0, self.old_revision)),
            keys_only=rng.random() < 0.3,
            count_only=rng.random() < 0.1,
            serializable=rng.random() < 0.5,
        )
        if rng.random() < 0.4:
            name = rng.choice(("min_mod", "max_mod", "min_create", "max_create"))
            setattr(request, f"{name}_revision", rng.choice((2, KEYS // 2, 10 * KEYS)))
        return request

    def tree(self, leaf: Callable[[int], pb.RequestOp], size: int) -> pb.TxnRequest:
        """Return nested transactions of a random shape with `size` operations."""
        rng = self.rng
        ops = [leaf(number) for number in range(size)]
        while len(ops) > 25:
            width = rng.randint(15, 25)
            groups = [ops[start : start + width] for start in range(0, len(ops), width)]
            ops = [pb.RequestOp(request_txn=pb.TxnRequest(success=group)) for group in groups]
        request = pb.TxnRequest(success=ops)
        for _ in range(rng.choice((0, 20))):
            request = pb.TxnRequest(success=[pb.RequestOp(request_txn=request)], failure=[leaf(size)])
        return request


async def new_world(directory: Path, seed: int, *, filled: bool = True) -> FilledServices:
    replica = await leading_replica(
        directory, Store(Backend(), batch_keys=25), read_budget=25, apply_budget=6, watch_budget=25
    )
    world = FilledServices(replica, seed)
    if filled:
        world.fill()
    return world


SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_ranges_of_every_shape(tmp_path: Path, seed: int) -> None:
    world = await new_world(tmp_path, seed)
    for target in pb.RangeRequest.SortTarget.values():
        for order in pb.RangeRequest.SortOrder.values():
            await world.check(world.kv.range, world.range(target, order))
    for revision in (0, world.old_revision):
        await world.check(world.kv.range, pb.RangeRequest(**PREFIX, revision=revision, count_only=True))
        await world.check(world.kv.range_stream, pb.RangeRequest(**PREFIX, revision=revision, keys_only=True))


async def test_many_small_ranges_at_once(tmp_path: Path) -> None:
    world = await new_world(tmp_path, 0)
    request = pb.RangeRequest(key=b"k/00000", range_end=b"k/00022", sort_target="MOD", sort_order="DESCEND")
    await world.check(world.kv.range, request, calls=200)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("writes", [False, True])
async def test_transactions_that_compare_or_read_many_keys(tmp_path: Path, seed: int, writes: bool) -> None:
    world = await new_world(tmp_path, seed)
    rng = world.rng
    world.log_in()
    write = [pb.RequestOp(request_put=pb.PutRequest(key=b"k/new", lease=LEASE))] * writes
    compare = pb.Compare(**PREFIX, result="NOT_EQUAL", target=rng.choice(("MOD", "VALUE")), value=b"none")
    listing = pb.RequestOp(request_range=world.range(rng.randrange(5), rng.randrange(3)))
    nested = pb.RequestOp(request_txn=pb.TxnRequest(compare=[compare], success=[listing]))
    await world.check(world.kv.txn, pb.TxnRequest(compare=[compare], success=write))
    await world.check(world.kv.txn, pb.TxnRequest(success=rng.sample([nested, *write], 1 + writes)))
    # The form of Kubernetes, whose compare fails.
    stale = pb.Compare(key=b"k/00000", target="MOD", mod_revision=1)
    await world.check(world.kv.txn, pb.TxnRequest(compare=[stale], success=write, failure=[nested]))

    def get(number: int) -> pb.RequestOp:
        end = rng.choice((b"", b"k/%05d" % (number + 3)))
        return pb.RequestOp(request_range=pb.RangeRequest(key=b"k/%05d" % number, range_end=end))

    many = pb.RequestOp(request_txn=world.tree(get, 1000))
    await world.check(world.kv.txn, pb.TxnRequest(success=[*write, many]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_validation_and_permissions_of_large_transactions(tmp_path: Path, seed: int) -> None:
    def put(number: int) -> pb.RequestOp:
        return pb.RequestOp(request_put=pb.PutRequest(key=b"p%d" % number))

    def delete(number: int) -> pb.RequestOp:
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"d%d" % number, range_end=b"e"))

    def compare(number: int) -> pb.RequestOp:
        return pb.RequestOp(request_txn=pb.TxnRequest(compare=[pb.Compare(key=b"c%d" % number)]))

    world = await new_world(tmp_path, seed, filled=False)
    world.log_in()
    deletes, puts, compares = (pb.RequestOp(request_txn=world.tree(leaf, 1024)) for leaf in (delete, put, compare))
    await world.check(world.kv.txn, pb.TxnRequest(success=[compares], failure=[deletes, puts]))
    await world.check(world.kv.txn, pb.TxnRequest(success=[deletes, puts]))
    with pytest.raises(errors.DuplicateKey):
        await world.check(world.kv.txn, pb.TxnRequest(failure=[puts, deletes, put(1000)]))
    with pytest.raises(errors.EmptyKey):
        await world.check(world.kv.txn, pb.TxnRequest(failure=[puts, pb.RequestOp(request_put=pb.PutRequest())]))
    await raise_alarm(world.replica.api.consensus.propose, NOSPACE, 1)
    await world.check(world.kv.txn, pb.TxnRequest(failure=[deletes] * 2))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["delete_range", "txn", "lease_revoke"])
async def test_deleting_all_keys_beside_a_watcher(tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # With these budgets, one full batch of events would exceed the limit.
    for module in ("engine.history", "mvcc.events", "watch.event"):
        monkeypatch.setattr(f"raftkv.store.{module}.BATCH_ITEMS", 12)
    world = await new_world(tmp_path, 0)
    hub = world.replica.api.hub
    finish(hub.notify())
    hub.open(lambda: None).create(pb.WatchCreateRequest(**PREFIX, prev_kv=True, fragment=True))
    deletion = pb.DeleteRangeRequest(**PREFIX, prev_kv=True)
    if kind == "delete_range":
        await world.check(world.kv.delete_range, deletion)
    elif kind == "txn":
        await world.check(world.kv.txn, pb.TxnRequest(success=[pb.RequestOp(request_delete_range=deletion)]))
    else:
        await world.check(world.leases.lease_revoke, pb.LeaseRevokeRequest(ID=LEASE))
    # This entry waits until the watcher has its events.
    await world.check(world.kv.put, pb.PutRequest(key=b"other"))
    assert hub.count().events >= KEYS


async def test_other_requests_with_large_fields(tmp_path: Path) -> None:
    world = await new_world(tmp_path, 0, filled=False)
    large = bytes(500_000)
    for handler, request in (
        (world.kv.put, pb.PutRequest(key=large, value=large)),
        (world.kv.range, pb.RangeRequest(key=large, range_end=large + b"1", keys_only=True)),
        (world.kv.delete_range, pb.DeleteRangeRequest(key=large, range_end=large + b"1")),
        (world.kv.txn, pb.TxnRequest(compare=[pb.Compare(key=b"k")] * KEYS)),
    ):
        with suppress(StatusError):
            await world.check(handler, request)


@pytest.mark.slow
async def test_reads_of_leases_and_elections(tmp_path: Path) -> None:
    world = await new_world(tmp_path, 0)
    world.log_in()
    for lease in range(100, KEYS):
        world.replica.state.leases.grant(lease, 600)
    await world.check(world.leases.lease_time_to_live, pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    await world.check(world.leases.lease_leases, pb.LeaseLeasesRequest())
    elections = ElectionService(world.replica.api, RequestLimits())
    await world.check(elections.leader, v3election_pb2.LeaderRequest(name=b"k"))


async def test_permissions_for_the_keys_of_a_lease(tmp_path: Path) -> None:
    world = await new_world(tmp_path, 0)
    world.log_in()
    put = pb.PutRequest(key=b"k/new", lease=LEASE)
    await world.check(world.kv.put, put)
    create = pb.TxnRequest(compare=[pb.Compare(key=b"k/x", target="MOD")], success=[pb.RequestOp(request_put=put)])
    await world.check(world.kv.txn, create)
    apply_put(world.replica.state.store, pb.PutRequest(key=b"z", lease=LEASE))
    with pytest.raises(errors.PermissionDenied):
        await world.check(world.leases.lease_revoke, pb.LeaseRevokeRequest(ID=LEASE))
