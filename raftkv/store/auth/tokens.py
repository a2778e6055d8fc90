"""Authentication tokens, which clients send after logging in with a password.

A simple token is random. Every member learns it from the log and keeps it in memory until it expires. A JSON web token
is signed, and contains its user and the auth revision at which it was issued. The modules for signing are imported on
first use, because importing them would make up a seventh of a member's start time.
"""

import json
import logging
import secrets
import string
from collections import OrderedDict
from collections.abc import Callable
from functools import lru_cache
from typing import Any

lazy import jwt
lazy from cryptography.exceptions import UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key

from raftkv.load.tasks import BATCH_ITEMS
from raftkv.protocol.caller import Caller
from raftkv.protocol.duration import parse_duration
from raftkv.system.terminal import joined
lazy from raftkv.system import pem
lazy from raftkv.system.pem import Pem

logger = logging.getLogger(__name__)

type Clock = Callable[[], float]
Key = Any
"""A key object of `cryptography`, or the secret (bytes) of an HS method."""

PREFIX_LETTERS = 16
MAX_SIMPLE_TOKENS = 500_000
"""Maximum number of simple tokens. Beyond it, the one that has been unused for longest expires early."""
JWT_CACHE_SIZE = 16_384
"""Number of JSON web tokens whose signatures are remembered after they were made, and likewise after a check."""
MAX_CACHED_JWT_CHARACTERS = 2048
"""Length above which a token is checked every time. This bounds the memory of the cache."""
DEFAULT_JWT_TTL_SECONDS = 300.0
METHODS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA", "HS256", "HS384", "HS512"),
)


class TokenError(ValueError):
    """The value of --auth-token is invalid."""

    def __init__(self, problem: object) -> None:
        super().__init__(f"--auth-token: auth: invalid auth options: {joined(str(problem))}")


class SimpleTokens:
    """The simple tokens known to one member. Times are seconds of `clock`.

    Invariants:
    1. `_tokens` is ordered by expiry, because each use moves a token to the end.
    2. `_by_user` has the same tokens, and no empty set.
    """

    def __init__(self, ttl_seconds: float, clock: Clock) -> None:
        """Tokens expire after `ttl_seconds` without use."""
        self._ttl = ttl_seconds
        self._clock = clock
        # A plain dict would search past all deleted entries for its first one.
        self._tokens: OrderedDict[str, tuple[str, float]] = OrderedDict()
        self._by_user: dict[str, set[str]] = {}

    def __len__(self) -> int:
        return len(self._tokens)

    @staticmethod
    def new_prefix() -> str:
        """Return random letters for a new token."""
        # Draw one number for all letters, because each draw is a system call.
        base = len(string.ascii_letters)
        number = secrets.randbelow(base**PREFIX_LETTERS)
        return "".join(string.ascii_letters[number // base**place % base] for place in range(PREFIX_LETTERS))

    @staticmethod
    def token(prefix: str, index: int) -> str:
        """Return the token of a login whose log entry has this index."""
        return f"{prefix}.{index}"

    @staticmethod
    def index(token: str) -> int:
        """Return the index of the log entry that created a token, or 0 if this is not a simple token."""
        prefix, _, index = token.partition(".")
        return int(index) if prefix and index.isascii() and index.isdecimal() and len(index) < 20 else 0

    def assign(self, token: str, user: str) -> None:
        """Add a new token."""
        self._forget_expired()
        self._tokens[token] = user, self._clock() + self._ttl
        self._by_user.setdefault(user, set()).add(token)
        if len(self._tokens) > MAX_SIMPLE_TOKENS:
            self._forget(next(iter(self._tokens)))

    def user(self, token: str) -> str | None:
        """Return the user of a token and extend its lifetime, or return None if the token is unknown or expired."""
        self._forget_expired()
        if (found := self._tokens.get(token)) is None:
            return None
        user, expires_at = found
        if expires_at <= self._clock():
            return None
        self._tokens.move_to_end(token)
        self._tokens[token] = user, self._clock() + self._ttl
        return user

    def revoke(self, user: str | None) -> None:
        """Revoke the tokens of a user, or all tokens if `user` is None."""
        if user is None:
            self._tokens.clear()
            self._by_user.clear()
        else:
            for token in self._by_user.pop(user, ()):
                del self._tokens[token]

    def _forget_expired(self) -> None:
        """Forget one batch of expired tokens. All tokens of a storm of logins expire together."""
        now = self._clock()
        for _step in range(min(len(self._tokens), BATCH_ITEMS)):
            token, (_, until) = next(iter(self._tokens.items()))
            if until > now:
                return
            self._forget(token)

    def _forget(self, token: str) -> None:
        user, _ = self._tokens.pop(token)
        self._by_user[user].remove(token)
        if not self._by_user[user]:
            del self._by_user[user]


class JwtTokens:
    """Signs and verifies JSON web tokens with the claims `username`, `revision` and `exp`."""

    def __init__(self, *, method: str, private: Key | None, public: Key, ttl_seconds: float, now: Clock) -> None:
        """Configure signing and verification. For HS methods, both keys are the same secret.

        Args:
            method: the signature algorithm, one of `METHODS`.
            private: the signing key; None: only verify tokens.
            ttl_seconds: lifetime of a new token.
            now: returns the Unix time in seconds.

        Raises:
            jwt.InvalidKeyError: a key does not fit the method.
        """
        # `load` refuses a secret that looks like a key. That is right for a public one, but a private key is a secret.
        bind = jwt.Key.from_secret if method.startswith("HS") and b"PRIVATE KEY-----" in public else jwt.Key.load
        self._private = None if private is None else bind(private, method)
        self._public = bind(public, method)
        # This layer of PyJWT leaves the claims to this class, which has its own clock.
        self._signer = jwt.PyJWS()
        self._ttl = ttl_seconds
        self._now = now
        self._encode = lru_cache(JWT_CACHE_SIZE)(self._encode_uncached)
        self._decode = lru_cache(JWT_CACHE_SIZE)(self._decode_uncached)

    @property
    def can_sign(self) -> bool:
        """Whether a private key is configured. Without one, this member only verifies tokens issued elsewhere."""
        return self._private is not None

    def sign(self, user: str, revision: int) -> str:
        """Return a token. Blocks for about a millisecond, unless the user has logged in within the same second."""
        return self._encode(user, revision, int(self._now() + self._ttl))

    def _encode_uncached(self, user: str, revision: int, expiry: int) -> str:
        assert self._private is not None, "check can_sign first"
        claims = {"username": user, "revision": revision, "exp": expiry}
        payload = json.dumps(claims, separators=(",", ":")).encode()
        return self._signer.encode(payload, self._private)

    def caller(self, token: str) -> Caller | None:
        """Return the user and auth revision of a token, or None if it is invalid or expired."""
        try:
            claims = self._decode(token) if len(token) <= MAX_CACHED_JWT_CHARACTERS else self._decode_uncached(token)
        except jwt.PyJWTError, ValueError, TypeError, RecursionError:
            return None
        if not self._is_current(claims):
            return None
        user, revision = claims.get("username"), claims.get("revision")
        if not isinstance(user, str) or not user or isinstance(revision, bool):
            return None
        if isinstance(revision, float) and revision.is_integer():
            revision = int(revision)
        if not isinstance(revision, int) or not 0 < revision < 1 << 64:
            return None
        return Caller(user, revision)

    def _decode_uncached(self, token: str) -> dict[str, Any]:
        """Verify the signature, and return the claims. An invalid token raises an error, and so is never cached."""
        claims = json.loads(self._signer.decode(token, self._public))
        if not isinstance(claims, dict):
            raise TypeError("the claims are not an object")
        return claims

    def _is_current(self, claims: dict[str, Any]) -> bool:
        """Return whether the claims `exp` and `nbf` allow the current time. Both are optional."""
        now = self._now()
        ends, begins = claims.get("exp", now + 1), claims.get("nbf", now)
        if isinstance(ends, bool) or isinstance(begins, bool):
            return False
        return isinstance(ends, (int, float)) and isinstance(begins, (int, float)) and begins <= now < ends


def parse_auth_token(setting: str, *, ttl_seconds: float, clock: Clock, now: Clock) -> SimpleTokens | JwtTokens:
    """Parse the value of `--auth-token`: `simple`, or `jwt,pub-key=FILE,priv-key=FILE,sign-method=METHOD,ttl=10m`.

    Args:
        setting: the value of the flag.
        ttl_seconds: time without use after which a simple token expires. JSON web tokens use the option `ttl`.
        clock: returns monotonic seconds, for simple tokens.
        now: returns the Unix time in seconds, for JSON web tokens.

    Raises:
        TokenError: the value is invalid.
    """
    kind, *pairs = setting.split(",")
    options: dict[str, str] = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals:
            raise TokenError(f"{pair!r} is not of the form name=value")
        if name in options:
            raise TokenError(f"{name} is given twice")
        options[name] = value
    if kind == "simple":
        return SimpleTokens(ttl_seconds, clock)
    if kind != "jwt":
        raise TokenError(f"{kind!r} is neither simple nor jwt")
    return _jwt(options, now)


def _jwt(options: dict[str, str], now: Clock) -> JwtTokens:
    unknown = set(options) - {"pub-key", "priv-key", "sign-method", "ttl"}
    if unknown:
        logger.warning("--auth-token: ignoring %s, which is not an option of jwt", min(unknown))
    method = options.get("sign-method", "")
    if method not in METHODS:
        raise TokenError(f"auth: invalid auth signature method {method!r}; use {', '.join(METHODS)}")
    try:
        ttl = parse_duration(options["ttl"]) if "ttl" in options else DEFAULT_JWT_TTL_SECONDS
    except ValueError as error:
        raise TokenError(f"ttl: {error}") from error
    if ttl <= 0:
        raise TokenError("ttl must be positive")
    try:
        signing, checking = _keys(method, options.get("priv-key", ""), options.get("pub-key", ""))
    except OSError as error:
        raise TokenError(f"cannot read {error.filename}: {error.strerror or error}") from error
    except (UnsupportedAlgorithm, ValueError, TypeError) as error:
        raise TokenError(error) from error
    try:
        return JwtTokens(method=method, private=signing, public=checking, ttl_seconds=ttl, now=now)
    except jwt.InvalidKeyError as error:
        if method.startswith("HS"):
            problem = f"{options['priv-key']} looks like a public key or a certificate, so others could sign tokens"
            raise TokenError(f"{problem}: give {method} a secret, such as that of `openssl rand -hex 64`") from error
        raise TokenError(f"{method} needs a different type of key") from error


def _keys(method: str, private: str, public: str) -> tuple[Key | None, Key]:
    """Read the keys for signing and for verifying. The public key is derived from the private one if it has no file.

    Raises:
        OSError: a file cannot be read.
        ValueError, TypeError, UnsupportedAlgorithm: the keys are missing or damaged, or do not match.
    """
    # A secret is its bytes, as in etcd, whatever they look like.
    secret, shown = (pem.contents(path) if path else b"" for path in (private, public))
    signing: Key | None = secret or None
    derived, verifying = signing, signing
    if not method.startswith("HS"):
        if secret:
            signing = _key(pem.parse(secret, private, "private key", anywhere=True))
            derived = signing.public_key()
        verifying = _key(pem.parse(shown, public, "public key", anywhere=True)) if shown else derived
    if verifying is None:
        raise ValueError("auth: missing key data")
    if derived is not None and derived != verifying:
        raise ValueError("auth: public and private keys don't match")
    return signing, verifying


def _key(file: Pem) -> Key:
    """Load a private key, a public key, or the public key of an X.509 certificate, which etcd accepts too."""
    if certificates := pem.certificates(file.text):
        return certificates[0].public_key()
    block = file.blocks[0]
    try:
        return load_pem_private_key(block.text, None) if b"PRIVATE" in block.label else load_pem_public_key(block.text)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ValueError(f"the key in {file.path} is damaged, or is not RSA, ECDSA or Ed25519: replace it") from error
