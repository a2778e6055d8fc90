"""A watcher that keeps up gets one response for each revision, as from etcd, whatever its member applies at once.

NIXL discards a response with several events, and go-micro reads only the first.

Guarantees: ordered-watches.
"""

import http.client
import json
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import json_format

from raftkv.client import Client, rpcs
from raftkv.load.policy import PATIENCE_SECONDS
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.watch.hub import SMALL_GROUP
from raftkv.testing import MemberGroup
from tests.support.programs.processes import STABLE_LEADER
from tests.support.programs.servers import KINDS, serve, serve_members
from tests.support.watching import SECONDS, Stream

REVISIONS = 40
"""Revisions of a burst. etcd merges responses once 128 wait for one stream."""

type Next = Callable[[], pb.WatchResponse]
type Watch = Callable[..., AbstractContextManager[Next]]
type Shape = tuple[int, list[int]]
"""The revision in the header of a response, and those of its events."""


@pytest.fixture(scope="module", params=KINDS)
def members(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MemberGroup]:
    # etcd's first election takes up to one timeout.
    flags = STABLE_LEADER if request.param == "raftkv" else ("--election-timeout", "5000")
    with serve_members(request.param, tmp_path_factory.mktemp("members"), 3, *flags) as running:
        yield running


def under(prefix: bytes, **fields: Any) -> pb.WatchCreateRequest:
    return pb.WatchCreateRequest(key=prefix + b"/", range_end=prefix + b"0", **fields)


@contextmanager
def over_grpc(endpoint: str, *requests: pb.WatchCreateRequest) -> Iterator[Next]:
    with Stream(endpoint) as stream:
        for request in requests:
            stream.create_as(request)
            assert stream.next().created
        yield stream.next


@contextmanager
def over_json(endpoint: str, *requests: pb.WatchCreateRequest) -> Iterator[Next]:
    body = "".join(json_format.MessageToJson(pb.WatchRequest(create_request=request)) for request in requests)
    with closing(http.client.HTTPConnection(endpoint, timeout=SECONDS)) as connection:
        connection.request("POST", "/v3/watch", body)
        with connection.getresponse() as lines:

            def read() -> pb.WatchResponse:
                return json_format.ParseDict(json.loads(lines.readline())["result"], pb.WatchResponse())

            for _ in requests:
                assert read().created
            yield read


def shapes(read: Next, watchers: int, last: int) -> list[list[Shape]]:
    """Read until each watcher of a stream has the revision `last`. Fragments count as one response."""
    found: list[list[Shape]] = [[] for _ in range(watchers)]
    events: list[int] = []
    while watchers:
        response = read()
        assert not response.canceled
        events += [event.kv.mod_revision for event in response.events]
        if events and not response.fragment:
            found[response.watch_id].append((response.header.revision, events))
            watchers -= events[-1] >= last
            events = []
    return found


def put(client: Client, keys: list[bytes], value: bytes = b"", lease: int = 0) -> int:
    """Put keys in one transaction, and return its revision."""
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease)) for key in keys]
    return client.call(rpcs.TXN, pb.TxnRequest(success=puts)).header.revision


@contextmanager
def late_follower(members: MemberGroup) -> Iterator[Client]:
    """Pause the first follower, and yield a client of the leader. The follower then applies all writes at once."""
    follower = members.followers()[0]
    with Client(members.leader().endpoint, timeout=SECONDS) as client:
        follower.pause()
        try:
            yield client
        finally:
            follower.signal(signal.SIGCONT)


def one_each(revisions: list[int], events: int = 1) -> list[Shape]:
    return [(revision, [revision] * events) for revision in revisions]


@pytest.mark.parametrize("watch", [over_grpc, over_json])
def test_a_burst_that_overflows_the_queue_of_a_stream_is_not_merged(members: MemberGroup, watch: Watch) -> None:
    prefix = watch.__name__.encode()
    keys = [prefix + b"/a", prefix + b"/b"]
    requests = [
        pb.WatchCreateRequest(key=keys[0]),
        under(prefix, prev_kv=True, fragment=True),
        under(prefix, filters=[pb.WatchCreateRequest.NOPUT]),
    ]
    with watch(members.followers()[0].endpoint, *requests) as read:
        with late_follower(members) as client:
            # With previous values, the second revision needs fragments.
            puts = [put(client, keys, bytes(600_000 if at < 2 else 50_000)) for at in range(REVISIONS - 3)]
            delete = pb.DeleteRangeRequest(key=prefix + b"/", range_end=prefix + b"0")
            deletions = []
            for _ in range(2):
                puts.append(put(client, keys))
                deletions.append(client.call(rpcs.DELETE_RANGE, delete).header.revision)
        both = sorted(puts + deletions)
        assert shapes(read, 3, both[-1]) == [one_each(both), one_each(both, 2), one_each(deletions, 2)]


def test_a_large_group_gets_a_response_for_each_revision(members: MemberGroup) -> None:
    endpoint = members.followers()[0].endpoint
    with ExitStack() as stack:
        streams = [
            stack.enter_context(watch(endpoint, under(b"group")))
            for watch in (over_grpc, over_json)
            for _ in range(SMALL_GROUP // 2 + 2)
        ]
        with late_follower(members) as client:
            puts = [put(client, [b"group/%d" % number]) for number in range(REVISIONS)]
        for read in streams:
            assert shapes(read, 1, puts[-1]) == [one_each(puts)]


@pytest.mark.parametrize("members", ["raftkv"], indirect=True)
@pytest.mark.parametrize("watch", [over_grpc, over_json])
def test_a_large_group_on_one_stream_gets_a_response_for_each_revision(members: MemberGroup, watch: Watch) -> None:
    """etcd would merge here, because more than 128 responses wait for the stream."""
    requests = [under(b"crowd")] * (SMALL_GROUP + 2)
    with watch(members.followers()[0].endpoint, *requests) as read:
        with late_follower(members) as client:
            puts = [put(client, [b"crowd/k"], bytes(size)) for size in (10, 900, 5000) * 20]
        assert shapes(read, len(requests), puts[-1]) == [one_each(puts)] * len(requests)


@pytest.mark.parametrize("members", ["raftkv"], indirect=True)
def test_the_backlog_of_a_client_that_does_not_read_is_merged(members: MemberGroup) -> None:
    endpoint = members.leader().endpoint
    with over_json(endpoint, under(b"unread")) as read, Client(endpoint, timeout=SECONDS) as client:
        # The large values fill the sockets and the queue.
        puts = [put(client, [b"unread/k"], bytes(size)) for size in [1_000_000] * 20 + [1] * 10]
        time.sleep(1.5 * PATIENCE_SECONDS)
        (found,) = shapes(read, 1, puts[-1])
    assert [revision for _, revisions in found for revision in revisions] == puts
    assert len(found[-1][1]) > 1


def test_history_is_merged_and_has_the_current_revision_in_its_header(members: MemberGroup) -> None:
    endpoint = members.leader().endpoint
    with Client(endpoint, timeout=SECONDS) as client:
        puts = [put(client, [b"history/k"]) for _ in range(5)]
        current = put(client, [b"elsewhere"])
    with over_grpc(endpoint, under(b"history", start_revision=puts[0])) as read:
        assert shapes(read, 1, puts[-1]) == [[(current, puts)]]


@pytest.mark.parametrize("kind", KINDS)
def test_each_expired_lease_has_its_own_revision_and_response(kind: str, tmp_path: Path) -> None:
    leases = range(1, REVISIONS + 1)
    request = under(b"leased", filters=[pb.WatchCreateRequest.NOPUT])
    with (
        serve(kind, tmp_path) as endpoint,
        Client(endpoint, timeout=SECONDS) as client,
        over_grpc(endpoint, request) as grpc_read,
        over_json(endpoint, request) as json_read,
    ):
        for lease in leases:
            client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=5))
            put(client, [b"leased/%d/b" % lease, b"leased/%d/a" % lease], lease=lease)
        for read in (grpc_read, json_read):
            responses = [read() for _ in leases]
            assert sorted([event.kv.key for event in one.events] for one in responses) == sorted(
                [b"leased/%d/a" % lease, b"leased/%d/b" % lease] for lease in leases
            )
            revisions = [one.header.revision for one in responses]
            assert revisions == sorted(set(revisions))
            assert all(event.kv.mod_revision == one.header.revision for one in responses for event in one.events)
