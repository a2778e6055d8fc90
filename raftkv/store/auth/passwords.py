"""Password hashing with bcrypt. Hashing and checking take about 0.1 s of CPU time, so run them in a thread."""

import base64
import re

import bcrypt

from raftkv.protocol.status import Code, StatusError

DEFAULT_COST = 10
MAX_BYTES = 72
"""bcrypt ignores everything after this many bytes of a password."""
MAX_GIVEN_COST = 15
"""Maximum cost of a hash that a client provides. Each further step doubles the work that a guess causes."""
_DIGEST_CHARACTERS = 31
_HASH = re.compile(rb"\$2[aby]\$(?P<cost>\d\d)\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")


def hash_password(password: str, cost: int) -> str:
    r"""Return the base64 bcrypt hash of a password, the form in which requests carry it to the log. Blocks.

    Raises:
        StatusError: the password is longer than `MAX_BYTES` (with the message of Go's bcrypt), or contains a NUL:
            bcrypt gives "a" and "a\0a" the same hash.
    """
    encoded = password.encode()
    if b"\0" in encoded:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: a password must not contain a NUL")
    if len(encoded) > MAX_BYTES:
        raise StatusError(Code.UNKNOWN, f"bcrypt: password length exceeds {MAX_BYTES} bytes")
    return base64.b64encode(bcrypt.hashpw(encoded, bcrypt.gensalt(cost))).decode()


def check_hash(hashed: str) -> None:
    """Raise StatusError unless a client's `hashedPassword` can be stored and checked."""
    try:
        found = _HASH.fullmatch(base64.b64decode(hashed, validate=True))
    except ValueError:
        found = None
    if found is None or not 4 <= int(found["cost"]) <= MAX_GIVEN_COST:
        raise StatusError(
            Code.INVALID_ARGUMENT,
            f"raftkv: hashedPassword must be the base64 of a bcrypt hash with a cost from 4 to {MAX_GIVEN_COST}",
        )


def decode_hash(hashed: str) -> bytes:
    """Return the bcrypt hash as it is stored."""
    return base64.b64decode(hashed)


def decoy_hash(cost: int) -> bytes:
    """Return a hash that takes as long to check as a real one of this cost. Does not block."""
    return bcrypt.gensalt(cost) + b"." * _DIGEST_CHARACTERS


def is_possible(password: str) -> bool:
    """Return whether this password can log in. An empty one cannot, whatever hash is stored. Does not block."""
    return bool(password) and b"\0" not in password.encode()[:MAX_BYTES]


def matches(password: str, hashed: bytes) -> bool:
    """Return whether a password matches a stored hash. Blocks.

    As in etcd, only the first `MAX_BYTES` count: etcd 3.4 accepted longer passwords, and its users keep them.
    """
    return is_possible(password) and bcrypt.checkpw(password.encode()[:MAX_BYTES], hashed)
