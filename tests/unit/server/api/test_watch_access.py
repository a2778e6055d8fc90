"""Changes of users and roles beside watchers: what they cancel, and what they cost.

Guarantees: watch-cost.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.api.watch_access import WatchAccess
from raftkv.store.auth import AuthStore
from raftkv.store.auth.permissions import READ, WRITE
from raftkv.store.auth.tokens import SimpleTokens
from raftkv.store.watch import WatchStream, watched_interval
from raftkv.store.watch.hub import SMALL_GROUP
from tests.support.steps import assert_grows_with_sum, count_steps
from tests.unit.store.watch.world import WatchedStore, watching


class Tenants(WatchedStore):
    """The user ann may read from "a" to "c", through the roles a and b."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.tokens = SimpleTokens(1.0, lambda: 0.0)
        self.auth = AuthStore(self.store, self.tokens.revoke)
        self.access = WatchAccess(self.auth, self.hub)
        for role, end in (("a", b"b"), ("b", b"c")):
            self.auth.role_add(role)
            self.permit(role, role.encode(), end)
        self.add_user("root", "root")
        self.add_user("ann", "a", "b")
        self.auth.enable()

    def add_user(self, name: str, *roles: str) -> None:
        self.auth.user_add(pb.AuthUserAddRequest(name=name), b"")
        for role in roles:
            self.auth.user_grant_role(name, role)

    def permit(self, role: str, key: bytes, end: bytes = b"", *, read: bool = True) -> None:
        permission = auth_pb2.Permission(permType=READ if read else WRITE, key=key, range_end=end)
        self.auth.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))

    def watch(self, key: bytes, count: int = 1, start: int = 0, user: str = "ann") -> WatchStream:
        stream, request = self.hub.open(lambda: None), watching(key, start=start)
        for _ in range(count):
            stream.create(request, permit=self.access.permit(user, watched_interval(request)))
        return stream


REVOCATIONS: dict[str, Callable[[Tenants], None]] = {
    "permission": lambda world: world.auth.role_revoke_permission("a", b"a", b"b"),
    "write only": lambda world: world.permit("a", b"a", b"b", read=False),
    "role": lambda world: world.auth.user_revoke_role("ann", "a"),
    "deleted role": lambda world: world.auth.role_delete("a"),
}


@pytest.mark.parametrize("revocation", REVOCATIONS)
@pytest.mark.parametrize(("count", "start"), [(5, 0), (2 * SMALL_GROUP, 0), (5, 1)])
def test_no_event_follows_a_revocation(tmp_path: Path, revocation: str, count: int, start: int) -> None:
    """Events come at once, from a backlog or from the history, before the chore has reached their watchers."""
    with closing(Tenants(tmp_path)) as world:
        lost, kept, quiet = world.watch(b"a", count, start), world.watch(b"b", count, start), world.watch(b"a1", 100)
        REVOCATIONS[revocation](world)
        assert len(quiet.watchers) > 90
        world.put_all({b"a": b"", b"b": b""})
        world.settle()
        assert (lost.events_sent, kept.events_sent) == (0, count)
        assert world.hub.count().watchers == count
        world.auth.role_delete("b")
        world.settle()
        assert not kept.watchers


def test_a_new_user_does_not_inherit_the_watchers_of_a_deleted_one(tmp_path: Path) -> None:
    with closing(Tenants(tmp_path)) as world:
        old = world.watch(b"a", 20)
        world.auth.user_delete("ann")
        world.add_user("ann", "a", "b")
        new = world.watch(b"a")
        world.put(b"a")
        world.settle()
        assert (old.events_sent, len(old.watchers), new.events_sent) == (0, 0, 1)


def add_watcher(world: Tenants, number: int) -> None:
    world.watch(b"a%d" % number)


def add_user(world: Tenants, number: int) -> None:
    world.add_user(f"user{number}", "b")
    world.watch(b"b", user=f"user{number}")


def add_token(world: Tenants, number: int) -> None:
    world.tokens.assign(str(number), "root")


def add_permission(world: Tenants, number: int) -> None:
    world.permit("a", b"p%d" % number)


@pytest.mark.slow
@pytest.mark.plain_python("counts the lines that are executed")
@pytest.mark.parametrize("add", [add_watcher, add_user, add_token, add_permission])
def test_a_change_costs_only_what_it_affects(tmp_path: Path, add: Callable[[Tenants, int], None]) -> None:
    def come_and_go(world: Tenants) -> None:
        world.auth.role_add("x")
        world.permit("x", b"x")
        world.auth.user_grant_role("ann", "x")
        stream = world.watch(b"x")
        world.auth.role_delete("x")
        world.settle()
        assert not stream.watchers

    def cost(others: int, changes: int) -> int:
        with closing(Tenants(tmp_path / str(others))) as world:
            for number in range(others):
                add(world, number)
            return sum(count_steps(lambda: come_and_go(world)) for _ in range(changes))

    assert_grows_with_sum(cost, 200, 5)
