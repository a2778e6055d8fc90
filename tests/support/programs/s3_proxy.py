"""A proxy in front of an S3 server, which records the requests that a provider would bill."""

import contextlib
import http.client
import http.server
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

KINDS = ("PUT", "LIST", "GET", "DELETE")


class S3Request(NamedTuple):
    """A request that the server has answered."""

    bucket: str
    kind: str
    """One of `KINDS`, or else the HTTP method. One DELETE may remove many objects."""
    response_bytes: int


@contextlib.contextmanager
def serving(
    handler: type[http.server.BaseHTTPRequestHandler], certificate: tuple[Path, Path] | None = None
) -> Iterator[str]:
    """Serve HTTP in threads, and yield the URL. With the files of a certificate and its key, serve HTTPS."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.socket.listen(128)
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"{'https' if certificate else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def s3_proxy(
    endpoint: str,
    certificate: tuple[Path, Path] | None = None,
    refusal: Callable[[str], int | None] = lambda authorization: None,
) -> Iterator[tuple[str, list[S3Request]]]:
    """Forward requests to `endpoint`. Yield the proxy's URL, and the growing list of the requests.

    `refusal` gets the header Authorization of each request, and may return an HTTP status with which to refuse it.
    """
    requests: list[S3Request] = []

    class Forwarder(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if status := refusal(self.headers.get("Authorization", "")):
                self.send_error(status)
                return
            with contextlib.closing(http.client.HTTPConnection(urlsplit(endpoint).netloc)) as upstream:
                # The signature covers the header Host, so it must stay as it is.
                upstream.request(self.command, self.path, sent, dict(self.headers))
                response = upstream.getresponse()
                body = response.read()
            url = urlsplit(self.path)
            query = parse_qs(url.query, keep_blank_values=True)
            kind = "LIST" if "list-type" in query else "DELETE" if "delete" in query else self.command
            requests.append(S3Request(url.path.split("/")[1], kind, len(body)))
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            with contextlib.suppress(OSError):
                self.end_headers()
                self.wfile.write(body)

        do_PUT = do_POST = do_DELETE = do_GET

    with serving(Forwarder, certificate) as url:
        yield url, requests
