"""Conversion between JSON and messages. Except for syntax errors, the expected errors are those of etcd 3.7 for the
same bodies, without the position in the body."""

import json

import pytest
from google.protobuf.message import Message
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway import json_messages
from raftkv.server.gateway import json_text as text_module
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_messages import CHUNK_BYTES, decode, transcode
from raftkv.server.gateway.json_paths import json_routes
from raftkv.server.gateway.json_text import InvalidJson, JsonSplitter, dumps

MALFORMED = [
    "tnull",
    "{",
    '{"key"',
    '{"key":"Zm9v"',
    '{"key":tr',
    '{"key":"a',
    '{"key":"Zm9v",}',
    "{bad",
    "x",
    '{"key":[1,]}',
    '{"key":"Zm9v" "limit":1}',
    '{"key" "Zm9v"}',
    '{"key":[1 2]}',
    '{"key":tru}',
    r'{"key":"a\x"}',
    r'{"key":"a\u12"}',
    '{"key":NaN}',
    '{"key":01}',
    '{"key":"a\nb"}',
]
REFUSED = [
    ("null", "proto: syntax error: unexpected token null"),
    ("[]", "proto: syntax error: unexpected token ["),
    ("5", "proto: syntax error: unexpected token 5"),
    ('"x"', "proto: syntax error: unexpected token …"),
    ('{"key":5}', "proto: invalid value for bytes field key: …"),
    ('{"key":"!!"}', "proto: invalid value for bytes field key: …"),
    ('{"key":"Zm9v!g=="}', "proto: invalid value for bytes field key: …"),
    ('{"key":"Zm9vY"}', "proto: invalid value for bytes field key: …"),
    ('{"key":"YQ="}', "proto: invalid value for bytes field key: …"),
    ('{"key":"YQ===="}', "proto: invalid value for bytes field key: …"),
    ('{"key":["YQ=="]}', "proto: invalid value for bytes field key: ["),
    ('{"limit":5.5}', "proto: invalid value for int64 field limit: 5.5"),
    ('{"limit":1e400}', "proto: invalid value for int64 field limit: 1e400"),
    ('{"limit":1e-99999999999999999999}', "proto: invalid value for int64 field limit: 1e-99999999999999999999"),
    ('{"limit":"abc"}', 'proto: invalid value for int64 field limit: "abc"'),
    ('{"limit":"01"}', 'proto: invalid value for int64 field limit: "01"'),
    ('{"limit":"99999999999999999999"}', 'proto: invalid value for int64 field limit: "99999999999999999999"'),
    ('{"serializable":"true"}', 'proto: invalid value for bool field serializable: "true"'),
    ('{"serializable":1}', "proto: invalid value for bool field serializable: 1"),
    ('{"sort_order":true}', "proto: invalid value for enum field sortOrder: true"),
    ('{"key":"YQ==","key":null}', 'proto: duplicate field "key"'),
    ('{"range_end":"YQ==","rangeEnd":"YQ=="}', 'proto: duplicate field "rangeEnd"'),
    ("[" * 100_000, "exceeded max depth: nest at most 48 levels of transactions within a transaction"),
    ('{"limit":' + "9" * 10_000 + "}", "proto: invalid value for int64 field limit: " + "9" * 10_000),
]


@pytest.mark.parametrize("body", MALFORMED)
def test_syntax_errors_are_refused_without_repeating_the_body(body: str) -> None:
    with pytest.raises(InvalidJson, match=r"^invalid JSON: ") as refused:
        decode(rpc_pb2.RangeRequest, body.encode())
    assert "Zm9v" not in str(refused.value)


@pytest.mark.parametrize(("body", "text"), REFUSED, ids=[body[:20] for body, _ in REFUSED])
def test_invalid_requests_get_the_errors_of_etcd(body: str, text: str) -> None:
    with pytest.raises(InvalidJson) as refused:
        decode(rpc_pb2.RangeRequest, body.encode())
    assert str(refused.value) == text


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ('{"compare":5}', "syntax error: unexpected token 5"),
        ('{"compare":[5]}', "syntax error: unexpected token 5"),
        ('{"compare":[null]}', "syntax error: unexpected token null"),
        (
            '{"compare":[{"version":"0","lease":"2"}]}',
            'error parsing "lease", oneof etcdserverpb.Compare.target_union is already set',
        ),
        (
            '{"success":[{"request_put":{},"request_range":{}}]}',
            'error parsing "request_range", oneof etcdserverpb.RequestOp.request is already set',
        ),
    ],
)
def test_invalid_lists_and_nested_messages_are_refused(body: str, text: str) -> None:
    with pytest.raises(InvalidJson) as refused:
        decode(rpc_pb2.TxnRequest, body.encode())
    assert str(refused.value) == f"proto: {text}"


def test_messages_nested_deeper_than_protobuf_allows_are_refused() -> None:
    deep = '{"success":[{"request_txn":' * 60 + "{}" + "}]}" * 60
    with pytest.raises(InvalidJson, match="exceeded max depth"):
        decode(rpc_pb2.TxnRequest, deep.encode())


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("", {}),
        (" \n", {}),
        ('{"key":"Zm9v"}x', {"key": b"foo"}),
        ('{"key":"Zm9v"} {"key":"AAAA"}', {"key": b"foo"}),
        ('{"key":null,"unknown":[{}]}', {}),
        ('{"range_end":"AA=="}', {"range_end": b"\0"}),
        ('{"rangeEnd":"AA"}', {"range_end": b"\0"}),
        ('{"key":"+/8="}', {"key": b"\xfb\xff"}),
        ('{"key":"-_8"}', {"key": b"\xfb\xff"}),
        ('{"limit":5,"revision":"-7"}', {"limit": 5, "revision": -7}),
        ('{"sort_order":"DESCEND"}', {"sort_order": 2}),
        ('{"sort_order":2}', {"sort_order": 2}),
        ('{"sort_order":"NOSUCH","key":"YQ=="}', {"key": b"a"}),
        ('{"limit":1e1,"revision":"-1.50E+1"}', {"limit": 10, "revision": -15}),
        ('{"x":1,"x":2}', {}),
        ('{"serializable":true}', {"serializable": True}),
    ],
)
def test_requests_follow_the_json_mapping_of_protobuf(body: str, expected: dict[str, object]) -> None:
    assert decode(rpc_pb2.RangeRequest, body.encode()) == rpc_pb2.RangeRequest(**expected)  # type: ignore[arg-type]


def test_lone_surrogates_are_refused() -> None:
    with pytest.raises(InvalidJson, match="invalid value for string field name"):
        decode(rpc_pb2.AuthUserAddRequest, rb'{"name":"a\ud800"}')


def test_a_oneof_member_is_chosen_by_its_presence() -> None:
    request = decode(rpc_pb2.WatchRequest, b'{"progress_request":{}}')
    assert request.WhichOneof("request_union") == "progress_request"


def test_responses_omit_defaults_and_have_64_bit_integers_as_strings() -> None:
    response = rpc_pb2.RangeResponse(
        header=rpc_pb2.ResponseHeader(cluster_id=(1 << 64) - 1, revision=7),
        kvs=[kv_pb2.KeyValue(key=b"\xfb\xff", mod_revision=7, value=b"")],
        count=1,
    )
    assert encode(response) == (
        b'{"header":{"cluster_id":"18446744073709551615","revision":"7"},'
        b'"kvs":[{"key":"+/8=","mod_revision":"7"}],"count":"1"}'
    )
    assert encode(rpc_pb2.HashResponse(hash=5)) == b'{"hash":5}'
    assert encode(rpc_pb2.WatchResponse(watch_id=-1, canceled=True)) == b'{"watch_id":"-1","canceled":true}'
    assert encode(rpc_pb2.DefragmentResponse()) == b"{}"


def test_strings_are_escaped_as_in_go() -> None:
    assert dumps(["a<&>é\u2028\u0001"]) == '["a\\u003c\\u0026\\u003eé\\u2028\\u0001"]'.encode()


def test_every_message_can_be_encoded_and_decoded() -> None:
    for route in json_routes().values():
        for kind in (route.request, route.response):
            assert not any(field.GetOptions().map_entry for field in kind.DESCRIPTOR.nested_types), kind
            assert decode(kind, encode(kind())) == kind()


@given(st.binary(), st.binary(), st.integers(-(1 << 63), (1 << 63) - 1))
def test_any_put_can_be_encoded_and_decoded(key: bytes, value: bytes, lease: int) -> None:
    request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
    assert decode(rpc_pb2.PutRequest, encode(request)) == request


TEXTS = st.text(alphabet='{}[]"\\\\aé', max_size=6)
VALUES = st.recursive(TEXTS, lambda inner: st.lists(inner, max_size=2), max_leaves=4)


@settings(max_examples=60)
@given(
    st.lists(st.dictionaries(TEXTS, VALUES, max_size=2), max_size=3),
    st.sampled_from([b"", b"\n", b" \t"]),
    st.integers(1, 9),
)
def test_a_body_is_split_the_same_however_its_bytes_arrive(
    values: list[dict[str, object]], between: bytes, chunk: int
) -> None:
    body = between.join(json.dumps(value).encode() for value in values)
    splitter = JsonSplitter(1 << 20)
    chunks = [body[start : start + chunk] for start in range(0, len(body), chunk)] or [b""]
    found = [value for data in chunks[:-1] for value in splitter.feed(data)]
    found += splitter.feed(chunks[-1], last=True)
    assert [json.loads(value) for value in found] == values


NAMES = sorted(
    {field.name for route in json_routes().values() for field in route.request.DESCRIPTOR.fields}
    | {"key", "range_end", "request_put", "request_txn", "create_request", "success", "filters", "permType", "x"}
)
ANYTHING = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=6)
    | st.sampled_from(["MOD", "YWE=", "7"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=4),
    max_leaves=12,
)


@pytest.mark.slow
@settings(max_examples=200)
@given(st.sampled_from(sorted(json_routes())), ANYTHING)
def test_any_value_is_decoded_or_refused(path: str, value: object) -> None:
    kind = json_routes()[path].request
    try:
        message = decode(kind, json.dumps(value).encode())
    except InvalidJson as refused:
        assert str(refused)
    else:
        assert kind.FromString(message.SerializeToString()) == message


@given(st.binary(max_size=40))
def test_bytes_that_are_not_json_are_refused(body: bytes) -> None:
    try:
        decode(rpc_pb2.RangeRequest, body)
    except InvalidJson as refused:
        assert str(refused)


def test_an_endless_value_is_refused() -> None:
    splitter = JsonSplitter(100)
    list(splitter.feed(b'{"key":"' + b"a" * 80))
    with pytest.raises(InvalidJson, match="larger than 100 bytes"):
        list(splitter.feed(b"a" * 20))


@pytest.mark.parametrize(
    "incomplete",
    ["{", '{"a":-', '{"a":1.', '{"a":1e+', '{"a":tr', '{"a":"\\u1', '{"a":"\\', '{"a":[1,', "nul", '{"a":"}', " 7"],
)
def test_incomplete_values_are_kept(incomplete: str) -> None:
    assert not list(JsonSplitter(100).feed(incomplete.encode()))


def test_every_beginning_of_a_valid_value_is_kept() -> None:
    value = rb'{"a": [true, false, null, -1.5e+3, {}], "b\u00e4\ud83d\ude00\n": {"c": "\""}}'
    for size in range(1, len(value)):
        assert not list(JsonSplitter(100).feed(value[:size])), value[:size]


@pytest.mark.parametrize(
    "broken", ["nonsense", '"\\u1x', '{"a" t', '{"a\n', '{"a" b', "}", "{5", '{"a":1]', "[}", "7 ", '"a" ']
)
def test_invalid_values_are_returned_immediately(broken: str) -> None:
    assert list(JsonSplitter(100).feed(broken.encode())) == [broken.encode()]


def test_large_incomplete_values_are_not_checked_repeatedly(monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[int] = []
    monkeypatch.setattr(text_module, "_may_become_valid", lambda text: read.append(len(text)) or True)
    splitter = JsonSplitter(1 << 20)
    for chunk in (b'{"a":"', *[bytes(500)] * 100):
        assert not list(splitter.feed(chunk))
    assert max(read) < 5000


def _large_responses() -> list[Message]:
    header = rpc_pb2.ResponseHeader(revision=5)
    kvs = [kv_pb2.KeyValue(key=b"k%d" % number, value=b"v" * (number % 50), version=1) for number in range(10_000)]
    keys = rpc_pb2.RangeResponse(header=header, kvs=kvs, more=True, count=300_000)
    ops = [rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse()), rpc_pb2.ResponseOp(response_range=keys)]
    nested = rpc_pb2.ResponseOp(response_txn=rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(), responses=ops))
    return [
        keys,
        rpc_pb2.TxnResponse(header=header, succeeded=True, responses=[*ops, nested, *ops]),
        rpc_pb2.LeaseTimeToLiveResponse(header=header, ID=-1, TTL=-1, keys=[kv.key for kv in kvs]),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("number", range(3), ids=["range", "txn", "lease"])
def test_a_large_response_is_converted_in_chunks(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The JSON encoder holds the interpreter lock, so each call stops the event loop."""
    response, sizes = _large_responses()[number], []

    def counting(message: Message) -> bytes:
        sizes.append(message.ByteSize())
        return encode(message)

    monkeypatch.setattr(json_messages, "encode", counting)
    assert transcode(type(response), response.SerializeToString()) == encode(response)
    assert max(sizes) <= CHUNK_BYTES


def test_a_value_larger_than_a_chunk_is_converted() -> None:
    kvs = [kv_pb2.KeyValue(key=b"k", value=bytes(size), lease=7) for size in (1, 3 * CHUNK_BYTES, 1)]
    response = rpc_pb2.RangeResponse(kvs=kvs, count=3)
    more_is_false = b"\x18\x00"
    assert transcode(rpc_pb2.RangeResponse, response.SerializeToString() + more_is_false) == encode(response)
