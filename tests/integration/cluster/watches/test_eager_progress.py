"""Which clients of a real member get eager progress notifications."""

from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.support.programs.processes import cluster
from tests.support.watching import SECONDS, Stream


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with cluster(tmp_path_factory.mktemp("eager"), 1) as members:
        yield members.endpoints


def test_a_request_brings_notifications_but_not_to_our_client(endpoint: str) -> None:
    with (
        Client(endpoint, timeout=SECONDS) as client,
        client.watch("k", progress_notify=True) as watch,
        Stream(endpoint) as stream,
    ):
        stream.create(key=b"k", progress_notify=True)
        assert stream.next().created
        notified = 0
        # On a slow machine, a put may come too late for a notification.
        for _ in range(500):
            watch.request_progress()
            assert not watch.next_batch(SECONDS).events
            stream.progress()
            while stream.next().watch_id == 0:
                notified += 1
            client.put("other", "")
            if notified >= 5:
                break
        assert notified >= 5
        client.put("k", "")
        assert watch.next_batch(SECONDS).events, "the client reported progress that its user had not requested"
