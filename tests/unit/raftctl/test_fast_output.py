"""The fast ways to print keys give the same bytes as the plain ones."""

import contextlib
import io
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftctl import golang
from raftctl.kubernetes import yaml
from raftctl.printers.formats import make_printer
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.pb.rpc_pb2 import DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse, WatchResponse

NAMED = dict(zip('\a\b\t\n\v\f\r\\"', 'abtnvfr\\"', strict=True))
TRICKY = (
    b"\\",
    b"'",
    b'"',
    b"x07",
    b"x8",
    b"\\udc",
    b"\0",
    b"\x07",
    b"\xff",
    b"\xc2\x85",
    b"\xc2\xad",
    b"\xed\xb2\x80",
)
TRICKY += (b"udc", "é".encode())


def quote_slowly(data: bytes) -> str:
    """Go's strconv.Quote, one character at a time."""

    def escaped(character: str) -> str:
        code = ord(character)
        if character in NAMED:
            return "\\" + NAMED[character]
        if character.isprintable():
            return character
        if code < 0x80 or 0xDC80 <= code <= 0xDCFF:
            return f"\\x{code & 0xFF:02x}"
        return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"

    return '"' + "".join(map(escaped, data.decode("utf-8", "surrogateescape"))) + '"'


@pytest.mark.slow
@given(st.lists(st.sampled_from(TRICKY) | st.binary(max_size=2) | st.text(max_size=2).map(str.encode)).map(b"".join))
def test_any_bytes_are_quoted_as_in_go(data: bytes) -> None:
    assert golang.quote(data) == quote_slowly(data)


def test_every_byte_and_every_pair_of_escapes_is_quoted_as_in_go() -> None:
    characters = "".join(map(chr, [*range(0x3000), 0xFFFF, 0xE0001])).encode()
    for data in (bytes(range(256)), characters, *(one + other for one in TRICKY for other in TRICKY)):
        assert golang.quote(data) == quote_slowly(data)


def plain_printer(form: str, hexadecimal: bool):
    """Return a printer whose `answer` walks the descriptor of every message."""
    printer = make_printer(form, hexadecimal=hexadecimal)
    getattr(printer, "shortcuts", {}).clear()
    return printer


def printed(method, response) -> bytes:
    with io.TextIOWrapper(io.BytesIO()) as stdout, contextlib.redirect_stdout(stdout):
        method(response)
        return stdout.buffer.getvalue()


def some(**fields: st.SearchStrategy) -> st.SearchStrategy[dict]:
    return st.fixed_dictionaries({}, optional=fields)


NUMBERS, DATA = st.integers(-(2**63), 2**63 - 1), st.binary(max_size=6)
FULL = {name: DATA if name in ("key", "value") else NUMBERS for name in KeyValue.DESCRIPTOR.fields_by_name}
KV = some(**FULL) | st.fixed_dictionaries(FULL) | st.fixed_dictionaries({"key": DATA, "mod_revision": NUMBERS})
KVS = st.lists(KV, max_size=3)
HEADER = some(cluster_id=st.integers(0, 2**64 - 1), member_id=st.just(7), revision=NUMBERS, raft_term=st.just(2))
PUT = some(header=HEADER, prev_kv=KV)
RANGE = some(header=HEADER, kvs=KVS, more=st.booleans(), count=NUMBERS)
DELETE = some(header=HEADER, deleted=NUMBERS, prev_kvs=KVS)


def transactions(**more: st.SearchStrategy) -> st.SearchStrategy[dict]:
    kinds = {"response_put": PUT, "response_range": RANGE, "response_delete_range": DELETE} | more
    operations = st.one_of(st.fixed_dictionaries({name: kind}) for name, kind in kinds.items())
    return some(header=HEADER, succeeded=st.booleans(), responses=st.lists(operations, max_size=3))


EVENT = st.fixed_dictionaries({"kv": KV}, optional={"type": st.integers(0, 2), "prev_kv": KV})
WATCH = st.fixed_dictionaries(
    {"header": HEADER, "events": st.lists(EVENT, max_size=3)},
    optional={"watch_id": NUMBERS, "canceled": st.booleans(), "compact_revision": NUMBERS},
)


@pytest.mark.parametrize("form", ["json", "fields"])
@pytest.mark.parametrize(
    ("kind", "contents"),
    [
        (PutResponse, PUT),
        (RangeResponse, RANGE),
        (DeleteRangeResponse, DELETE),
        (TxnResponse, transactions(response_txn=transactions())),
        (WatchResponse, WATCH),
    ],
    ids=["put", "get", "del", "txn", "watch"],
)
@given(data=st.data(), hexadecimal=st.booleans())
def test_responses_with_keys_are_printed_like_any_message(form, kind, contents, data, hexadecimal) -> None:
    assert set(Event.DESCRIPTOR.fields_by_name) == {"type", "kv", "prev_kv"}
    response = kind(**data.draw(contents))
    fast = make_printer(form, hexadecimal=hexadecimal)
    assert printed(fast.keys, response) == printed(plain_printer(form, hexadecimal).answer, response)


@pytest.mark.parametrize("hexadecimal", [False, True])
@pytest.mark.parametrize("form", ["json", "fields"])
def test_pages_are_printed_like_a_message(
    form: str, hexadecimal: bool, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    usual = {"key": b"k<\xff", "create_revision": 2, "mod_revision": 3, "version": 4, "value": b"\0v", "lease": 255}
    assert set(usual) == set(KeyValue.DESCRIPTOR.fields_by_name)
    kvs = [usual, usual | {"lease": -1}, *({**usual, name: None} for name in usual)]
    response = RangeResponse(header={"revision": 5}, kvs=kvs, count=len(kvs))
    printer = plain_printer(form, hexadecimal)
    printer.answer(response)
    expected = capsysbinary.readouterr().out
    make_printer(form, hexadecimal=hexadecimal).pages(response, [response], one_key=False)
    assert capsysbinary.readouterr().out == expected


def test_equal_scalars_of_different_types_do_not_share_a_cached_event() -> None:
    assert yaml.dump([1, True, "1", 1.0, 0, False, None]) == '- 1\n- true\n- "1"\n- 1\n- 0\n- false\n- null\n'


def test_the_cached_events_need_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(yaml, "_CACHE_BYTES", 50_000)
    tracemalloc.start()
    try:
        for number in range(100):
            yaml.dump({f"k{number:010000}": f"v{number:010000}"})
        assert tracemalloc.get_traced_memory()[0] < 500_000
    finally:
        tracemalloc.stop()
