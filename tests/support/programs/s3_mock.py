"""An S3 server in memory, for the behaviour of providers that SeaweedFS lacks. It follows Amazon's API reference."""

import base64
import contextlib
import hashlib
import http.server
import re
import threading
from collections.abc import Callable, Iterator
from email.message import Message
from urllib.parse import parse_qs, urlsplit

from tests.support.programs.s3_proxy import serving

type Reply = tuple[int, str]
"""A status and a body."""
type Rule = Callable[[str, Message], Reply | None]
"""Gets the method and the headers of a request, and may reply in the place of the store."""
CHECKSUMS = {"Content-MD5": "md5", "x-amz-checksum-sha256": "sha256"}


def error(status: int, code: str) -> Reply:
    return status, f"<Error><Code>{code}</Code><Message>fetched-s3cret</Message></Error>"


def object_lock(method: str, headers: Message) -> Reply | None:
    """The rule of a bucket with a default retention."""
    return error(400, "InvalidRequest") if method == "PUT" and not any(one in headers for one in CHECKSUMS) else None


class S3Mock:
    """The objects of one bucket, whatever its name."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.rules: list[Rule] = []
        self.requests: list[str] = []
        """The method of each request."""
        self.closed = threading.Event()
        """Set at the end. A rule that never replies waits for it."""
        self.endpoint = ""
        self.page_objects = 1000

    def answer(self, method: str, target: str, headers: Message, body: bytes) -> tuple[int, str | bytes]:
        self.requests.append(method)
        for rule in self.rules:
            if reply := rule(method, headers):
                return reply
        for header, algorithm in CHECKSUMS.items():
            if header in headers and base64.b64decode(headers[header]) != hashlib.new(algorithm, body).digest():
                return error(400, "BadDigest")
        url = urlsplit(target)
        key, query = url.path[1:].partition("/")[2], {name: one for name, (one,) in parse_qs(url.query).items()}
        if method == "PUT":
            self.objects[key] = body
            return 200, ""
        if method == "POST":
            keys = re.findall(r"<Key>(.*?)</Key>", body.decode())
            for one in keys:
                self.objects.pop(one, None)
            return (
                200,
                f"<DeleteResult>{''.join(f'<Deleted><Key>{one}</Key></Deleted>' for one in keys)}</DeleteResult>",
            )
        if "list-type" in query:
            prefix, after = query.get("prefix", ""), query.get("continuation-token", query.get("start-after", ""))
            found = sorted(one for one in self.objects.copy().items() if one[0].startswith(prefix) and one[0] > after)
            page = found[: self.page_objects]
            contents = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(data)}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                "</Contents>"
                for name, data in page
            )
            if len(page) < len(found):
                contents += f"<NextContinuationToken>{page[-1][0]}</NextContinuationToken>"
            return 200, f"<ListBucketResult>{contents}</ListBucketResult>"
        # Like Google's store, and unlike Amazon's, it reports the deletion of a missing object.
        data = self.objects.pop(key, None) if method == "DELETE" else self.objects.get(key)
        return error(404, "NoSuchKey") if data is None else (204, "") if method == "DELETE" else (200, data)


@contextlib.contextmanager
def s3_mock() -> Iterator[S3Mock]:
    """Serve an empty bucket."""
    mock = S3Mock()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with contextlib.suppress(OSError):
                size = int(self.headers.get("Content-Length", 0))
                if len(sent := self.rfile.read(size)) < size:
                    return
                status, body = mock.answer(self.command, self.path, self.headers, sent)
                data = body.encode() if isinstance(body, str) else body
                self.send_response_only(status)
                self.send_header("Content-Length", str(len(data)))
                # Amazon's errors have no ETag, even inside a 200.
                if not data.startswith(b"<Error>"):
                    self.send_header("ETag", '"1"')
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(data)

        do_PUT = do_POST = do_DELETE = do_HEAD = do_GET

    with serving(Handler) as mock.endpoint:
        try:
            yield mock
        finally:
            mock.closed.set()
