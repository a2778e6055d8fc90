"""The settings of AWS: which server to use, whom to trust, and as whom to sign (docs/backup.md).

obstore sends the requests, but ignores profiles and many variables. So botocore, Amazon's own library, resolves the
settings.
"""

import codecs
import contextlib
import logging
import os
import re
import ssl
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

lazy from botocore import UNSIGNED
lazy from botocore.config import Config
lazy from botocore.configprovider import ConfiguredEndpointProvider
lazy from botocore.session import Session

from raftkv.backup.archive.errors import ArchiveError, missing_extra
from raftkv.system import pem
from raftkv.system.text import InputError, decode, read_bytes

if TYPE_CHECKING:
    # Only its stubs have this name.
    from obstore.store import S3Credential

MAX_FILE_BYTES = 16 << 20
"""Maximum size of a file of profiles or credentials."""
REFUSED = {
    "AWS_ENDPOINT": "AWS_ENDPOINT_URL",
    "AWS_S3_ENDPOINT": "AWS_ENDPOINT_URL",
    "AWS_S3_ENDPOINT_URL": "AWS_ENDPOINT_URL",
    "AWS_STS_ENDPOINT": "AWS_ENDPOINT_URL_STS",
    "AWS_METADATA_ENDPOINT": "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "addressing_style = virtual in the s3 settings of a profile",
    "AWS_S3_EXPRESS": "a general purpose bucket",
    "AWS_ACCESS_KEY": "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_KEY": "AWS_SECRET_ACCESS_KEY",
    "AWS_TOKEN": "AWS_SESSION_TOKEN",
    "AWS_SKIP_SIGNATURE": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "AWS_ALLOW_INVALID_CERTIFICATES": "AWS_CA_BUNDLE",
    "AWS_PROXY_CA_CERTIFICATE": "AWS_CA_BUNDLE",
    "AWS_PROXY_URL": "HTTPS_PROXY, or HTTP_PROXY for an http:// endpoint",
    "AWS_PROXY_EXCLUDES": "NO_PROXY",
}
"""Variables with which other programs change the server, the identity or the trust, each with its replacement."""
_NEEDS = {
    "AWS_ACCESS_KEY_ID": "AWS_SECRET_ACCESS_KEY",
    "AWS_SECRET_ACCESS_KEY": "AWS_ACCESS_KEY_ID",
    "AWS_SESSION_TOKEN": "AWS_ACCESS_KEY_ID",
    "AWS_ROLE_ARN": "AWS_WEB_IDENTITY_TOKEN_FILE",
}
"""Variables that would be ignored without another one."""
_FILES = {"AWS_CONFIG_FILE": "~/.aws/config", "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials"}
_ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
_REGIONS = ("AWS_REGION", "AWS_DEFAULT_REGION")
_DEFAULT_REGION = "us-east-1"
_ENDPOINT = re.compile(r"https?://(?:[\w.-]+|\[[0-9a-f:.]+\])(?::(\d{1,5}))?(/[\w./-]*)?", re.ASCII | re.IGNORECASE)
_SECRET = re.compile(r"AWS_\w*(KEY|KEY_ID|KEY_BASE64|TOKEN)")
"""Names of the variables that hold credentials."""
_CHECK_PROFILE = "check AWS_PROFILE and its files, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"


class CredentialChain:
    """A credential provider for obstore. botocore finds the credentials at the first call, and renews them in time."""

    def __init__(self, region: str) -> None:
        self._region = region
        self._session: Any = None
        self._versions: list[tuple[int, ...]] | None = None
        """`_file_versions` from before the session was created; None: the next call creates another session."""
        self._lock = threading.Lock()

    def forget(self) -> None:
        """Look for the credentials again at the next call, because the server has refused them."""
        self._versions = None

    def __call__(self) -> S3Credential:
        """Return the current credentials. Blocks.

        Raises:
            ArchiveError: there are none.
        """
        with self._lock, _explained("get credentials for S3"):
            # A session reads its files only once, but an agent may renew the credentials in them.
            if (versions := _file_versions()) != self._versions:
                self._session = _new_session()
                self._session.set_config_variable("region", self._region)
                self._versions = versions
            if (found := self._session.get_credentials()) is None:
                raise ArchiveError(f"found no credentials for S3: {_CHECK_PROFILE}")
            key = found.get_frozen_credentials()
        _check_secret("the key of the AWS profile or role", key.access_key + key.secret_key + (key.token or ""))
        return {
            "access_key_id": key.access_key,
            "secret_access_key": key.secret_key,
            "token": key.token or None,
            # Only botocore knows when they expire, so obstore must not keep them.
            "expires_at": datetime.now(UTC),
        }


class AwsSettings(NamedTuple):
    """How to reach one bucket."""

    bucket_url: str
    """The URL of the server, with the bucket in its path or in its host name."""
    region: str
    authorities: bytes | None
    """The certificates of the CA bundle (PEM), if there is one."""
    credentials: CredentialChain


def read_settings(bucket: str) -> AwsSettings:
    """Return the settings for a bucket, from the variables and the shared files. This sends no request.

    Empty AWS_* variables are removed from the environment of the process.

    Raises:
        ArchiveError: a setting is invalid or not supported, or the extra `s3` is not installed.
    """
    # Compose and Helm often pass empty variables. Both libraries read the environment, and would take them for values.
    for name in [name for name, value in os.environ.items() if name.startswith("AWS_") and not value]:
        os.environ.pop(name, None)
    variables = _variables()
    _check_variables(variables)
    region = next(filter(None, map(variables.get, _REGIONS)), None)
    with _explained("read the AWS settings"):
        return _resolve(bucket, region)


def hide_secrets(text: str) -> str:
    """Return a text without the credentials that the variables hold."""
    secrets = [value for name, value in _variables().items() if _SECRET.fullmatch(name)]
    # Begin with the longest, because one may contain another.
    for secret in sorted(secrets, key=len, reverse=True):
        text = text.replace(secret, "[hidden]")
    return text


def _variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_") and value}


def _check_variables(variables: dict[str, str]) -> None:
    for name, value in variables.items():
        if name in REFUSED and value.lower() != "false":
            raise ArchiveError(f"{name} is not supported: unset it, and use {REFUSED[name]}")
        if name in _NEEDS and _NEEDS[name] not in variables:
            raise ArchiveError(f"{name} has no effect without {_NEEDS[name]}: set both, or neither")
        if name in _ENDPOINTS:
            _check_endpoint(name, value)
        elif name in _REGIONS and not re.fullmatch(r"[\w.-]+", value, re.ASCII):
            raise ArchiveError(f"{name} is {value!r}, which is not a region: use a name such as {_DEFAULT_REGION}")
        elif _SECRET.fullmatch(name):
            _check_secret(name, value)


def _check_endpoint(setting: str, url: str) -> None:
    if not (found := _ENDPOINT.fullmatch(url)) or int(found[1] or 0) > 0xFFFF:
        raise ArchiveError(f"{setting} is invalid: use https://HOST:PORT or http://HOST:PORT, without credentials")


def _check_secret(setting: str, value: str) -> None:
    # obstore panics at a value that does not fit into a header.
    if not (value.isascii() and value.isprintable()):
        raise ArchiveError(f"{setting} contains a line break or another unusual character: remove it")


def _check_file(setting: str, path: str) -> None:
    """Name the cause for a file that botocore cannot parse. Its own error may quote a secret, and is not shown."""
    with _reading(setting, path), open(os.path.expanduser(path), "rb") as file:
        data = read_bytes(file, path, MAX_FILE_BYTES)
        decode(data, path, any_bytes=True)
    if data.startswith(codecs.BOM_UTF8):
        raise ArchiveError(f"{path!r} begins with a BOM, which Amazon's tools do not read: save it without one")


@contextlib.contextmanager
def _reading(setting: str, path: str) -> Iterator[None]:
    try:
        yield
    except InputError as error:
        raise ArchiveError(f"{setting}: {error}") from None
    except OSError as error:
        raise ArchiveError(f"{setting} is {path!r}, which cannot be read ({error.strerror}): check the path") from None


def _authorities(path_in_profile: str | None) -> bytes | None:
    """Return the contents of the CA bundle, if a variable or the profile names one."""
    if path := os.environ.get("AWS_CA_BUNDLE"):
        setting = "AWS_CA_BUNDLE"
    elif path := path_in_profile:
        setting = "ca_bundle of the AWS profile"
    else:
        return None
    with _reading(setting, path):
        bundle = pem.read(os.path.expanduser(path), "certificate").text
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=bundle.decode())
    except ssl.SSLError, ValueError:
        raise ArchiveError(f"{setting} is {path!r}, which is not a CA bundle: use certificates in PEM format") from None
    return bundle


def _file_versions() -> list[tuple[int, ...]]:
    """Return a value that changes whenever a shared file is written, replaced, created or removed."""
    versions: list[tuple[int, ...]] = []
    for name, default in _FILES.items():
        with contextlib.suppress(OSError):
            found = os.stat(os.path.expanduser(os.environ.get(name, default)))
            versions.append((found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns))
    return versions


def _new_session() -> Any:
    """Return a session of botocore with the current contents of the shared files."""
    try:
        new_session = Session
    except ModuleNotFoundError:
        raise missing_extra("an archive on S3", "s3") from None
    # Its log quotes the responses and the programs that provide credentials.
    logging.getLogger("botocore").setLevel(logging.CRITICAL)
    variables = _variables()
    for name, default in _FILES.items():
        # Amazon's tools skip a default file that they cannot read.
        path = os.path.expanduser(default)
        if name in variables or (os.path.isfile(path) and os.access(path, os.R_OK)):
            _check_file(name, variables.get(name, default))
    session = new_session()
    profile = session.get_scoped_config()
    if "mfa_serial" in profile and "role_arn" in profile and "AWS_ACCESS_KEY_ID" not in variables:
        raise ArchiveError("mfa_serial of the AWS profile is not supported: use a profile that asks for no code")
    return session


def _resolve(bucket: str, region: str | None) -> AwsSettings:
    """Return the settings that Amazon's own tools would use."""
    session = _new_session()
    profile = session.get_scoped_config()
    region = region or profile.get("region") or _DEFAULT_REGION
    authorities = _authorities(profile.get("ca_bundle"))
    endpoint = _endpoint(session, region).rstrip("/")
    _check_endpoint("endpoint_url of the AWS profile", endpoint)
    options = session.get_config_variable("s3") or {}
    if str(options.get("use_accelerate_endpoint")).lower() == "true":
        raise ArchiveError("use_accelerate_endpoint of the AWS profile is not supported: use a profile without it")
    # Amazon's FIPS endpoints accept the bucket only in the host name.
    virtual = options.get("addressing_style") == "virtual" or "//s3-fips." in endpoint
    url = endpoint.replace("://", f"://{bucket}.") if virtual else f"{endpoint}/{bucket}"
    return AwsSettings(url, region, authorities, CredentialChain(region))


def _endpoint(session: Any, region: str) -> str:
    """Return the configured URL of the server, or else Amazon's for the region."""
    # A client would find this URL too, but refuses a host name with an underscore, as Compose gives its containers.
    url: str | None = ConfiguredEndpointProvider(session.full_config, session.get_scoped_config(), "s3").provide()
    if not url or session.get_config_variable("ignore_configured_endpoint_urls"):
        # A client that signs would fetch its credentials now, and so delay the start of a member.
        return str(session.create_client("s3", region, config=Config(signature_version=UNSIGNED)).meta.endpoint_url)
    return url


@contextlib.contextmanager
def _explained(action: str) -> Iterator[None]:
    try:
        yield
    except ArchiveError:
        raise
    except Exception as error:
        # The text may quote a secret, so keep only the type, the names of what is at fault, and a server's error code.
        details, response = getattr(error, "kwargs", {}), getattr(error, "response", None)
        names = [details.get(key) for key in ("profile", "path", "provider", "cred_var", "region_name")]
        if type(error).__name__ == "InvalidConfigError":
            names.append(details.get("error_msg"))
        code = response.get("Error", {}).get("Code") if isinstance(response, dict) else None
        cause = ", ".join(filter(None, [type(error).__name__, *names, getattr(error, "filename", None), code]))
        raise ArchiveError(f"cannot {action} ({cause}): {_CHECK_PROFILE}") from None
