"""An HTTP/2 and HTTP/1.1 server for ASGI applications. It runs in the event loop and does not know gRPC or etcd.

It is written by hand because every request and every message between members passes through it; docs/decisions has the
measurements.
"""

from raftkv.transport.http.connection import MAX_STREAMS, STREAM_WINDOW_BYTES
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.server import HttpServer, listen, listen_unix
from raftkv.transport.http.tls import Tls

__all__ = ["MAX_STREAMS", "STREAM_WINDOW_BYTES", "HttpServer", "ServerLoad", "Tls", "listen", "listen_unix"]
