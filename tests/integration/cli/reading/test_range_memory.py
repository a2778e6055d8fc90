"""The memory of a range does not depend on its size, or on the order of small and large values."""

import itertools
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from raftctl.reading import ranges
from raftkv.client import Client, Put
from raftkv.client._core.paging import Pages
from raftkv.client.errors import Unavailable
from raftkv.client.rpcs import RANGE
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.status import Code
from tests.support.load.command_cost import measure
from tests.support.programs import in_process
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment
from tests.support.programs.servers import SLOW_KINDS, serve

MAX_MIB = 150
LARGE = 1_000_000


def fill(endpoint: str, runs: list[tuple[int, int]]) -> int:
    """Write runs of keys, each given by their number and the size of their values. Return the bytes of `get`."""
    numbers, printed = itertools.count(), 0
    with Client(endpoint, timeout=60) as client:
        for count, size in runs:
            keys, step = [b"k/%06d" % next(numbers) for _ in range(count)], 100 if size < 1000 else 1
            for start in range(0, count, step):
                client.txn(then=[Put(key, b"v" * size) for key in keys[start : start + step]])
            printed += count * (len(keys[0]) + size + 2)
    return printed


@pytest.mark.parametrize("kind", SLOW_KINDS)
@pytest.mark.parametrize(
    "runs",
    [
        pytest.param([(700, 10), (100, LARGE), (10, 10)], id="100 MB"),
        pytest.param([(1000, LARGE)], id="large", marks=pytest.mark.soak),
        pytest.param([(64, 10), (1000, LARGE)], id="few small first", marks=pytest.mark.soak),
        pytest.param([(20_000, 10), (1000, LARGE)], id="many small first", marks=pytest.mark.soak),
        pytest.param([(2000, 10), (100, LARGE)] * 10, id="in turn", marks=pytest.mark.soak),
    ],
)
def test_large_values_after_small_ones_need_little_memory(
    kind: str, runs: list[tuple[int, int]], tmp_path: Path
) -> None:
    with serve(kind, tmp_path / "server") as endpoint:
        printed, output = fill(endpoint, runs), tmp_path / "output"
        command = [sys.executable, "-m", "raftctl", "--endpoints", endpoint, *LONG_TIMEOUTS, "get", "k/", "--prefix"]
        for flags in ([], ["--stream"]):
            assert measure([*command, *flags], output, environment()).peak_mib < MAX_MIB, flags
            assert output.stat().st_size == printed
        assert measure([*command, "-w=json"], output, environment()).peak_mib < MAX_MIB
        assert output.stat().st_size > printed
    output.unlink()


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, int]]:
    """A member with a value that is larger than a page may be, and the bytes of its range."""
    with serve("raftkv", tmp_path_factory.mktemp("server"), flags=["--max-request-bytes=6000000"]) as endpoint:
        yield endpoint, fill(endpoint, [(300, 10), (1, ranges.MAX_PAGE_BYTES + 1), (3, 10)])


@pytest.mark.parametrize("flags", [[], ["--stream"]])
def test_a_value_may_be_larger_than_a_page(live: tuple[str, int], flags: list[str]) -> None:
    endpoint, printed = live
    result = in_process.raftctl("--endpoints", endpoint, *LONG_TIMEOUTS, "get", "k/", "--prefix", *flags)
    assert (result.status, len(result.stdout), result.stderr) == (0, printed, "")


def test_a_page_that_takes_too_long_is_reduced(live: tuple[str, int]) -> None:
    def page(request: RangeRequest) -> RangeResponse:
        if request.limit > Pages.FIRST_KEYS:
            raise Unavailable(Code.DEADLINE_EXCEEDED, "too late")
        return client.call(RANGE, request)

    request = RangeRequest(key=b"k/", range_end=b"k0", keys_only=True)
    with Client(live[0], timeout=60) as client, ranges.fetch(partial(client.call, RANGE), request, page=page) as found:
        assert [kv.key for page in found.pages for kv in page.kvs] == [b"k/%06d" % number for number in range(304)]
