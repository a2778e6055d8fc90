"""The client's rules for ranges, endpoints, errors, pages and failover, without a server.

Guarantees: safe-client.
"""

import pickle

import pytest

from raftkv import errors
from raftkv.client import OutcomeUnknown, Refused, Unavailable
from raftkv.client._core import endpoints
from raftkv.client._core.failover import FIRST_PROBE_SECONDS, RECONNECT_SECONDS, Attempts, Rotation
from raftkv.client._core.paging import Pages
from raftkv.client._core.scope import key_range
from raftkv.client.errors import classify
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import Code


def test_key_range() -> None:
    assert key_range("ä") == ("ä".encode(), b"")
    assert key_range("a", "b") == (b"a", b"b")
    assert key_range(None, prefix="") == (b"\0", b"\0")
    with pytest.raises(TypeError, match="give either a key, a key and an end, or only a prefix"):
        key_range("a", "b", prefix="a")


@pytest.mark.parametrize(
    ("endpoint", "target"),
    [
        (":2379", "localhost:2379"),
        ("[]:2379", "localhost:2379"),
        ("[::]:2379", "localhost:2379"),
        ("http://:2379", "localhost:2379"),
        ("https://:2379", "https://localhost:2379"),
        ("https://[127.0.0.1]:2379", "https://127.0.0.1:2379"),
        ("[localhost]:1", "localhost:1"),
        ("HTTPS://a:1", "https://a:1"),
        ("http://a:1/v3?x", "a:1"),
        ("http://[fe80::1%25eth0]:1", "[fe80::1%eth0]:1"),
    ],
)
def test_endpoints_have_the_forms_of_etcds_client(endpoint: str, target: str) -> None:
    assert endpoints.target(endpoint) == target


def test_targets() -> None:
    assert endpoints.targets("a:1, http://b:2/,a:1") == ["a:1", "b:2"]
    assert endpoints.targets(["[::1]:2379", "unix:/run/raftkv"]) == ["[::1]:2379", "unix:/run/raftkv"]
    assert endpoints.targets("https://a:1/,b:1") == ["https://a:1", "b:1"]
    assert endpoints.targets("https://a:1,b:1,http://c:1", tls=True) == ["https://a:1", "https://b:1", "c:1"]
    for bad, why in (
        ("unixs://a", "TLS on Unix sockets is not supported"),
        ("https://localhost", "has no port"),
        ("localhost", "has no port"),
        (
            "ftp://localhost:1",
            "ftp://localhost:1 is not valid: write host:port, http://host:port or https://host:port",
        ),
        ("localhost:1/x", "is not valid"),
        ("localhost:65536", "between 1 and 65535"),
        ("2379", "has no port"),
        ("http://localhost", "has no port"),
        (" ,", "no endpoints"),
    ):
        with pytest.raises(ValueError, match=why):
            endpoints.targets(bad)


def test_every_error_of_etcd_keeps_its_class() -> None:
    for kind in errors.EtcdError.__subclasses__():
        for read in (True, False):
            assert isinstance(classify(kind.CODE, kind.TEXT, repeatable=read), kind)


def test_only_ambiguous_errors_mean_an_unknown_outcome() -> None:
    """After these errors, etcd may have carried out the write."""
    ambiguous = {
        *(errors.LeaderChanged, errors.Stopped, errors.Timeout, errors.TimeoutDueToLeaderFail),
        *(errors.TimeoutDueToConnectionLost, errors.TimeoutWaitAppliedIndex),
        *(errors.Canceled, errors.DeadlineExceeded, errors.WatchCanceled, errors.TimeoutLeaderTransfer),
    }
    unknown = {
        kind
        for kind in errors.EtcdError.__subclasses__()
        if isinstance(classify(kind.CODE, kind.TEXT, repeatable=False), OutcomeUnknown)
    }
    assert unknown == ambiguous


def test_errors_survive_pickling() -> None:
    error = classify(Code.OUT_OF_RANGE, errors.Compacted.TEXT, repeatable=True)
    copy = pickle.loads(pickle.dumps(error))
    assert isinstance(copy, errors.Compacted)
    assert isinstance(copy, Refused)
    assert type(copy).__qualname__ == "Compacted"
    assert str(copy) == errors.Compacted.TEXT
    plain = pickle.loads(pickle.dumps(classify(Code.INTERNAL, "x", repeatable=False)))
    assert type(plain) is OutcomeUnknown


def answer(keys: list[bytes], *, more: bool, size: int = 0) -> rpc_pb2.RangeResponse:
    header = rpc_pb2.ResponseHeader(revision=7)
    return rpc_pb2.RangeResponse(
        header=header, kvs=[kv_pb2.KeyValue(key=key, value=b"v" * size) for key in keys], more=more
    )


def test_the_next_page_begins_after_the_last_key_at_the_same_revision() -> None:
    pages = Pages(rpc_pb2.RangeRequest(key=b"a", range_end=b"c"))
    assert (pages.request.key, pages.request.revision, pages.request.limit) == (b"a", 0, Pages.FIRST_KEYS)
    assert pages.take(answer([b"a", b"b"], more=True))
    assert (pages.request.key, pages.request.range_end, pages.request.revision) == (b"b\0", b"c", 7)
    assert not pages.take(answer([b"bb"], more=False))


def test_the_size_of_values_determines_the_keys_per_page() -> None:
    pages = Pages(rpc_pb2.RangeRequest(key=b"a", range_end=b"c"), page_bytes=10_000)
    pages.take(answer([b"a"] * 10, more=True, size=5_000))
    assert pages.request.limit == 1
    pages.take(answer([b"a"], more=True, size=10))
    assert pages.request.limit == 2, "later values may be large again"
    pages.take(answer([b"a"] * 1000, more=True, size=10))
    assert 100 < pages.request.limit <= 10_000 // 10
    pages.take(answer([], more=True))
    assert not pages.take(answer([], more=True)), "an empty page must be the last one"


def test_a_page_shrinks_down_to_one_key() -> None:
    pages = Pages(rpc_pb2.RangeRequest(key=b"a", range_end=b"c"))
    pages.take(answer([b"a"] * 1000, more=True))
    assert [(pages.shrink(), pages.request.limit) for _ in range(3)] == [(True, 62), (True, 1), (False, 1)]


def test_pages_stay_small_for_the_keys_of_a_refused_one() -> None:
    pages, limits = Pages(rpc_pb2.RangeRequest(key=b"a", range_end=b"c")), []
    pages.shrink()
    for _ in range(34):
        limits.append(pages.request.limit)
        pages.take(answer([b"a"] * pages.request.limit, more=True))
    assert limits == [2] * 32 + [4, 8]


def test_the_limit_applies_to_all_pages_together() -> None:
    pages = Pages(rpc_pb2.RangeRequest(key=b"a", range_end=b"c", limit=3))
    assert pages.request.limit == 3
    assert pages.take(answer([b"a", b"b"], more=True))
    assert pages.request.limit == 1
    assert not pages.take(answer([b"bb"], more=True))


def test_pages_require_ascending_order_of_keys() -> None:
    for order in ({"sort_order": "DESCEND"}, {"sort_target": "MOD"}):
        with pytest.raises(ValueError, match="ascending order of keys"):
            Pages(rpc_pb2.RangeRequest(key=b"a", **order))  # type: ignore[arg-type]


def attempts(*targets: str, read: bool = False, only: str | None = None) -> Attempts:
    return Attempts(Rotation(targets or ("a", "b")), only, repeatable=read, now=100.0, timeout=5.0, dial_timeout=2.0)


def test_endpoints_share_the_dial_timeout() -> None:
    trying = attempts("a", "b")
    assert trying.connect_seconds(100.0) == FIRST_PROBE_SECONDS
    assert trying.connect_failed("a", "refused", 101.0) == 0.0
    assert (trying.target, trying.connect_seconds(101.75)) == ("b", 0.25)
    assert 0 < trying.connect_failed("b", "refused", 101.9) <= 0.1
    assert trying.target == "a"
    with pytest.raises(Unavailable):
        trying.connect_failed("a", "refused", 102.0)


def test_a_call_to_one_endpoint_has_the_whole_dial_timeout() -> None:
    trying = attempts("a", "b", only="c")
    assert (trying.target, trying.connect_seconds(100.0)) == ("c", 2.0)
    assert 0 < trying.connect_failed("c", "refused", 100.1) <= 0.1
    assert trying.target == "c"
    with pytest.raises(Unavailable, match=r"could not connect to c \(refused\)$"):
        trying.connect_failed("c", "refused", 102.0)


def test_a_read_is_not_repeated_shortly_before_its_deadline() -> None:
    trying = attempts("a", "b", "c", read=True)
    assert trying.call_failed("a", Code.UNAVAILABLE, "x", 100.1) == 0.0
    assert trying.target == "b"
    with pytest.raises(Unavailable):
        trying.call_failed("b", Code.UNAVAILABLE, "x", 104.5)


def test_concurrent_failures_skip_an_endpoint_only_once() -> None:
    rotation = Rotation(("a", "b", "c"))
    rotation.leave("a")
    rotation.leave("a")
    assert rotation.current == "b"


def test_a_definite_error_does_not_change_the_endpoint() -> None:
    trying = attempts("a", "b", read=True)
    with pytest.raises(errors.Compacted):
        trying.call_failed("a", Code.OUT_OF_RANGE, errors.Compacted.TEXT, 100.1)
    assert trying.target == "a"


def test_a_read_moves_on_once_and_then_has_the_remaining_time() -> None:
    trying = attempts("a", "b", read=True)
    assert trying.call_seconds(100.0) == 1.25
    assert trying.call_failed("a", Code.DEADLINE_EXCEEDED, "Deadline Exceeded", 101.25) == 0.0
    assert (trying.target, trying.call_seconds(101.25)) == ("b", 3.75)
    assert attempts("a", read=True).call_seconds(100.0) == attempts("a", "b").call_seconds(100.0) == 5.0


def test_a_missing_leader_is_reported_rather_than_an_unreachable_member() -> None:
    trying = attempts("a", "b")
    trying.call_failed("a", Code.UNAVAILABLE, errors.NoLeader.TEXT, 100.0)
    with pytest.raises(errors.NoLeader):
        trying.connect_failed("b", "refused", 104.0)


def test_only_fitting_urls_of_voters_are_followed() -> None:
    urls = ["http://a:1", "https://b:1", "http://localhost:2379", "invalid"]
    members = [rpc_pb2.Member(clientURLs=urls), rpc_pb2.Member(clientURLs=["https://c:1"], isLearner=True)]
    assert endpoints.member_targets(members, ["x:1"]) == ["a:1", "https://b:1"]
    assert endpoints.member_targets(members, ["https://x:1"]) == ["https://b:1"]
    assert endpoints.member_targets(members, ["127.0.0.1:1"]) == ["a:1", "https://b:1", "localhost:2379"]


@pytest.mark.parametrize("password", ["secret", "1,secret", "secret,1", "1/secret", "1#secret", "secret@"])
@pytest.mark.parametrize("form", ["http://ann:{}@a:1", "ann:{}@a:1", "b:1,https://ann:{}@a", "ftp://ann:{}@a:1"])
def test_credentials_in_an_endpoint_are_refused_and_not_repeated(form: str, password: str) -> None:
    for parse in (endpoints.target, endpoints.targets):
        with pytest.raises(ValueError, match="contains credentials") as caught:
            parse(form.format(password))
        assert "secret" not in str(caught.value)
    assert endpoints.targets("unix:/run/a@b") == ["unix:/run/a@b"]


def test_a_connection_is_replaced_only_if_it_has_answered_and_not_too_often() -> None:
    rotation = Rotation(["a:1", "b:1"])
    rotation.leave("a:1")
    assert not rotation.begin_reconnect("a:1", 0), "its handshake may still succeed"
    rotation.responded("a:1")
    assert not rotation.begin_reconnect("a:1", 0)
    rotation.leave("a:1")
    assert rotation.begin_reconnect("a:1", 0)
    rotation.leave("a:1")
    assert not rotation.begin_reconnect("a:1", 100)
    rotation.responded("a:1")
    rotation.leave("a:1")
    assert not rotation.begin_reconnect("a:1", 1.9 * RECONNECT_SECONDS)
    assert rotation.begin_reconnect("a:1", 2 * RECONNECT_SECONDS)


def test_the_handshake_of_a_replacement_gets_little_time_at_first() -> None:
    rotation = Rotation(["a:1"])
    assert rotation.handshake_seconds("a:1", 20, 0) == 20
    rotation.responded("a:1")
    rotation.leave("a:1")
    assert rotation.begin_reconnect("a:1", 100)
    assert [rotation.handshake_seconds("a:1", 20, 100 + passed) for passed in (0, 2.1, 6.1, 14.1, 30)] == [
        2,
        4,
        8,
        16,
        20,
    ]
