"""Leases compared with etcd: both get the same random requests, and every field of every response is compared.

TTLs are long, so no lease expires. For the remaining time, only whether there is any is compared.

Guarantees: etcd-responses.
"""

import random
from collections.abc import Callable
from pathlib import Path

from google.protobuf.message import Message

from raftkv.client import Client, ClientError, rpcs
from raftkv.pb import rpc_pb2 as pb
from tests.support.programs.etcd_programs import required
from tests.support.programs.servers import serve

pytestmark = required

STEPS = 400
IDS = (1, 2, 3, 0x7FFFFFFFFFFFFFFF, -1, 12)
KEYS = (b"a", b"b", b"c", b"d")
TTLS = (1000, 5000, 9_000_000_000, 9_000_000_001, 1 << 62)
type Call = Callable[[Client], Message]


class Requests:
    """Random requests for a few leases and keys."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)

    def next(self) -> Call:
        kinds = [self.grant] * 2 + [self.put] * 3 + [self.txn] * 2
        kinds += [self.revoke, self.delete, self.keep_alive, self.time_to_live, self.leases, self.range]
        return self._rng.choice(kinds)()

    def grant(self) -> Call:
        request = pb.LeaseGrantRequest(ID=self._rng.choice(IDS), TTL=self._rng.choice(TTLS))
        return lambda client: client.call(rpcs.LEASE_GRANT, request)

    def revoke(self) -> Call:
        lease_id = self._rng.choice((*IDS, 0, 99))
        return lambda client: client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease_id))

    def keep_alive(self) -> Call:
        lease_id = self._rng.choice((*IDS, 0, 99))
        return lambda client: client.call(rpcs.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease_id))

    def time_to_live(self) -> Call:
        lease_id, keys = self._rng.choice((*IDS, 0, 99)), self._rng.random() < 0.7

        def call(client: Client) -> Message:
            answer = client.call(rpcs.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys))
            # etcd returns the keys in no particular order, and a second may have passed.
            answer.keys[:] = sorted(answer.keys)
            answer.TTL = min(answer.TTL, 1)
            return answer

        return call

    def leases(self) -> Call:
        def call(client: Client) -> Message:
            answer = client.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest())
            ordered = sorted(answer.leases, key=lambda lease: lease.ID)
            del answer.leases[:]
            answer.leases.extend(ordered)
            return answer

        return call

    def _put(self) -> pb.PutRequest:
        request = pb.PutRequest(key=self._rng.choice(KEYS), value=b"v", lease=self._rng.choice((0, 99, *IDS, *IDS)))
        if self._rng.random() < 0.2:
            request.ignore_lease, request.lease = True, self._rng.choice((0, 0, 1))
        request.prev_kv = self._rng.random() < 0.5
        return request

    def put(self) -> Call:
        request = self._put()
        return lambda client: client.call(rpcs.PUT, request)

    def delete(self) -> Call:
        request = pb.DeleteRangeRequest(
            key=self._rng.choice(KEYS), range_end=self._rng.choice((b"", b"c")), prev_kv=True
        )
        return lambda client: client.call(rpcs.DELETE_RANGE, request)

    def txn(self) -> Call:
        request = pb.TxnRequest()
        compare = request.compare.add(key=self._rng.choice(KEYS), target=pb.Compare.LEASE)
        compare.lease, compare.result = self._rng.choice((0, *IDS)), self._rng.choice((0, 1, 2, 3))
        for branch in (request.success, request.failure):
            for key in self._rng.sample(KEYS, 2):
                put = self._put()
                put.key = key
                branch.add().request_put.CopyFrom(put)
        return lambda client: client.call(rpcs.TXN, request)

    def range(self) -> Call:
        return lambda client: client.call(rpcs.RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0"))


def answer(client: Client, call: Call) -> Message | str:
    """Return the response without the server's IDs and term, or the error message."""
    try:
        response = call(client)
    except ClientError as error:
        return error.message
    header = response.header  # type: ignore[attr-defined]
    header.cluster_id = header.member_id = header.raft_term = 0
    return response


def test_responses_match_etcd(tmp_path: Path) -> None:
    servers = serve("etcd", tmp_path / "etcd"), serve("raftkv", tmp_path / "raftkv")
    with servers[0] as theirs, servers[1] as ours, Client(theirs) as etcd, Client(ours) as raftkv:
        requests = Requests(0)
        outcomes: set[str] = set()
        for _ in range(STEPS):
            call = requests.next()
            expected = answer(etcd, call)
            assert answer(raftkv, call) == expected
            outcomes.add(expected if isinstance(expected, str) else type(expected).__name__)
        # The random requests caused all errors and reached all methods.
        assert {"etcdserver: requested lease not found", "etcdserver: lease already exists"} <= outcomes
        assert {"etcdserver: too large lease TTL", "LeaseRevokeResponse", "LeaseKeepAliveResponse"} <= outcomes
