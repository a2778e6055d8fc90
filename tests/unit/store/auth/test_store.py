"""The store of users and roles: preconditions with etcd's errors, and persistence."""

from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.auth import AuthStore, Caller
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.interval import interval
from tests.support.builders.store_steps import apply_put, open_backend

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


def new_store(backend: Backend | None = None, revoked: list[str | None] | None = None) -> AuthStore:
    """Return a loaded store. `revoked` receives the users whose tokens it revokes."""
    store = AuthStore(Store(backend or Backend()), ([] if revoked is None else revoked).append)
    store.load()
    return store


def add(store: AuthStore, name: str, *roles: str, no_password: bool = False) -> None:
    request = pb.AuthUserAddRequest(name=name)
    request.options.no_password = no_password
    store.user_add(request, b"hash of " + name.encode())
    for role in roles:
        store.user_grant_role(name, role)


def grant(store: AuthStore, role: str, kind: auth_pb2.Permission.Type, key: bytes, range_end: bytes = b"") -> None:
    permission = auth_pb2.Permission(permType=kind, key=key, range_end=range_end)
    store.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name=role, perm=permission))


def populated(revoked: list[str | None] | None = None) -> AuthStore:
    store = new_store(revoked=revoked)
    add(store, "root", "root")
    store.role_add("root")
    store.role_add("r")
    grant(store, "r", READ, b"a", b"c")
    add(store, "u", "r")
    return store


REFUSALS: list[tuple[type[errors.EtcdError], Callable[[AuthStore], object]]] = [
    (errors.UserEmpty, lambda store: add(store, "")),
    (errors.UserAlreadyExist, lambda store: add(store, "u")),
    (errors.UserNotFound, lambda store: store.user_delete("x")),
    (errors.UserNotFound, lambda store: store.user_change_password("x", b"")),
    (errors.UserNotFound, lambda store: store.user_grant_role("x", "r")),
    (errors.UserNotFound, lambda store: store.user_revoke_role("x", "r")),
    (errors.UserNotFound, lambda store: store.user_roles("x")),
    (errors.RoleNotFound, lambda store: store.user_grant_role("u", "x")),
    (errors.RoleNotGranted, lambda store: store.user_revoke_role("u", "x")),
    (errors.RoleEmpty, lambda store: store.role_add("")),
    (errors.RoleAlreadyExist, lambda store: store.role_add("r")),
    (errors.RoleNotFound, lambda store: store.role_delete("x")),
    (errors.RoleNotFound, lambda store: store.role_permissions("x")),
    (errors.RoleNotFound, lambda store: grant(store, "x", READ, b"a")),
    (errors.RoleNotFound, lambda store: store.role_revoke_permission("x", b"a", b"")),
    (errors.PermissionNotGranted, lambda store: store.role_revoke_permission("r", b"a", b"b")),
    (
        errors.PermissionNotGiven,
        lambda store: store.role_grant_permission(pb.AuthRoleGrantPermissionRequest(name="r")),
    ),
    (errors.InvalidAuthMgmt, lambda store: grant(store, "r", READ, b"")),
    (errors.InvalidAuthMgmt, lambda store: grant(store, "r", READ, b"b", b"a")),
    (errors.InvalidAuthMgmt, lambda store: grant(store, "r", READ, b"b", b"b")),
]
WHILE_ENABLED: list[tuple[type[errors.EtcdError], Callable[[AuthStore], object]]] = [
    (errors.InvalidAuthMgmt, lambda store: store.user_delete("root")),
    (errors.InvalidAuthMgmt, lambda store: store.user_revoke_role("root", "root")),
    (errors.InvalidAuthMgmt, lambda store: store.role_delete("root")),
]


def dump(store: AuthStore) -> object:
    users = {name: list(store.user_roles(name)) for name in store.users}
    roles = {name: [str(one) for one in store.role_permissions(name)] for name in store.roles}
    return users, roles, store.enabled, store.revision


@pytest.mark.parametrize("enabled", [False, True])
@pytest.mark.parametrize("case", range(len(REFUSALS)))
def test_a_refused_change_has_no_effect(case: int, enabled: bool) -> None:
    store = populated()
    if enabled:
        store.enable()
    before = dump(store)
    error, act = REFUSALS[case]
    with pytest.raises(error):
        act(store)
    assert dump(store) == before


@pytest.mark.parametrize("case", range(len(WHILE_ENABLED)))
def test_root_cannot_be_removed_while_authentication_is_enabled(case: int) -> None:
    error, act = WHILE_ENABLED[case]
    store = populated()
    store.enable()
    with pytest.raises(error):
        act(store)
    store.disable()
    act(store)


def test_enabling_requires_a_root_user_with_the_root_role() -> None:
    store = new_store()
    with pytest.raises(errors.RootUserNotExist):
        store.enable()
    add(store, "root")
    with pytest.raises(errors.RootRoleNotExist):
        store.enable()
    # The role root can be granted without existing.
    store.user_grant_role("root", "root")
    store.enable()
    assert store.enabled


def test_the_auth_revision_counts_every_change() -> None:
    store = new_store()
    assert store.revision == 1
    changes: list[Callable[[], object]] = [
        lambda: add(store, "root"),
        lambda: store.user_grant_role("root", "root"),
        lambda: store.role_add("r"),
        lambda: grant(store, "r", READ, b"a"),
        lambda: grant(store, "r", WRITE, b"a"),
        lambda: store.role_revoke_permission("r", b"a", b""),
        lambda: store.user_change_password("root", b"other"),
    ]
    for count, change in enumerate(changes, 2):
        change()
        assert store.revision == count
    before = store.revision
    store.user_grant_role("root", "root")
    store.enable()
    store.enable()
    assert store.revision == before
    store.disable()
    store.disable()
    assert store.revision == before + 1


def test_a_second_permission_for_a_range_replaces_the_first() -> None:
    store = populated()
    grant(store, "r", READWRITE, b"a", b"c")
    grant(store, "r", READ, b"a")
    assert [(one.permType, one.key, one.range_end) for one in store.role_permissions("r")] == [
        (READ, b"a", b""),
        (READWRITE, b"a", b"c"),
    ]


def test_deleting_a_role_revokes_it_from_its_users() -> None:
    revoked: list[str | None] = []
    store = populated(revoked)
    revoked.clear()
    store.role_delete("r")
    assert list(store.user_roles("u")) == []
    assert revoked == ["u"]
    store.role_add("r")
    assert list(store.user_roles("u")) == []


def test_tokens_are_revoked_when_a_user_or_its_password_changes() -> None:
    revoked: list[str | None] = []
    store = populated(revoked)
    revoked.clear()
    store.user_change_password("u", b"other")
    store.user_delete("u")
    store.enable()
    store.disable()
    assert revoked == ["u", "u", None]


def test_a_user_created_without_a_password_never_gets_one() -> None:
    store = new_store()
    add(store, "n", no_password=True)
    store.user_change_password("n", b"hash")
    with pytest.raises(errors.NoPasswordUser):
        store.password_hash("n")
    assert store.password_hash("nobody") is None


def test_the_root_role_is_shown_with_all_permissions() -> None:
    (permission,) = populated().role_permissions("root")
    assert (permission.permType, permission.key, permission.range_end) == (READWRITE, b"", b"\0")


def test_a_caller_authenticated_before_a_change_has_an_old_revision() -> None:
    store = populated()
    caller = Caller("u", store.revision)
    store.check_read(caller, interval(b"a", b""))
    store.role_add("another")
    with pytest.raises(errors.AuthOldRevision):
        store.check_read(caller, interval(b"a", b""))
    # Checks for root only depend on the calling user itself.
    root = Caller("root", store.revision)
    store.role_add("and another")
    store.check_root(root)
    store.user_change_password("root", b"other")
    with pytest.raises(errors.AuthOldRevision):
        store.check_root(root)


@pytest.mark.parametrize(
    ("caller", "error"),
    [
        (Caller(), errors.UserEmpty),
        (Caller("", 99), errors.UserEmpty),
        (Caller("nobody", 99), errors.PermissionDenied),
        (Caller("u", 99), errors.PermissionDenied),
    ],
)
def test_only_root_passes_the_check_for_root(caller: Caller, error: type[errors.EtcdError]) -> None:
    with pytest.raises(error):
        populated().check_root(caller)


def test_users_and_roles_survive_a_restart(tmp_path: Path) -> None:
    backend = open_backend(str(tmp_path))
    store = AuthStore(Store(backend))
    store.load()
    add(store, "root", "root")
    store.role_add("r")
    grant(store, "r", READ, b"\0", b"\0")
    add(store, "é" * 1000, "r")
    add(store, "gone")
    store.user_delete("gone")
    store.enable()
    caller = Caller("root", store.revision)
    store.user_change_password("root", b"other")
    backend.flush()
    backend.close()
    backend = open_backend(tmp_path)
    before = dump(store)
    reopened = AuthStore(Store(backend))
    reopened.load()
    assert dump(reopened) == before
    assert reopened.password_hash("root") == b"other"
    reopened.check_read(Caller("é" * 1000, reopened.revision), (b"", None))
    with pytest.raises(errors.AuthOldRevision):
        reopened.check_root(caller)
    backend.close()


def test_loading_clears_the_cached_permissions() -> None:
    backend = Backend()
    revoked: list[str | None] = []
    store = new_store(backend, revoked)
    store.role_add("r")
    grant(store, "r", READ, b"a")
    add(store, "u", "r")
    assert store.user_permissions("u").may_read(interval(b"a", b""))
    other = new_store(backend)
    other.role_revoke_permission("r", b"a", b"")
    changed: list[bool] = []
    store.subscribe(lambda users: changed.append(users is None))
    revoked.clear()
    store.load()
    assert not store.user_permissions("u").may_read(interval(b"a", b""))
    assert changed == [True]
    assert revoked == [None]


def test_changes_of_permissions_take_effect_immediately() -> None:
    store = populated()

    def may_read(key: bytes) -> bool:
        return store.user_permissions("u").may_read(interval(key, b""))

    assert not may_read(b"x")
    grant(store, "r", READ, b"x")
    assert may_read(b"x")
    store.role_revoke_permission("r", b"x", b"")
    assert not may_read(b"x")
    assert may_read(b"a")
    store.user_revoke_role("u", "r")
    assert not may_read(b"a")
    store.user_grant_role("u", "r")
    assert may_read(b"a")
    store.role_delete("r")
    assert not may_read(b"a")
    store.user_grant_role("u", "root")
    assert may_read(b"anything")
    store.user_delete("u")
    with pytest.raises(errors.PermissionDenied):
        may_read(b"a")


@pytest.mark.parametrize("outside", [b"a", b"l", b"z"])
def test_the_keys_of_a_lease_are_read_only_if_no_permitted_range_contains_them_all(outside: bytes) -> None:
    """Otherwise each Put with a large lease would take as long as a scan of its keys."""
    auth, store = new_store(), Store(Backend())
    for role in ("root", "writer"):
        auth.role_add(role)
        add(auth, role, role)
    grant(auth, "writer", WRITE, b"k", b"l")
    auth.enable()
    leases = LeaseStore(store)
    leases.grant(1, 60)
    for key in (b"k5", b"k", b"k9"):
        apply_put(store, pb.PutRequest(key=key, lease=1))
    caller = Caller("writer", auth.revision)
    finish(Authorizer(auth, lambda lease: pytest.fail("the keys are read"), leases.span_of).check_renewal(caller, 1))

    authorizer = Authorizer(auth, leases.keys_of, leases.span_of)
    apply_put(store, pb.PutRequest(key=outside, lease=1))
    with pytest.raises(errors.PermissionDenied):
        finish(authorizer.check_renewal(caller, 1))
    apply_put(store, pb.PutRequest(key=outside))
    finish(authorizer.check_renewal(caller, 1))


def test_the_renewal_of_a_large_lease_is_checked_in_steps_while_its_keys_change() -> None:
    auth, keys = new_store(), {b"k%d" % number for number in range(10_000)}
    for role in ("root", "writer"):
        auth.role_add(role)
        add(auth, role, role)
    grant(auth, "writer", WRITE, b"k", b"l")
    auth.enable()
    authorizer = Authorizer(auth, lambda _: keys, lambda _: (b"", None))
    detached = [keys.pop() for _ in authorizer.check_renewal(Caller("writer", auth.revision), 1)]
    assert len(detached) > 4
