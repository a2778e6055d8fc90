"""Administration and authentication, and the timeouts of all methods."""

import contextlib
import inspect
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors
from raftkv.client import Admin, Alarm, Auth, Client, ClientError, Permission, Refused, Unavailable
from raftkv.client._sync.keyspace import Keyspace
from raftkv.pb import rpc_pb2
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.faults.faulty import blackhole, empty, faulty, silence
from tests.support.programs.processes import free_ports
from tests.support.programs.servers import serve

type Connect = Callable[..., Client]

ARGUMENTS: dict[str, Any] = {
    **dict.fromkeys(("key", "value", "expected", "user", "password", "role", "peer_urls", "version"), "x"),
    **dict.fromkeys(("member_id", "lease_id", "ttl"), 5),
    "revision": 1,
    "kind": "NOSPACE",
    "access": "read",
    "path": "snapshot.db",
    "function": lambda transaction: transaction.get("x"),
}


def methods(owner: object, kind: type) -> Iterator[Callable[[float], None]]:
    """Yield a function for each public method, which calls it with a timeout. `key` sends no request."""
    for name, method in vars(kind).items():
        if not name.startswith("_") and name != "key":
            given = {one: ARGUMENTS[one] for one in inspect.signature(method).parameters if one in ARGUMENTS}
            positional = [given.pop("function")] if name == "stm" else []

            def call(timeout: float, name: str = name, positional: Any = positional, given: Any = given) -> None:
                result = getattr(owner, name)(*positional, **given, timeout=timeout)
                if name in ("scan", "keys", "pages"):
                    next(result)

            yield call


def test_each_rpc_has_a_method(connect: Connect, tmp_path: Path) -> None:
    with contextlib.chdir(tmp_path), faulty(empty) as server:
        client = connect(server.endpoint)
        for call in (*methods(client.admin, Admin), *methods(client.auth, Auth)):
            # The empty snapshot has no checksum.
            with contextlib.suppress(Unavailable):
                call(60)
    services = [rpc_pb2.DESCRIPTOR.services_by_name[name] for name in ("Cluster", "Maintenance", "Auth")]
    paths = {f"/{service.full_name}/{method.name}" for service in services for method in service.methods}
    assert paths - {headers[":path"] for headers in server.requests} == set()
    assert not list(tmp_path.iterdir()), "a damaged snapshot was kept"


@pytest.mark.parametrize("stage", ["connect", "login", "request"])
def test_each_method_honours_its_timeout(connect: Connect, tmp_path: Path, stage: str) -> None:
    with contextlib.chdir(tmp_path), faulty(silence) as server, blackhole() as hole, ThreadPoolExecutor(64) as pool:
        login = {"user": "u", "password": "s3cret"} if stage == "login" else {}
        with connect(hole if stage == "connect" else server.endpoint, timeout=600, **login) as client:
            calls = (*methods(client, Keyspace), *methods(client.admin, Admin), *methods(client.auth, Auth))
            for result in [pool.submit(call, 0.3) for call in calls]:
                assert isinstance(result.exception(30), ClientError | TimeoutError)


@ALSO_ON_ETCD
def test_maintenance(client: Client, live: str, tmp_path: Path) -> None:
    admin, revision = client.admin, client.put("k", "v")
    (member,) = admin.members(linearizable=True)
    status = admin.status(f"http://{live}")
    assert (member.name, status.leader_id, status.is_leader, status.revision) == ("m0", member.id, True, revision)
    assert admin.health(live) > 0
    assert admin.hash_store() > 0
    assert admin.hash_keys(revision=revision).revision == revision
    admin.compact(revision, physical=True)
    admin.defragment()
    assert admin.save_snapshot(tmp_path / "db").size == (tmp_path / "db").stat().st_size
    admin.raise_alarm(member.id, "NOSPACE")
    with pytest.raises(errors.NoSpace):
        client.put("k", "v")
    assert admin.alarms() == admin.disarm() == [Alarm(member.id, "NOSPACE")]
    assert admin.alarms() == []
    for refused in (lambda: admin.downgrade("1.0", validate_only=True), lambda: admin.move_leader(1)):
        with pytest.raises(Refused):
            refused()


@ALSO_ON_ETCD
def test_members(client: Client) -> None:
    # etcd derives the ID from the URL and the current second, and refuses the ID of a removed member.
    added = client.admin.add_member(f"http://127.0.0.1:{free_ports(1)[0]}", learner=True)
    client.admin.update_member(added.id, ["http://127.0.0.1:2"])
    assert [one.peer_urls for one in client.admin.members() if one.is_learner] == [["http://127.0.0.1:2"]]
    with pytest.raises(Refused):
        client.admin.promote_member(added.id)
    client.admin.remove_member(added.id)
    assert len(client.admin.members()) == 1


@ALSO_ON_ETCD
def test_users_and_roles(connect: Connect, kind: str, tmp_path: Path) -> None:
    with serve(kind, tmp_path, flags=["--bcrypt-cost", "4"]) as endpoint:
        auth = connect(endpoint, user="root", password="s3cret").auth
        for name in ("ann", "root"):
            auth.add_role(name)
            auth.add_user(name, "s3cret")
            auth.grant_role(name, name)
        auth.grant_permission("ann", "readwrite", prefix="a/")
        auth.enable()
        assert auth.status().enabled
        assert (auth.users(), auth.roles(), auth.user_roles("ann")) == (["ann", "root"], ["ann", "root"], ["ann"])
        assert auth.permissions("ann") == [Permission("readwrite", "a/", "a0")]
        with pytest.raises(Refused, match="password length exceeds"):
            auth.add_user("long", "s3cret" * 20)
        ann = connect(endpoint, user="ann", password="s3cret")
        ann.put("a/k", "1")
        # This ends the validity of her token.
        auth.change_password("ann", "s3cret")
        ann.put("a/k", "2")
        assert connect(endpoint, token=auth.authenticate("ann", "s3cret")).get("a/k").version == 2
        auth.revoke_permission("ann", prefix="a/")
        with pytest.raises(errors.PermissionDenied):
            ann.get("a/k")
        auth.revoke_role("ann", "ann")
        auth.delete_role("ann")
        auth.delete_user("ann")
        assert auth.users() == auth.roles() == ["root"]
        auth.disable()
        assert not auth.status().enabled
