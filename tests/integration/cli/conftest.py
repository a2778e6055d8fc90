"""A server for all tests of a module, and keys on it for each test."""

from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.integration.cli.keys import Keys
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve


@pytest.fixture(scope="module")
def live(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of raftkv, and also of etcd for a test with `ALSO_ON_ETCD`."""
    with serve(getattr(request, "param", "raftkv"), tmp_path_factory.mktemp("server")) as endpoint:
        yield endpoint


@pytest.fixture
def keys(live: str) -> Iterator[Keys]:
    with Client(live, timeout=CALL_SECONDS) as client:
        keys = Keys(live, client, f"/{client.put('tests', '')}/")
        yield keys
        keys.delete()
