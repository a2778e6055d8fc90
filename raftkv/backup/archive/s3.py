"""A bucket on an S3 server."""

import base64
import contextlib
import hashlib
from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import batched
from typing import TYPE_CHECKING, Literal

lazy from obstore.exceptions import InvalidPathError
lazy from obstore.store import S3Store

from raftkv.backup.archive.aws import hide_secrets, read_settings
from raftkv.backup.archive.errors import ArchiveError, ObjectMissing, missing_extra
from raftkv.backup.archive.limits import MAX_OBJECT_BYTES, check_stored_size
from raftkv.backup.archive.names import LABEL, PROBE
from raftkv.backup.archive.s3_errors import CHECK_HEALTH, STALE_KEY, explain, response_of
from raftkv.backup.archive.s3_uploads import SLOWEST_BYTES_PER_SECOND, LongUploads

if TYPE_CHECKING:
    # Only its stubs have these names.
    from obstore.store import ClientConfig, S3Config

_SILENCE_SECONDS = 30.0
"""Maximum time until a response begins, and between two of its parts. `LongUploads` has other limits."""
_RETRY_SECONDS = 5
"""Time after which a failed request is no longer repeated. The default of three minutes would hide an outage."""
_BATCH = 1000
"""Maximum number of objects in one DeleteObjects request."""
type Checksum = Literal["none", "sha256", "md5"]
_CHECKSUMS: tuple[Checksum, ...] = ("none", "sha256", "md5")
"""The checksum headers of an upload, in the order in which they are tried. Object Lock needs one, but some stores
refuse SHA-256. MD5 comes last, because it takes a new client for each object."""


class S3Bucket:
    """A `Bucket` of the objects directly in one folder. The server and the credentials come from `read_settings`.

    Raises:
        ArchiveError: a setting is invalid, or the extra `s3` is not installed.
    """

    def __init__(self, bucket: str, prefix: str, *, silence_seconds: float = _SILENCE_SECONDS) -> None:
        self.url = f"s3://{bucket}/{prefix}".removesuffix("/")
        try:
            self._new_store = S3Store
        except ModuleNotFoundError:
            raise missing_extra(f"the archive {self.url}", "s3") from None
        self._bucket, self._prefix, self._silence_seconds = bucket, prefix, silence_seconds
        self._settings = read_settings(bucket)
        with self._explained("open"):
            self._store = self._client()
        self._uploaders: dict[tuple[Checksum, bool], S3Store] = {("none", False): self._store}
        """The clients for each checksum, for short and for long uploads."""
        self._long_uploads = LongUploads(silence_seconds)
        self._checksum: Checksum = "none"
        """The checksum with which the last upload has succeeded."""
        self._single_deleter: S3Store | None = None
        """The client that deletes one object at a time; None while the store is not known to refuse batches."""

    def _client(
        self, checksum: Checksum = "none", data: bytes = b"", *, long: bool = False, batches: bool = True
    ) -> S3Store:
        """Return a new client. Its options are fixed, so one with the checksum md5 can only upload `data`."""
        settings, silence = self._settings, timedelta(seconds=self._silence_seconds)
        longest = silence + timedelta(seconds=MAX_OBJECT_BYTES / SLOWEST_BYTES_PER_SECOND)
        options: ClientConfig = {
            "allow_http": settings.bucket_url.lower().startswith("http:"),
            # The TLS handshake may queue behind an upload.
            "connect_timeout": silence / 2,
            "read_timeout": longest if long else silence,
            "timeout": longest,
        }
        if settings.authorities is not None:
            options["root_certificate"] = settings.authorities
            # As in Amazon's tools, the bundle replaces the system's CAs. obstore's type hints lack this option.
            options["disable_system_certificates"] = True  # type: ignore[typeddict-unknown-key]
        # With these keys, obstore takes the URL as it is, whatever the variables say.
        config: S3Config = {
            "aws_endpoint_url_s3": settings.bucket_url,
            "virtual_hosted_style_request": True,
            "region": settings.region,
        }
        if not batches:
            config["disable_bulk_delete"] = True
        if checksum == "sha256":
            config["checksum_algorithm"] = "SHA256"
        elif checksum == "md5":
            digest = hashlib.md5(data, usedforsecurity=False).digest()
            options["default_headers"] = {"Content-MD5": base64.b64encode(digest).decode()}
        return self._new_store(
            self._bucket,
            prefix=self._prefix or None,
            config=config,
            credential_provider=settings.credentials,
            client_options=options,
            retry_config={"max_retries": 3, "retry_timeout": min(timedelta(seconds=_RETRY_SECONDS), silence)},
        )

    def put(self, name: str, data: bytes) -> None:
        with self._request(f"write {name} to"):
            refusals = []
            for checksum in dict.fromkeys((self._checksum, *_CHECKSUMS)):
                try:
                    self._put(name, data, checksum)
                except Exception as error:
                    if (response := response_of(error)) is None or not response.refuses_form:
                        raise
                    refusals.append(error)
                else:
                    self._checksum = checksum
                    return
            raise refusals[0]

    def _put(self, name: str, data: bytes, checksum: Checksum) -> None:
        long = len(data) >= self._long_uploads.min_bytes
        store = self._uploaders.get((checksum, long)) or self._client(checksum, data, long=long)
        if checksum != "md5":
            self._uploaders[checksum, long] = store
        # Avoid multipart uploads: the parts of an interrupted one would take space forever, unseen in listings.
        if long:
            self._long_uploads.put(store, name, data, lambda: self._ping(checksum))
        else:
            store.put(name, data, use_multipart=False)

    def _ping(self, checksum: Checksum) -> None:
        self._put(PROBE, b"", checksum)
        self._delete([PROBE])

    def get(self, name: str) -> bytes:
        with self._request(f"read {name} from"), self._missing(name):
            response = self._store.get(name)
            check_stored_size(name, response.meta["size"])
            return bytes(response.bytes())

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        start = max(after, prefix[:-1]) if prefix else ""
        with self._request("list"):
            # obstore takes an error inside a 200 for an empty last page. The label sorts after every timeline, so a
            # listing that ends before it was cut short, unless the label is missing or has only just been written.
            for _ in range(2):
                # obstore can either begin at a name or leave out subfolders, but not both. A range without an end would
                # run into the subfolders, which may hold anything.
                found = self._list_range(prefix, start) if prefix else None
                if found is None:
                    found = {one["path"]: one["size"] for one in self._store.list_with_delimiter()["objects"]}
                last = max(found, default=start)
                if last >= LABEL or (prefix and last[: len(prefix)] > prefix) or not self._has_label():
                    return {name: found[name] for name in sorted(found) if name > after and name.startswith(prefix)}
        raise ArchiveError(f"cannot list the archive {self.url} (the listing is incomplete): {CHECK_HEALTH}")

    def _list_range(self, prefix: str, start: str) -> dict[str, int] | None:
        """List from `start` up to the first name beyond `prefix`. Return None if subfolders are in the way."""
        found = {}
        try:
            # A larger chunk could request a page that is not needed.
            for (one,) in self._store.list(offset=start or None, chunk_size=1):
                found[one["path"]] = one["size"]
                if one["path"][: len(prefix)] > prefix:
                    break
                if "/" in one["path"]:
                    return None
        except InvalidPathError:
            # The last page may reach into a subfolder, and obstore rejects a page with a key such as "logs//1".
            return None
        return found

    def _has_label(self) -> bool:
        try:
            self._store.get(LABEL)
        except FileNotFoundError:
            return False
        return True

    def delete(self, names: Sequence[str]) -> None:
        # obstore would send the batches at once, but callers order the names so that an interruption does no harm.
        for batch in batched(names, _BATCH):
            with self._request("delete objects from"):
                self._delete(list(batch))

    def _delete(self, names: Sequence[str]) -> None:
        store, lasting = self._single_deleter, True
        if store is None:
            try:
                self._store.delete(names)
            except Exception as error:
                if (response := response_of(error)) is None or not response.refuses_batch:
                    raise
                store, lasting = self._client(batches=False), response.status < 500 or response.refuses_form
            else:
                return
        for name in names:
            with contextlib.suppress(ObjectMissing), self._missing(name):
                store.delete(name)
        if lasting:
            self._single_deleter = store

    @contextlib.contextmanager
    def _missing(self, name: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            if "NoSuchBucket" in str(error):
                raise
            raise ObjectMissing(f"{name} is missing from the archive {self.url}") from None

    @contextlib.contextmanager
    def _request(self, action: str) -> Iterator[None]:
        # Fetch them first, because obstore would wrap the error in one of its own.
        self._settings.credentials()
        with self._explained(action):
            yield

    @contextlib.contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        try:
            yield
        except ArchiveError:
            raise
        except Exception as error:
            if (response := response_of(error)) is not None and response.code in STALE_KEY:
                self._settings.credentials.forget()
            cause, remedy = explain(error)
            # Suppress the original error: a traceback would show its text, which may contain credentials.
            raise ArchiveError(f"cannot {action} the archive {self.url} ({hide_secrets(cause)}): {remedy}") from None
