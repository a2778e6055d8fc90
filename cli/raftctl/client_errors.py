"""Reports errors of the client, with the reasons why endpoints could not be reached."""

import contextlib
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from raftctl.failure import BAD_CONNECTION, ERROR, Failure
from raftctl.session import session
from raftkv import errors, system
from raftkv.client import ClientError, NotConnected, OutcomeUnknown
from raftkv.client.requests import HTTPS, targets
from raftkv.client.tls import ClientTls
from raftkv.status import Code

SECONDS = 1.0
"""Time limit for connecting and for each read."""
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
_TLS_ALERT = 0x15


def text(error: ClientError) -> str:
    """Return the message of a client error."""
    if error.code is Code.DEADLINE_EXCEEDED and not isinstance(error, NotConnected):
        return "no response within --command-timeout"
    return error.message


def failure(error: ClientError) -> Failure:
    """Return the Failure that reports a client error."""
    notes: tuple[str, ...] = ()
    if isinstance(error, OutcomeUnknown):
        notes = ("the request was sent, but there was no response: it may have taken effect, and was not sent again",)
    elif isinstance(error, NotConnected):
        notes = tuple(_reasons(error.message))
    # etcdctl authenticates while it connects.
    status = BAD_CONNECTION if isinstance(error, (errors.AuthFailed, errors.NoPasswordUser)) else ERROR
    return Failure(text(error), status, notes=notes)


@contextlib.contextmanager
def failing(status: int, form: str = "{}") -> Iterator[None]:
    """Report client errors with this exit status and message."""
    try:
        yield
    except ClientError as error:
        plain = failure(error)
        raise Failure(form.format(plain), status, notes=plain.notes) from error


def _reasons(unreached: str) -> Iterator[str]:
    """Yield a line for each endpoint that is named in the text and whose problem can be determined.

    This takes a connection of its own, because gRPC does not report the problem.
    """
    tls = session().tls()
    named = unreached.replace(",", "").split()
    addresses = [address for address in targets(session().endpoints, tls=tls is not None) if address in named]
    with ThreadPoolExecutor(max_workers=16) as pool:
        for address, reason in zip(addresses, pool.map(lambda one: _reason(one, tls), addresses), strict=True):
            if reason:
                yield f"{address}: {reason}"


def _reason(address: str, tls: ClientTls | None) -> str:
    secured = address.startswith(HTTPS)
    host, _, port = address.removeprefix(HTTPS).rpartition(":")
    try:
        if address.startswith("unix:"):
            with socket.socket(system.unix_family()) as connection:
                connection.connect(address.removeprefix("unix:"))
                return ""
        with socket.create_connection((host.strip("[]"), int(port)), SECONDS) as connection:
            return _shaken(connection, host.strip("[]"), tls) if secured else _plain(connection)
    except OSError as error:
        return _text(error)
    except ValueError as error:
        return str(error)


def _plain(connection: socket.socket) -> str:
    connection.sendall(_PREFACE)
    first = b""
    with contextlib.suppress(ConnectionError):
        first = connection.recv(1)
    if first and first[0] != _TLS_ALERT:
        return ""
    return f"the server closed the connection; if it uses TLS, write {HTTPS}"


def _shaken(connection: socket.socket, host: str, tls: ClientTls | None) -> str:
    name = tls.server_name if tls is not None and tls.server_name else host
    with ssl_context(tls).wrap_socket(connection, server_hostname=name) as secured:
        secured.sendall(_PREFACE)
        # With TLS 1.3, a server checks the client's certificate after the client has completed the handshake.
        if secured.recv(1):
            return ""
    shown = tls is not None and tls.certificate is not None
    reason = "it may not trust --cert" if shown else "it may require a client certificate (--cert, --key)"
    return f"the server closed the connection: {reason}"


def ssl_context(tls: ClientTls | None) -> ssl.SSLContext:
    """Return the TLS settings of the client for a connection without gRPC.

    Raises:
        ValueError: a file is not valid.
    """
    # Imported here because it is slow, and most commands import this module without needing it.
    from raftkv.http.tls import DialTls

    if tls is None:
        return DialTls().context()
    return DialTls(certificate=tls.certificate, key=tls.key, ca=tls.ca, verify=tls.verify).context()


def _text(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        from raftkv.http.tls import untrusted

        return f"the server's certificate is not trusted: {untrusted(error)}"
    if isinstance(error, ssl.SSLError):
        words = (error.reason or str(error)).replace("_", " ").lower()
        plain = words in ("wrong version number", "record layer failure")
        return "the server does not use TLS: write http://" if plain else words
    if isinstance(error, TimeoutError):
        return "no response"
    return (error.strerror or str(error)).lower()
