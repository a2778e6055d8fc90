"""The fixtures `raftkv` and `raftkv_cluster` (docs/testing.md).

pytest imports this module in every project that has raftkv installed, so only the fixtures import the rest of raftkv.
"""

import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from typing import TYPE_CHECKING, Any

import pytest

# pytest reads every name of a plugin at its start, which would resolve lazy imports.
if TYPE_CHECKING:
    from raftkv.testing import Cluster, HostedMember

_CLUSTER: pytest.StashKey[Cluster] = pytest.StashKey()
_MEMBER: pytest.StashKey[HostedMember] = pytest.StashKey()
_LOG_LINES = 20


class _PlainImports:
    """Finds the modules of raftkv without pytest's import hook.

    pytest rewrites the assertions in every package that has a plugin. This finder avoids that, because rewriting all of
    raftkv takes several seconds.
    """

    def __init__(self, rewriter: object) -> None:
        self._rewriter = rewriter

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        if not name.startswith("raftkv."):
            return None
        finders = (finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if finder is not self._rewriter)
        return next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Install `_PlainImports` before a conftest.py can import raftkv."""
    finder = _PlainImports(early_config.pluginmanager.rewrite_hook)
    sys.meta_path.insert(0, finder)
    early_config.add_cleanup(lambda: sys.meta_path.remove(finder) if finder in sys.meta_path else None)


def pytest_configure(config: pytest.Config) -> None:
    """Register the markers that configure the fixtures."""
    config.addinivalue_line("markers", "raftkv(flags=[...]): arguments of the member of the raftkv fixture")
    config.addinivalue_line("markers", "raftkv_cluster(members=3, ...): arguments of raftkv.testing.Cluster")


@pytest.fixture
def raftkv(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[HostedMember]:
    """An empty etcd v3 server in a child process. Use `.client()`, `.endpoints` or $ETCD_ENDPOINTS."""
    from raftkv.testing import HostedMember

    with _start(HostedMember, request, monkeypatch) as member:
        request.node.stash[_MEMBER] = member
        yield member
        del request.node.stash[_MEMBER]


@pytest.fixture
def raftkv_cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """An empty etcd v3 cluster of three processes, with faults such as `.kill_leader()` and `.partition(a, b)`."""
    from raftkv.testing import Cluster

    with _start(Cluster, request, monkeypatch) as cluster:
        request.node.stash[_CLUSTER] = cluster
        yield cluster
        del request.node.stash[_CLUSTER]


def _start(kind: type, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    from raftkv.client.internal import defaults
    from raftkv.system.platforms import UnsupportedSystem

    marker = request.node.get_closest_marker(request.fixturename)
    try:
        started = kind(*marker.args, **marker.kwargs) if marker else kind()
    except UnsupportedSystem as error:
        raise pytest.fail.Exception(f"fixture {request.fixturename}: {error}", pytrace=False) from None
    for name, value in started.environment.items():
        monkeypatch.setenv(name, value)
    # etcdctl prefers a domain to endpoints.
    for name in ("ETCDCTL_DISCOVERY_SRV", "RAFTCTL_DISCOVERY_SRV"):
        monkeypatch.delenv(name, raising=False)
    # This is not undone: work that outlives the test must fail, rather than reach the developer's own store.
    defaults.redirect(started.environment["ETCD_ENDPOINTS"])
    return started


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    """Add the faults and the end of each member's log to the report of a failed test."""
    if call.excinfo is None:
        return
    if hosted := item.stash.get(_MEMBER, None):
        item.add_report_section(call.when, "raftkv", _end_of(hosted.log()))
    if (cluster := item.stash.get(_CLUSTER, None)) is None:
        return
    began = next((time for time, _ in cluster.history), 0)
    events = (f"{(time - began) / 1e9:7.3f} s  {event}" for time, event in cluster.history)
    item.add_report_section(call.when, "raftkv faults", "\n".join(events))
    for member in cluster.members:
        item.add_report_section(call.when, f"raftkv {member}", _end_of(member.log()))


def _end_of(log: str) -> str:
    return "\n".join(log.splitlines()[-_LOG_LINES:])
