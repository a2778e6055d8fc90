"""The cache for requests whose headers differ only in their timeout."""

import hpack

from raftkv.transport.http.requests import ConnectionInfo, HeaderReader
from tests.support.budgets import unlimited_account

PSEUDO = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a/B"), (b":authority", b"x")]


def test_each_request_has_its_own_timeout_and_token() -> None:
    reader, encoder = HeaderReader(ConnectionInfo(unlimited_account())), hpack.Encoder()
    for number in range(100):
        headers = [(b"grpc-timeout", b"%dm" % number), (b"token", b"%d" % (number // 3))]
        decoded = reader.request(encoder.encode(PSEUDO + headers))
        assert decoded is not None
        assert sorted(decoded.request.headers) == sorted([(b"host", b"x"), *headers])


def test_a_misplaced_or_invalid_timeout_is_refused_after_a_valid_one() -> None:
    reader, encoder = HeaderReader(ConnectionInfo(unlimited_account())), hpack.Encoder()
    timeout = (b"grpc-timeout", b"1S")
    assert reader.request(encoder.encode([*PSEUDO, timeout])) is not None
    assert reader.request(encoder.encode([*PSEUDO[:3], timeout, PSEUDO[3]])) is None
    assert reader.request(encoder.encode([*PSEUDO, (b"grpc-timeout", b"1S\n")])) is None
