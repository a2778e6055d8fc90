"""The synchronous client, which is generated from the asynchronous one."""

import contextlib
import inspect
from pathlib import Path

import pytest

from raftkv import client, errors
from raftkv.client import Client, LeaseLost, NotConnected, QueuePlaceLost, Refused, WatchCompacted
from tests.support.servers import serve

PAIRS = [
    (client.AsyncClient, client.Client),
    (client.AsyncWatch, client.Watch),
    (client.AsyncLease, client.Lease),
    (client.AsyncLock, client.Lock),
    (client.AsyncElection, client.Election),
    (client.AsyncTransaction, client.Transaction),
]
ENTERED = {"__aenter__": "__enter__", "__anext__": "__next__"}


def public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_") or name in ENTERED}


@pytest.mark.parametrize(("asynchronous", "synchronous"), PAIRS)
def test_both_clients_have_the_same_methods_and_parameters(asynchronous: type, synchronous: type) -> None:
    names = public(asynchronous)
    assert names
    for name in names:
        methods = getattr(asynchronous, name), getattr(synchronous, ENTERED.get(name, name))
        if callable(methods[0]):
            first, second = (
                [(one.name, one.kind, one.default) for one in inspect.signature(method).parameters.values()]
                for method in methods
            )
            assert first == second, name


def test_the_synchronous_client_raises_the_documented_errors(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=60.0, dial_timeout=60.0) as one:
        revision = one.put("k", "1").header.revision
        one.compact(one.put("k", "2").header.revision)
        with one.watch("k", start_revision=revision) as watch, pytest.raises(WatchCompacted):
            next(watch)
        with pytest.raises(Refused) as missing:
            one.lease_keep_alive_once(4711)
        assert isinstance(missing.value, errors.LeaseNotFound)
        with pytest.raises(errors.LeaseTTLTooLarge), one.lease(10**10):
            pass
        with one.lease(600) as lease:
            assert 500 < lease.valid_seconds <= 600
            lease.check()
        with one.lease(1) as lost:
            # After a pause of the machine, the lease has already expired.
            with contextlib.suppress(errors.LeaseNotFound):
                one.lease_revoke(lost.id)
            assert lost.wait_lost(60)
            assert lost.valid_seconds == 0
            with pytest.raises(LeaseLost):
                lost.check()
        with one.lock("l"), pytest.raises(TimeoutError), one.lock("l", timeout=0):
            pass
        with one.election("e") as election:
            election.campaign("me")
            one.delete(election.key)
            with pytest.raises(QueuePlaceLost):
                election.proclaim("still me")
        with pytest.raises(RuntimeError, match="own"):
            one.stm(fails)
        assert one.get("written") is None


def fails(transaction: client.Transaction) -> None:
    transaction.put("written", "never")
    raise RuntimeError("its own error")


def test_every_operation_raises_not_connected_without_a_cluster() -> None:
    with Client("127.0.0.1:1", timeout=5.0, dial_timeout=0.2) as unconnected:
        for use in (
            lambda: unconnected.watch("k").ready(),
            lambda: unconnected.lease(5).__enter__(),
            lambda: unconnected.lock("l").__enter__(),
            lambda: unconnected.election("e").campaign("me"),
            lambda: next(unconnected.election("e").observe()),
            lambda: unconnected.stm(lambda transaction: transaction.get("k")),
            lambda: next(unconnected.snapshot()),
        ):
            with pytest.raises(NotConnected):
                use()
