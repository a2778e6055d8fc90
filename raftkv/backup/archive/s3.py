"""A bucket on an S3 server."""

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from datetime import timedelta

from raftkv.backup.archive.errors import ArchiveError, ObjectMissing, missing_extra

_SILENCE_SECONDS = 30.0
"""Maximum time for an upload, and between two parts of a response."""
_DOWNLOAD_SECONDS = 600
_RETRY_SECONDS = 5
"""Time after which a failed request is no longer repeated. The default of three minutes would hide an outage."""
_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
"""Variables that name the server, in order of precedence."""
_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:\d{1,5})?(/[\w./-]*)?", re.ASCII | re.IGNORECASE)
_CREDENTIAL = re.compile(r"AWS_\w*(KEY|KEY_ID|KEY_BASE64|TOKEN)", re.IGNORECASE)
"""Names of the variables that hold credentials."""
_CHECK_ACCESS = "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the permissions of that key"
_CHECK_SERVER = "check that the server is running, and that AWS_ENDPOINT_URL, AWS_REGION and the credentials are set"


class S3Bucket:
    """A `Bucket` of the objects directly in one folder. The server and the credentials come from the AWS_* variables.

    Raises:
        ArchiveError: one of those variables is invalid, or the extra `s3` is not installed.
    """

    def __init__(self, bucket: str, prefix: str, *, silence_seconds: float = _SILENCE_SECONDS) -> None:
        self.url = f"s3://{bucket}/{prefix}".removesuffix("/")
        try:
            from obstore.store import S3Store
        except ModuleNotFoundError:
            raise missing_extra(f"the archive {self.url}", "s3") from None
        self._credentials = _credentials()
        endpoint = _endpoint()
        with self._explained("open"):
            self._store = S3Store(
                bucket,
                prefix=prefix or None,
                config={"endpoint": endpoint} if endpoint else None,
                client_options={
                    "allow_http": endpoint.lower().startswith("http:"),
                    "read_timeout": timedelta(seconds=silence_seconds),
                    "timeout": timedelta(seconds=_DOWNLOAD_SECONDS),
                },
                retry_config={
                    "max_retries": 3,
                    "retry_timeout": timedelta(seconds=min(_RETRY_SECONDS, silence_seconds)),
                },
            )

    def put(self, name: str, data: bytes) -> None:
        with self._explained(f"write {name} to"):
            # Avoid multipart uploads: the parts of an interrupted one would take space forever, unseen in listings.
            self._store.put(name, data, use_multipart=False)

    def get(self, name: str) -> bytes:
        with self._explained(f"read {name} from"):
            try:
                return bytes(self._store.get(name).bytes())
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                raise ObjectMissing(f"{name} is missing from the archive {self.url}") from None

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        with self._explained("list"):
            found = self._store.list(offset=after or None).collect()
        # Skip subfolders, which may hold the archives of other clusters.
        return dict(
            sorted(
                (one["path"], one["size"])
                for one in found
                if one["path"] > after and one["path"].startswith(prefix) and "/" not in one["path"]
            )
        )

    def delete(self, names: Sequence[str]) -> None:
        if names:
            with self._explained("delete objects from"):
                self._store.delete([*names])

    @contextlib.contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        try:
            yield
        except ArchiveError:
            raise
        except Exception as error:
            # Suppress the original error: a traceback would show its text, which may contain credentials.
            raise ArchiveError(f"cannot {action} the archive {self.url} {self._explain(str(error))}") from None

    def _explain(self, text: str) -> str:
        """Return the cause and the remedy for an error of obstore.

        A server's response may quote the signed request, including a token that obstore fetched by itself. So only the
        status and the error code of a response are kept.
        """
        summary = text.partition("\n\nDebug source")[0]
        if status := re.search(r"status code: (\d{3})", summary):
            code = re.search(r"<Code>([A-Za-z.]{1,60})</Code>", summary)
            cause = f"HTTP status {status[1]}" + (f", {code[1]}" if code else "")
            remedy = {"401": _CHECK_ACCESS, "403": _CHECK_ACCESS, "404": "create the bucket, or correct its name"}.get(
                status[1], "check that the server is healthy and not full, and that AWS_REGION is correct"
            )
        else:
            cause, remedy = _connection_failure(summary, text), _CHECK_SERVER
        for credential in self._credentials:
            cause = cause.replace(credential, "[hidden]")
        return f"({cause}): {remedy}"


def _connection_failure(summary: str, text: str) -> str:
    """Return why a request got no response. Only the debug part of obstore's `text` says that."""
    if server := re.search(r"Error performing [A-Z]+ (https?://[^/\s@]+)/", summary):
        if "kind: Timeout" in text or "TimedOut" in text:
            return f"{server[1]} did not respond in time"
        reason = re.search(r'(?:message|error): "([\w :-]{1,100})"|InvalidCertificate\(\s*(\w+)', text)
        return f"no response from {server[1]}" + (f": {reason[1] or reason[2]}" if reason else "")
    return re.sub(r"(?<=://)[^/\s]*@|\?\S*", "", summary.partition("\n")[0])


def _credentials() -> list[str]:
    """Return the credentials in the environment, longest first, because one may contain another."""
    found = {name: value for name, value in os.environ.items() if value and _CREDENTIAL.fullmatch(name)}
    for name, value in found.items():
        # obstore panics at a value that does not fit into a header.
        if not (value.isascii() and value.isprintable()):
            raise ArchiveError(f"{name} contains a line break or another unusual character: remove it")
    return sorted(found.values(), key=len, reverse=True)


def _endpoint() -> str:
    """Return the URL of the server, or "" for Amazon's."""
    for name in _ENDPOINTS:
        if value := os.environ.get(name):
            if not _ENDPOINT.fullmatch(value):
                raise ArchiveError(f"{name} is invalid: use https://HOST:PORT or http://HOST:PORT, without credentials")
            return value
    return ""
