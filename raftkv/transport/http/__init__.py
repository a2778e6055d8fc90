"""An HTTP/2 and HTTP/1.1 server. It runs in the event loop and does not know gRPC or etcd.

It is written by hand because every request and every message between members passes through it
(docs/design.md#http). Framing, HPACK and flow control must stay free of policy, so that a library can take their place.

In reading order:

    exchange, server          the interface to applications, and the listener that detects each protocol
    frames, hpack, requests   HTTP/2's wire format, and the headers of a request
    http2                     frame processing and flow control, shared by servers and clients
    connection, stream        the server side of an HTTP/2 connection, and one request on it
    limits                    protection from clients that send too much or read too little
    prefaces                  keeps gRPC clients away from a server that is not ready
    http1, websocket          the other two protocols
    tls, self_signed          TLS contexts and certificates
    revocations               certificate revocation lists
    handshakes, tls_transport the TLS layer of an accepted connection
"""

from raftkv.transport.http.connection import MAX_STREAMS, STREAM_WINDOW_BYTES
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.server import HttpServer
from raftkv.transport.http.tls import Tls

__all__ = ["MAX_STREAMS", "STREAM_WINDOW_BYTES", "HttpServer", "ServerLoad", "Tls"]
