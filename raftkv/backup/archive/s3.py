"""A bucket on an S3 server."""

import contextlib
import re
from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

from raftkv.backup.archive.aws import hide_secrets, read_settings
from raftkv.backup.archive.errors import ArchiveError, ObjectMissing, missing_extra
from raftkv.backup.archive.limits import check_stored_size

if TYPE_CHECKING:
    from obstore.store import ClientConfig

_SILENCE_SECONDS = 30.0
"""Maximum time for an upload, and between two parts of a response."""
_DOWNLOAD_SECONDS = 600
_RETRY_SECONDS = 5
"""Time after which a failed request is no longer repeated. The default of three minutes would hide an outage."""
_CHECK_ACCESS = "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or AWS_PROFILE, and the permissions of that key"
_CHECK_SERVER = "check that the server is running, and that AWS_ENDPOINT_URL, AWS_REGION and the credentials are set"
_TRUST = "set AWS_CA_BUNDLE to a file with the certificate of the CA that has signed it"
_RENEW = "renew the certificate, or correct this machine's clock"
_CERTIFICATE = {
    "NotValidForName": "use a host name in AWS_ENDPOINT_URL that the certificate has as a subject alternative name",
    "Expired": _RENEW,
    "NotValidYet": _RENEW,
    "CaUsedAsEndEntity": "give the server a certificate that is not a CA's own (CA:FALSE)",
}
"""Remedies other than `_TRUST`, by the reason for which rustls refuses a certificate."""


class S3Bucket:
    """A `Bucket` of the objects directly in one folder. The server and the credentials come from `read_settings`.

    Raises:
        ArchiveError: a setting is invalid, or the extra `s3` is not installed.
    """

    def __init__(self, bucket: str, prefix: str, *, silence_seconds: float = _SILENCE_SECONDS) -> None:
        self.url = f"s3://{bucket}/{prefix}".removesuffix("/")
        try:
            from obstore.store import S3Store
        except ModuleNotFoundError:
            raise missing_extra(f"the archive {self.url}", "s3") from None
        settings = read_settings(bucket)
        self._credentials = settings.credentials
        options: ClientConfig = {
            "allow_http": settings.bucket_url.lower().startswith("http:"),
            "read_timeout": timedelta(seconds=silence_seconds),
            "timeout": timedelta(seconds=_DOWNLOAD_SECONDS),
        }
        if settings.authorities is not None:
            options["root_certificate"] = settings.authorities
            # As in Amazon's tools, the bundle replaces the system's CAs. obstore's type hints lack this option.
            options["disable_system_certificates"] = True  # type: ignore[typeddict-unknown-key]
        with self._explained("open"):
            self._store = S3Store(
                bucket,
                prefix=prefix or None,
                # With these keys, obstore takes the URL as it is, whatever the variables say.
                config={
                    "aws_endpoint_url_s3": settings.bucket_url,
                    "virtual_hosted_style_request": True,
                    "region": settings.region,
                },
                credential_provider=settings.credentials,
                client_options=options,
                retry_config={
                    "max_retries": 3,
                    "retry_timeout": timedelta(seconds=min(_RETRY_SECONDS, silence_seconds)),
                },
            )

    def put(self, name: str, data: bytes) -> None:
        with self._request(f"write {name} to"):
            # Avoid multipart uploads: the parts of an interrupted one would take space forever, unseen in listings.
            self._store.put(name, data, use_multipart=False)

    def get(self, name: str) -> bytes:
        with self._request(f"read {name} from"):
            try:
                response = self._store.get(name)
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise
                raise ObjectMissing(f"{name} is missing from the archive {self.url}") from None
            check_stored_size(name, response.meta["size"])
            return bytes(response.bytes())

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        with self._request("list"):
            # obstore can either begin at a name or leave out subfolders, but not both. A range without an end would run
            # into the subfolders, which may hold anything.
            found = self._list_range(prefix, after) if prefix else None
            if found is None:
                found = {one["path"]: one["size"] for one in self._store.list_with_delimiter()["objects"]}
        return {name: found[name] for name in sorted(found) if name > after and name.startswith(prefix)}

    def _list_range(self, prefix: str, after: str) -> dict[str, int] | None:
        """List from the first name that is wanted to the end of `prefix`. Return None if subfolders are in the way."""
        from obstore.exceptions import InvalidPathError

        found = {}
        try:
            # A larger chunk could request a page that is not needed.
            for (one,) in self._store.list(offset=max(after, prefix[:-1]) or None, chunk_size=1):
                if one["path"][: len(prefix)] > prefix:
                    break
                if "/" in one["path"]:
                    return None
                found[one["path"]] = one["size"]
        except InvalidPathError:
            # The last page may reach into a subfolder, and obstore rejects a page with a key such as "logs//1".
            return None
        return found

    def delete(self, names: Sequence[str]) -> None:
        if names:
            with self._request("delete objects from"):
                self._store.delete([*names])

    @contextlib.contextmanager
    def _request(self, action: str) -> Iterator[None]:
        if self._credentials is not None:
            # Fetch them first, because obstore would wrap the error in one of its own.
            self._credentials()
        with self._explained(action):
            yield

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
            if code and code[1] == "RequestTimeTooSkewed":
                remedy = "synchronise this machine's clock with the server's"
        elif "object with invalid path" in summary:
            cause, remedy = repr(summary[:200]), "remove that object, or give the archive a folder of its own"
        elif certificate := re.search(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)", text):
            reason = certificate[1].removesuffix("Context")
            cause, remedy = f"the server's certificate is refused: {reason}", _CERTIFICATE.get(reason, _TRUST)
        else:
            cause, remedy = _connection_failure(summary, text), _CHECK_SERVER
        return f"({hide_secrets(cause)}): {remedy}"


def _connection_failure(summary: str, text: str) -> str:
    """Return why a request got no response. Only the debug part of obstore's `text` says that."""
    if server := re.search(r"Error performing [A-Z]+ (https?://[^/\s@]+)/", summary):
        if "kind: Timeout" in text or "TimedOut" in text:
            return f"{server[1]} did not respond in time"
        reason = re.search(r'(?:message|error): "([\w :-]{1,100})"', text)
        return f"no response from {server[1]}" + (f": {reason[1]}" if reason else "")
    return re.sub(r"(?<=://)[^/\s]*@|\?\S*", "", summary.partition("\n")[0])
