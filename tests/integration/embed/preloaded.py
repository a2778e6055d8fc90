"""A WSGI application that attaches when it is imported, as the guide shows for `gunicorn --preload`."""

import contextlib
import os
from collections.abc import Callable

from raftkv.client import Client, codecs
from raftkv.embed import EmbeddedMember


def create() -> Callable[[object, Callable[..., object]], list[bytes]]:
    member = EmbeddedMember("a", "data", grace=0.2, client_options={"timeout": 60})
    client: Client = contextlib.ExitStack().enter_context(member)
    counters = client.namespace(codec=codecs.INTEGER)
    counters.put("requests", 0)

    def respond(_: object, start_response: Callable[..., object]) -> list[bytes]:
        count = counters.update("requests", lambda last: last + 1)
        start_response("200 OK", [])
        return [f"{os.getpid()} {count}".encode()]

    return respond
