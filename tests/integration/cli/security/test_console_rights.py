"""The console's answers about permissions are those of the server, for random roles."""

import random
from itertools import product
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.admin.console.access import Access
from raftkv.admin.console.rights import Rights
from raftkv.client import AsyncClient, Put, rpcs
from raftkv.pb.rpc_pb2 import RangeRequest
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import KINDS, serve

KEYS = sorted("".join(letters) for size in (1, 2) for letters in product("abc", repeat=size))


async def permitted(call) -> bool:
    try:
        await call
    except errors.PermissionDenied:
        return False
    return True


@pytest.mark.parametrize("kind", KINDS)
async def test_clipped_ranges_and_the_access_to_a_key_agree_with_the_server(kind: str, tmp_path: Path) -> None:
    rng = random.Random(1)
    with serve(kind, tmp_path, flags=["--bcrypt-cost=4"]) as endpoint:
        options = {"password": "s3cret", "timeout": CALL_SECONDS, "dial_timeout": 30}
        async with AsyncClient(endpoint, timeout=CALL_SECONDS, dial_timeout=30) as client:
            await client.txn(then=[Put(key, "") for key in KEYS])
            for user in ("root", "ann"):
                await client.auth.add_user(user, "s3cret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        async with (
            AsyncClient(endpoint, user="root", **options) as root,
            AsyncClient(endpoint, user="ann", **options) as ann,
        ):
            access = Access(root, "root")
            for _ in range(6):
                for role in ("one", "two"):
                    await root.auth.add_role(role)
                    await root.auth.grant_role("ann", role)
                    for _ in range(2):
                        first, end = sorted(rng.sample(KEYS, 2))
                        kinds, ends = ["read", "write", "readwrite"], [None, end, end, b"\0"]
                        await root.auth.grant_permission(role, rng.choice(kinds), first, rng.choice(ends))
                readable = [key for key in KEYS if await permitted(ann.get(key))]
                for key in KEYS:
                    shown, _ = (await access.access(key))["users"]
                    assert (bool(shown["read"]), bool(shown["write"])) == (
                        key in readable,
                        await permitted(ann.put(key, "")),
                    )
                rights = Rights(ann, "ann")
                for _ in range(8):
                    (first, end), limit = sorted(rng.sample(["\0", *KEYS, "z"], 2)), rng.randrange(4)
                    found = await rights.call(
                        rpcs.RANGE, RangeRequest(key=first.encode(), range_end=end.encode(), limit=limit)
                    )
                    expected = [key for key in readable if first <= key < end]
                    assert [kv.key.decode() for kv in found.kvs] == expected[: limit or None]
                    assert (found.count, found.more) == (len(expected), 0 < limit < len(expected))
                for role in ("one", "two"):
                    await root.auth.delete_role(role)
