"""The settings of a client, from its arguments and from the environment."""

import math
import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from raftkv.client._core.endpoints import targets
from raftkv.client._core.tls import ClientTls, File
from raftkv.protocol.literals import without_controls
lazy from raftkv.client._core.credentials import read_credentials
lazy from raftkv.client._core.variables import check_same_cluster, naming_variables

DEFAULT_ENDPOINT = "localhost:2379"
FIXTURE_VARIABLE = "RAFTCTL_FIXTURE_ENDPOINTS"
"""Variable with the members of a test, which replace the endpoints in any folder of credentials."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The arguments of `Client`, checked and completed."""

    targets: tuple[str, ...]
    timeout: float
    dial_timeout: float
    user: str
    password: str = field(repr=False)
    token: str = field(repr=False)
    tls: ClientTls | None
    follow_members: bool
    from_environment: bool = False
    """Whether the program has left the choice of the endpoints to the environment, or to a folder."""
    max_response_bytes: int = -1
    """Size above which a response is refused with RESOURCE_EXHAUSTED; -1: no limit."""

    @property
    def handshake_seconds(self) -> float:
        """Time limit of one attempt to connect.

        A call can move on only after that attempt has failed, so the limit is below the timeout. A handshake takes
        three of the five round trips of a first call, so a link that is too slow for it is too slow for the call.
        """
        return min(max(self.timeout * 0.6, 2.0), 20.0)


def positive_seconds(name: str, seconds: float) -> float:
    """Return the value of a timeout.

    Raises:
        TypeError: it is not a number.
        ValueError: it is not above 0.
    """
    if not isinstance(seconds, int | float):
        raise TypeError(f"{name} must be a number of seconds, not {seconds!r}; math.inf means no limit")
    if not seconds > 0:
        raise ValueError(f"{name} must be more than 0 seconds, not {seconds}; math.inf means no limit")
    return seconds


def configure(
    endpoints: str | Iterable[str] | None,
    *,
    timeout: float,
    dial_timeout: float | None,
    user: str,
    password: str,
    token: str,
    tls: ClientTls | None,
    follow_members: bool,
    credentials: File | None = None,
) -> Settings:
    """Check the arguments of `Client`, which describes them and their errors.

    Args:
        endpoints: addresses of members; None: read them from the environment, with any missing login and TLS settings.
        timeout: default seconds for a call.
        dial_timeout: seconds for each search for an endpoint; None: no separate limit.
        user, password, token: a login or an authentication token; empty: not given.
        tls: TLS settings, whose files are read here to check them.
        follow_members: whether to also use the endpoints that the members advertise.
        credentials: a folder with TLS files, and with the endpoints to use unless others are given.
    """
    from_environment = endpoints is None
    overridden = () if tls is None else ("CACERT", "CERT")
    if credentials is not None:
        if tls is not None:
            raise ValueError("give either `credentials` or `tls`")
        listed, tls = _read_folder(credentials)
        if endpoints is None and listed:
            endpoints = listed
    # Explicit endpoints may be another cluster, which must not receive the password from the environment.
    if endpoints is None:
        folder = _variable("CREDENTIALS")
        listed, defaults = _read_folder(folder) if folder else ("", ClientTls())
        if credentials is not None:
            _check_variables(credentials, "`credentials`", overridden)
        elif folder:
            _check_variables(folder, _source("CREDENTIALS"), overridden)
        endpoints = _variable("ENDPOINTS") or listed or os.environ.get("ETCD_ENDPOINTS") or DEFAULT_ENDPOINT
        tls = tls or _tls_from_environment(defaults)
        if not token:
            user, password, token = _login_from_environment(user, password)
    if bool(user) != bool(password) or (user and token):
        raise ValueError("to log in, give either `user` and `password`, or `token`")
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token must be printable ASCII: remove any line break at its end")
    if not isinstance(tls, ClientTls | None):
        raise TypeError(f'tls must be a ClientTls, such as ClientTls(ca="ca.pem"), not {tls!r}')
    if tls is not None:
        tls.read()
        tls = tls.absolute()
    return Settings(
        tuple(targets(endpoints, tls=tls is not None)),
        positive_seconds("timeout", timeout),
        math.inf if dial_timeout is None else positive_seconds("dial_timeout", dial_timeout),
        user,
        password,
        token,
        tls,
        follow_members,
        from_environment,
    )


def _read_folder(folder: File) -> tuple[str, ClientTls]:
    listed, tls = read_credentials(folder)
    return os.environ.get(FIXTURE_VARIABLE) or listed, tls


def _check_variables(folder: File, source: str, overridden: Collection[str]) -> None:
    if not os.environ.get(FIXTURE_VARIABLE):
        check_same_cluster(folder, source, naming_variables(overridden))


def _source(name: str) -> str:
    """Return the full name of raftctl's variable if that is set, otherwise that of etcdctl's."""
    return f"RAFTCTL_{name}" if os.environ.get(f"RAFTCTL_{name}") else f"ETCDCTL_{name}"


def _variable(name: str) -> str:
    """Return the value of a variable. Only a password or a list may have control characters."""
    text = os.environ.get(_source(name), "")
    if name not in ("ENDPOINTS", "PASSWORD"):
        try:
            without_controls(text.partition(":")[0] if name == "USER" else text)
        except ValueError as error:
            raise ValueError(f"{_source(name)}: {error}") from None
    return text


def _tls_from_environment(defaults: ClientTls) -> ClientTls | None:
    tls = ClientTls(
        ca=_variable("CACERT") or defaults.ca,
        certificate=_variable("CERT") or defaults.certificate,
        key=_variable("KEY") or defaults.key,
        server_name=_variable("TLS_SERVER_NAME"),
    )
    return None if tls == ClientTls() else tls


def _login_from_environment(user: str, password: str) -> tuple[str, str, str]:
    """Complete the user and the password, and return them with the token."""
    if not user and not password and (token := _variable("AUTH_JWT_TOKEN")):
        return "", "", token
    name, secret = _variable("USER"), _variable("PASSWORD")
    if not secret:
        name, _, secret = name.partition(":")
    if user:
        return user, password or (secret if name in ("", user) else ""), ""
    if name and not (password or secret):
        raise ValueError(f"the environment names the user {name}, but no password: set ETCDCTL_PASSWORD")
    return name, password or (secret if name else ""), ""
