"""With authentication, what a server refuses on a shared stream does not hurt the others on it."""

from collections.abc import Callable, Iterator

import pytest

from raftkv import errors
from raftkv.client import Client, Namespace
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD, both_clients, compact, values
from tests.support import users
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve

ANN = {"user": "ann", "password": users.PASSWORD}


@pytest.fixture(scope="module")
def root(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with (
        serve(kind, tmp_path_factory.mktemp("server"), flags=users.CHEAP) as endpoint,
        Client(endpoint, timeout=CALL_SECONDS, user="root", password=users.PASSWORD) as client,
    ):
        users.set_up(client)
        yield client


@pytest.fixture
def ann(connect: Callable[..., Client], root: Client, prefix: str) -> Namespace[bytes]:
    return connect(root.endpoints, **ANN).namespace(f"/ann/{prefix}")


def end_tokens(root: Client) -> None:
    root.auth.change_password("ann", users.PASSWORD)


@ALSO_ON_ETCD
def test_a_denied_watch_ends_alone(connect: Callable[..., Client], root: Client) -> None:
    ann = connect(root.endpoints, **ANN)
    with ann.watch("/ann/k") as watch:
        for _ in range(2):
            with pytest.raises(errors.PermissionDenied):
                ann.watch("/bob/k")
        ann.put("/ann/k", "v")
        assert values(watch, 1) == [b"v"]


@ALSO_ON_ETCD
def test_a_new_watch_with_an_old_token_does_not_end_the_others(ann: Namespace[bytes], root: Client) -> None:
    with ann.watch("k") as old:
        for number in range(5):
            end_tokens(root)
            compact(root)
            with ann.watch("k") as new:
                ann.put("k", str(number))
                assert values(old, 1) == values(new, 1) == [b"%d" % number]


def test_leases_survive_denied_renewals_of_others_and_the_end_of_their_token(root: Client) -> None:
    with both_clients(root.endpoints, **ANN) as clients:
        leases = [client.lease(9).__enter__() for client in clients for _ in range(60)]
        denied = leases[::3]
        for lease in denied:
            # Renewing a lease needs the permission to write its keys.
            root.put(f"/bob/{lease.id}", "", lease=lease.id)
        end_tokens(root)
        until(lambda: all(lease.lost for lease in denied), "the denied leases are lost")
        assert not leases[-1].wait_lost(1)
        assert [lease for lease in leases if lease.lost] == denied
