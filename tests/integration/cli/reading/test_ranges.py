"""Large ranges: neither a slow consumer nor a compaction loses keys, and paging does not change the output."""

import io
import subprocess
import tempfile
import threading
import tracemalloc
from collections.abc import Iterator
from functools import partial

import pytest

from raftctl.commands.kv import print_range
from raftctl.commands.make_mirror import Mirror
from raftctl.printers.formats import make_printer
from raftctl.reading import ranges
from raftkv.client import Client
from raftkv.client.rpcs import RANGE
from raftkv.errors import Compacted
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.testing import InProcessMember
from tests.support.programs import stand_in
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment

KEYS = [b"k/%03d" % number for number in range(200)]
VALUE = b"v" * 20_000
ALL = {"key": b"k/", "range_end": b"k0"}


@pytest.fixture(scope="module")
def member() -> Iterator[InProcessMember]:
    with InProcessMember() as member:
        client = member.client(timeout=60)
        for key in KEYS:
            client.put(key, VALUE)
        yield member


@pytest.fixture(scope="module")
def client(member: InProcessMember) -> Client:
    return member.client(timeout=60)


def compact(client: Client) -> None:
    client.put("other", "1")
    client.put("other", "2")
    client.admin.compact(client.range("other").revision)


def keys(found: ranges.Range) -> list[bytes]:
    return [kv.key for page in found.pages for kv in page.kvs]


@pytest.mark.parametrize("flag", ["-w=simple", "-w=yaml", "--stream"])
def test_a_slow_reader_loses_nothing_to_a_compaction(member: InProcessMember, client: Client, flag: str) -> None:
    command = [stand_in.raftctl(), "--endpoints", member.endpoints, *LONG_TIMEOUTS]
    with subprocess.Popen([*command, "get", "k/", "--prefix", flag], stdout=subprocess.PIPE, env=environment()) as get:
        output = get.stdout.readline()
        compact(client)
        output += get.stdout.read()
        assert (get.wait(BOUND_SECONDS), output.count(VALUE)) == (0, len(KEYS))


def test_a_slow_mirror_loses_nothing_to_a_compaction(client: Client) -> None:
    class Finished(Exception):
        pass

    def show(position: str) -> None:
        if mirror.changes > len(KEYS):
            raise Finished
        compact(client)
        if "up to revision" in position:
            client.put(KEYS[0], VALUE)

    with InProcessMember() as destination:
        sink = destination.client(timeout=60)
        mirror = Mirror(client, sink, b"k/", b"k/", 128)
        with pytest.raises(Finished):
            mirror.run(0, show)
        assert sink.count("k/") == len(KEYS)


@pytest.mark.parametrize(("compactions", "paged"), [(1, True), (100, False)])
def test_a_compaction_between_pages_restarts_the_range(client: Client, compactions: int, paged: bool) -> None:
    limits = []

    def call(request: RangeRequest) -> RangeResponse:
        limits.append(request.limit)
        response = client.call(RANGE, request)
        if len(limits) <= compactions:
            compact(client)
        return response

    with ranges.fetch(call, RangeRequest(**ALL)) as found:
        assert keys(found) == KEYS
    assert bool(limits[-1]) == paged


@pytest.mark.parametrize("limit", [0, 150])
def test_pages_that_end_early_are_replaced_by_one_request(client: Client, limit: int) -> None:
    def call(request: RangeRequest) -> RangeResponse:
        return RangeResponse() if request.revision else client.call(RANGE, request)

    with ranges.fetch(call, RangeRequest(**ALL, limit=limit)) as found:
        assert keys(found) == KEYS[: limit or None]


def test_a_page_is_formatted_during_the_next_request_and_dropped_at_a_restart(client: Client) -> None:
    requests, second_request = [], threading.Event()

    def call(request: RangeRequest) -> RangeResponse:
        requests.append(request.key)
        if len(requests) == 2:
            second_request.set()
        elif len(requests) == 3:
            compact(client)
        return client.call(RANGE, request)

    def format_page(page: RangeResponse) -> bytes:
        assert second_request.wait(BOUND_SECONDS)
        return b"".join(kv.key for kv in page.kvs)

    with ranges.fetch(call, RangeRequest(**ALL), format_page=format_page) as found:
        assert b"".join(found.formatted) == b"".join(KEYS)
    assert requests.count(ALL["key"]) == 2


def test_a_compacted_revision_is_an_error(client: Client) -> None:
    compact(client)
    with pytest.raises(Compacted), ranges.fetch(partial(client.call, RANGE), RangeRequest(**ALL, revision=2)):
        pass


@pytest.mark.parametrize("name", [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("mod", "create")])
def test_a_filter_takes_one_request_as_in_etcdctl(client: Client, name: str) -> None:
    request, sent = RangeRequest(**ALL, **{name: 100}), []
    with ranges.fetch(lambda one: sent.append(one) or client.call(RANGE, one), request):
        assert sent == [request]


def test_a_large_range_needs_little_memory() -> None:
    def chunks(_: RangeRequest) -> Iterator[RangeResponse]:
        return (RangeResponse(kvs=[{"key": key, "value": bytes(1 << 20)}]) for key in KEYS[:40])

    tracemalloc.start()
    try:
        with ranges.fetch(pytest.fail, RangeRequest(**ALL), chunks) as found:
            assert keys(found) == KEYS[:40]
        assert tracemalloc.get_traced_memory()[1] < 2 * ranges.MEMORY_BYTES
    finally:
        tracemalloc.stop()


class NearlyFull(io.BytesIO):
    def write(self, data: bytes) -> int:
        return super().write(data[: max(0, 2_000_000 - self.tell())])


@pytest.mark.parametrize(
    "patch", [("tempdir", "/no/such/directory"), ("TemporaryFile", lambda **_: NearlyFull())], ids=["missing", "full"]
)
def test_a_range_does_not_depend_on_the_temporary_file(
    client: Client, monkeypatch: pytest.MonkeyPatch, patch: tuple[str, object]
) -> None:
    monkeypatch.setattr(ranges, "MEMORY_BYTES", 0)
    monkeypatch.setattr(tempfile, *patch)
    with ranges.fetch(partial(client.call, RANGE), RangeRequest(**ALL)) as found:
        assert keys(found) == KEYS


@pytest.mark.parametrize("form", ["simple", "json", "fields", "protobuf"])
@pytest.mark.parametrize("fields", [ALL, ALL | {"limit": 150}, {"key": b"x", "range_end": b"y"}])
def test_pages_are_printed_like_one_response(
    client: Client, capsysbinary: pytest.CaptureFixture[bytes], form: str, fields: dict[str, object]
) -> None:
    request, printer = RangeRequest(**fields, keys_only=True), make_printer(form, hexadecimal=False, value_only=False)
    printer.keys(client.call(RANGE, request))
    expected = capsysbinary.readouterr().out
    with ranges.fetch(partial(client.call, RANGE), request, format_page=printer.format_page) as found:
        print_range(printer, request, found)
    assert capsysbinary.readouterr().out == expected
