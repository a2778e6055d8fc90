"""Keys, history and leases for tests that move data between etcd and raftkv."""

import random

from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2 as pb

KEYS = 3_000
LEASES = (0x1001, 0x1002, 0x1003)
REVOKED = 0x1004
TTL = 5_000


def put(key: int, value: bytes, lease: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=b"/registry/k%05d" % key, value=value, lease=lease))


def delete(key: int) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"/registry/k%05d" % key))


def fill(client: Client, rng: random.Random) -> int:
    """Write `KEYS` keys with history, and return the revision to which it was compacted."""
    for lease in (*LEASES, REVOKED):
        client.lease(TTL + lease, lease_id=lease)
    for first in range(0, KEYS, 100):
        ops = [put(key, rng.randbytes(rng.randrange(300))) for key in range(first, first + 100)]
        client.call(rpcs.TXN, pb.TxnRequest(success=ops))
    change(client, rng, 35)
    compacted = client.admin.status().revision
    change(client, rng, 35)
    client.revoke_lease(REVOKED)
    for number in range(3):
        # The values are larger than one page, and larger than many.
        client.put(f"/large/{number}", rng.randbytes(5_000 << (4 * number)))
    client.admin.compact(compacted, physical=True)
    return compacted


def change(client: Client, rng: random.Random, txns: int) -> None:
    """Update, delete and recreate keys, some of them in one revision. Some keys have leases."""
    for _ in range(txns):
        keys = rng.sample(range(KEYS), 35)
        lease = rng.choice((0, 0, *LEASES, REVOKED))
        ops = [delete(key) if rng.random() < 0.2 else put(key, rng.randbytes(20), lease) for key in keys]
        client.call(rpcs.TXN, pb.TxnRequest(success=ops))
        client.put(b"/registry/k%05d" % rng.choice(keys), b"again")
        client.delete(b"/registry/k%05d" % rng.choice(keys))
