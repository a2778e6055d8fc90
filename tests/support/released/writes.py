"""The writes of a sample, in three rounds. The first two are large enough for a delta file each."""

from raftkv.client import Client, Put
from tests.support.released.samples import READER_LOGIN, ROOT_LOGIN

_CENTURY = 100 * 365 * 86400
"""TTL of the leases, in seconds. Those of an embedded member also run out while it is down."""


def _grant(client: Client, *leases: int) -> None:
    for lease in leases:
        client.lease(_CENTURY + lease, lease_id=lease).abandon()


def write_first(client: Client) -> None:
    """Write keys, a lease and many users."""
    for value in ("1", "2", "3"):
        client.put("/config/size", value)
    client.txn(then=[Put("/config/empty", ""), Put("/binary", bytes(range(256))), Put(b"/\xff\x00", "binary key")])
    _grant(client, 7)
    client.put("/leased/a", "a", lease=7)
    client.admin.compact(3, physical=True)
    client.auth.add_role("readers")
    client.auth.grant_permission("readers", "read", prefix="/config/")
    client.auth.add_user(READER_LOGIN["user"], READER_LOGIN["password"])
    client.auth.grant_role(READER_LOGIN["user"], "readers")
    for number in range(40):
        client.auth.add_user(f"user-{number}-{'x' * 50}", None)


def write_second(client: Client) -> None:
    """Write many leases and many versions of one key, and delete some of the first round."""
    _grant(client, 8, 9, *range(100, 250))
    for lease in (8, 9):
        client.put(f"/leased/{lease}", "b", lease=lease)
    for number in range(24):
        client.put("/counter", str(number))
    client.delete("/config/empty")
    client.auth.delete_user(f"user-0-{'x' * 50}")


def enable_auth(client: Client) -> None:
    client.auth.add_role("root")
    client.auth.add_user(ROOT_LOGIN["user"], ROOT_LOGIN["password"])
    client.auth.grant_role(ROOT_LOGIN["user"], "root")
    client.auth.enable()


def write_last(client: Client) -> None:
    """Change a little of everything, without waiting for a flush."""
    _grant(client, 10)
    client.put("/leased/10", "c", lease=10)
    client.revoke_lease(9)
    client.delete("/counter")
    client.admin.compact(4)
    client.auth.grant_permission("readers", "write", "/inbox")
    client.auth.delete_user(f"user-1-{'x' * 50}")
    client.txn(then=[Put("/config/size", "4"), Put("/last", "write")])
