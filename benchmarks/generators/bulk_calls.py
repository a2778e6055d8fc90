"""Sends many different requests, to fill a store before a measurement."""

from collections.abc import Iterable
from contextlib import closing

from google.protobuf.message import Message

from tests.support.load.errors import CheckFailed
from tests.support.load.http2 import END_STREAM, HEADERS, RST_STREAM, Connection

IN_FLIGHT = 200


def call_each(endpoint: str, path: str, requests: Iterable[Message]) -> None:
    """Call a method with each request, many at a time.

    Raises:
        CheckFailed: a call was refused.
    """
    waiting = iter(requests)
    in_flight = responses = 0
    ended = False
    with closing(Connection(endpoint, path)) as connection:
        while in_flight or not ended:
            while not ended and in_flight < IN_FLIGHT:
                request = next(waiting, None)
                if request is None:
                    ended = True
                else:
                    connection.request([request.SerializeToString()], last=True)
                    in_flight += 1
            for one in connection.receive() if in_flight else ():
                if one.kind == RST_STREAM:
                    raise CheckFailed(f"{path} was refused after {responses} responses")
                if one.kind == HEADERS and one.flags & END_STREAM:
                    in_flight -= 1
                    responses += 1
