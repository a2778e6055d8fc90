"""Interpret the statuses that grpcio creates itself when a connection fails. Without I/O.

grpcio reports the cause only in the text of a status. A text that is not recognised is passed on unchanged, and counts
as a request that may have been sent. A new version of grpcio can therefore make errors less precise, but not wrong.
"""

import re

from raftkv.client._core.endpoints import HTTPS
from raftkv.protocol.status import Code

NO_RESPONSE = "no response"
NOT_SENT = "failed to connect"
"""The beginning of the text for a call that found no connection."""

_REFUSED = "connection refused"
_NOT_RESOLVED = ("errors resolving", "DNS resolution failed")
_UNTRUSTED = "the server's certificate is not trusted: give the CA that signed it"
_NEW_KEY = "issue it with a key of RSA 2048, P-256 or P-384"
_EXPIRED = "the server's certificate has expired"
_NO_CONNECTION = (f"{NOT_SENT} to all addresses; last error", f"{NOT_SENT}:", *_NOT_RESOLVED)
_REFUSED_STREAM = r"RST_STREAM with error code 7\b"
"""REFUSED_STREAM (RFC 9113, section 8.7). grpcio itself repeats such a call only once."""
_CAUSES = {
    "|".join(_NOT_RESOLVED): "the host name cannot be resolved",
    "Connection refused": _REFUSED,
    "No such file or directory": "no such file or directory",
    "No route to host|Network is unreachable": "no route to the host",
    "WRONG_VERSION_NUMBER": "the server does not use TLS: write http://",
    "is not in peer certificate|Hostname Verification": "the server's certificate is not valid for this host name",
    "certificate has expired": _EXPIRED,
    # Another CA with the same name, such as one that was created again, fails in the check of the signature.
    "certificate signature failure": f"{_UNTRUSTED}. If two CAs have the same subject, rename one CA",
    "self.signed certificate(?! in)": f"{_UNTRUSTED}. If its subject is that of its CA, issue it with another subject",
    "KEY_USAGE_BIT_INCORRECT": "the server's certificate lacks digitalSignature in its keyUsage: issue it with that",
    "certificate purpose": (
        "the server's certificate or an intermediate CA lacks serverAuth in its extendedKeyUsage, for which "
        "anyExtendedKeyUsage does not count, or its keyUsage lacks digitalSignature: issue it with both usages"
    ),
    "unhandled critical extension": "the server's certificate has an unknown critical extension: issue it without that",
    "unsupported name constraint": (
        "the server's CA has nameConstraints for IP addresses, which gRPC cannot check: issue the CA without them, or "
        "the server's certificate without IP addresses"
    ),
    "subtree violation": "the server's certificate has a name that the nameConstraints of its CA forbid: remove it",
    "certificate is not yet valid": "the server's certificate is not valid yet: check the clocks",
    "ALERT_HANDSHAKE_FAILURE|WRONG_SIGNATURE_TYPE|WRONG_CURVE|elliptic curve routines": (
        f"the TLS handshake failed: gRPC cannot verify a server's key of P-521 or Ed25519, so {_NEW_KEY}. If it has "
        "one, the server's log may name another cause, such as its cipher suites"
    ),
    "Failed to create security handshaker": (
        "gRPC cannot load the CA file, or the client certificate: check both with `openssl x509 -text`. A key must be "
        "RSA, P-256, P-384, P-521 or Ed25519"
    ),
    "EE_KEY_TOO_SMALL": f"the client certificate has an RSA key below 2048 bits: {_NEW_KEY}",
    "CERTIFICATE_VERIFY_FAILED|(ECDSA|RSA) routines": _UNTRUSTED,
    "ALERT_CERTIFICATE_REQUIRED": "the server requires a client certificate",
    "ALERT_UNKNOWN_CA|ALERT_(BAD|UNSUPPORTED)_CERTIFICATE|ALERT_CERTIFICATE_EXPIRED": (
        "the server does not accept the client certificate"
    ),
    "(?i)timed out|timeout": NO_RESPONSE,
}
# grpcio reports a TLS alert after the handshake as "Unwrap failed".
_CLOSED = "Socket closed|Connection reset|Broken pipe|End of TCP stream|Handshake read failed|Unwrap failed"


def was_not_sent(code: Code, message: str) -> bool:
    """Return whether no server has processed a call, because it found no connection or its stream was refused."""
    return code is Code.UNAVAILABLE and bool(message.startswith(_NO_CONNECTION) or re.search(_REFUSED_STREAM, message))


def was_reset(message: str) -> bool:
    """Return whether the other side reset one stream, rather than the connection."""
    return "RST_STREAM" in message


def is_broken(code: Code, message: str) -> bool:
    """Return whether a stream was reset or lost. grpcio reports that with several codes, which servers also use."""
    if code is Code.DEADLINE_EXCEEDED or "CLIENT: Received message larger than max" in message:
        return False
    return message.startswith(("Stream removed", "Received RST_STREAM"))


def is_response(code: Code, message: str) -> bool:
    """Return whether a status shows that a server is running behind an endpoint."""
    return code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED) or message.startswith("etcdserver:")


def explain(target: str, code: Code, message: str, *, certificate: bool = False) -> str:
    """Return why `target` could not be reached, with the remedy if there is a usual one.

    Args:
        target: the endpoint that was tried.
        code, message: the status that gRPC reported.
        certificate: whether the client has a certificate of its own.

    Example:
        >>> explain("a:1", Code.UNAVAILABLE, "failed to connect to all addresses; last error: Connection refused")
        'connection refused'
    """
    if code is Code.DEADLINE_EXCEEDED:
        return NO_RESPONSE
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, message):
            return cause
    if not re.search(_CLOSED, message):
        cause = message.rpartition("last error: ")[2]
        if re.search(r"Tls handshake failed|\[SSL", cause):
            return f"the TLS handshake failed: see the server's log, and run `raftkv check` there ({cause})"
        return cause
    if target.startswith(HTTPS):
        # With TLS 1.3, a server checks the client's certificate after the client has completed the handshake.
        problem = "may not trust the" if certificate else "may require a"
        return f"the server closed the connection: it {problem} client certificate, or may not use TLS"
    return f"the server closed the connection: if it uses TLS, write {HTTPS}"


def concerns_tls(cause: str) -> bool:
    """Return whether a result of `explain` is about a certificate or a handshake."""
    return "certificate" in cause or "TLS handshake" in cause


def combine(target: str, earlier: str, cause: str) -> str:
    """Return the cause to report after two attempts.

    A name such as localhost may have a second address, whose refusal must not hide what is wrong with a certificate.

    >>> combine("https://localhost:1", _EXPIRED, "connection refused")
    "the server's certificate has expired (another attempt: connection refused)"
    """
    if cause == _REFUSED and target.startswith(HTTPS) and concerns_tls(earlier):
        note = f" (another attempt: {_REFUSED})"
        return earlier.removesuffix(note) + note
    return cause


def may_be_own_certificate(cause: str) -> bool:
    """Return whether a result of `explain` is what a client with an expired certificate sees.

    The server's certificate is checked first. If that has expired, the client's has often expired with it.
    """
    return "client certificate" in cause or cause == _EXPIRED


def explain_exception(target: str, error: OSError | ValueError) -> str:
    """Return why the TLS files or the certificate of `target` could not be read."""
    names_file = not isinstance(error, OSError) or error.filename is not None
    return str(error) if names_file else explain(target, Code.UNAVAILABLE, str(error))


def describe(target: str, code: Code, message: str) -> str:
    """Return the message for a request that was sent. If no server wrote it, it names the endpoint."""
    if is_response(code, message) or message.startswith(("raftkv:", "context ")):
        return message
    return f"no response from {target} in time" if code is Code.DEADLINE_EXCEEDED else f"{target}: {message}"
