"""Authentication: passwords are checked before the log and outside the event loop, tokens in memory.

A login goes through the log only to make a simple token known to all members. If users have changed by the time it is
applied, no token is created, and the password is checked again.

Logins wait for as long as their callers do. Only a few at a time are given a token, so that a storm of them adds little
to each log entry and to each iteration of the event loop.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from raftkv import errors
from raftkv.load.policy import (
    MAX_PROPOSED_LOGINS,
    MAX_WAITING_LOGINS,
    NO_PERMISSION_LOGINS,
    NO_PERMISSION_LOGINS_PER_SECOND,
    RESERVED_LOGINS,
    SIGNATURE_COST,
)
from raftkv.load.scheduler import Scheduler
from raftkv.pb import log_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.auth.password_checker import Origin, PasswordChecker
from raftkv.replica.runtime.protocols import Linearizable, Proposer
from raftkv.store.auth import AuthStore, Caller
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens
from raftkv.system.log_limit import LogLimit
from raftkv.system.token_bucket import TokenBucket

logger = logging.getLogger(__name__)

TOKEN_NAMES = ("token", "authorization")
"""Names of the metadata that can hold a token."""


@dataclass(eq=False, repr=False)
class Authenticator:
    """Checks passwords, issues tokens and identifies callers."""

    store: AuthStore
    tokens: SimpleTokens | JwtTokens
    """Issues and checks tokens."""
    propose: Proposer
    linearizable: Linearizable
    passwords: PasswordChecker
    scheduler: Scheduler

    def __post_init__(self) -> None:
        self._issuing = asyncio.Semaphore(MAX_PROPOSED_LOGINS)
        self._waiting = 0
        self._waiting_by_client: Counter[tuple[str, bool] | Origin] = Counter()
        """Number of waiting calls of each `Origin.group`, and of each connection."""
        self._allowances: dict[str, TokenBucket] = {}
        """Remaining logins of the users without permissions."""
        self.streams: defaultdict[str, dict[Any, None]] = defaultdict(dict)
        """The cancel scopes of each user's streaming calls, which end when that user is deleted."""
        self.refused = {"password": 0, "token": 0}
        """Number of refused credentials of each kind."""
        self._log_limit = LogLimit()
        self.store.subscribe(self._end_streams_of_deleted)

    # Callers

    async def identify(
        self, metadata: Mapping[str, str | bytes], certificate_user: str = "", *, wait: bool = True
    ) -> Caller | None:
        """Identify the caller by the token in the metadata, or else by the client certificate; None without either.

        Without `wait`, a token that is newer than this member's state counts as unknown.

        Raises:
            InvalidAuthToken: the token is unknown or has expired.
            Stopped, Timeout: this member does not know the token yet, and cannot reach the leader.
        """
        token = _token(metadata)
        if token is None:
            return Caller(certificate_user, self.store.revision) if certificate_user else None
        if isinstance(self.tokens, JwtTokens):
            return await self._identify_jwt(self.tokens, token, wait)
        user = self.tokens.user(token)
        if user is None and wait and self.tokens.index(token):
            # Another member may have issued the token, in an entry that is not applied here yet.
            await self.linearizable()
            user = self.tokens.user(token)
        if user is None:
            raise errors.InvalidAuthToken
        return Caller(user, self.store.revision)

    def record_refused_token(self, address: str, error: StatusError) -> None:
        """Count and log the error of the client at host:port, if it means that the client's token is refused."""
        if error.message in (errors.InvalidAuthToken.TEXT, errors.AuthOldRevision.TEXT):
            self.refused["token"] += 1
            self._log_limit.log(logger, "refused a token: %s", error.message, remote=address)

    def token_user(self, metadata: Mapping[str, str | bytes]) -> str | None:
        """Return the user of the metadata's token; None unless this member knows the token and it has not expired."""
        token = _token(metadata)
        if not token:
            return None
        if isinstance(self.tokens, JwtTokens):
            caller = self.tokens.caller(token)
            return None if caller is None else caller.user
        return self.tokens.user(token)

    async def _identify_jwt(self, tokens: JwtTokens, token: str, wait: bool) -> Caller:
        caller = tokens.caller(token)
        if caller is None:
            raise errors.InvalidAuthToken
        if wait and caller.revision > self.store.revision:
            await self.linearizable()
        if caller.revision > self.store.revision:
            raise errors.InvalidAuthToken
        return caller

    def _end_streams_of_deleted(self, users: Collection[str] | None) -> None:
        if not self.store.enabled:
            return
        for user in list(self.streams if users is None else users):
            if not self.store.has_user(user):
                self.scheduler.end_calls(list(self.streams.pop(user, ())), lambda end: end(errors.PermissionDenied()))

    # Passwords

    async def log_in(self, name: str, password: str, origin: Origin) -> str:
        """Check a password and return a token.

        Raises:
            AuthNotEnabled: authentication is disabled.
            AuthFailed: the user does not exist, or the password is wrong.
            NoPasswordUser: the user can only authenticate with a certificate.
            Overloaded: too many logins are waiting, or a user without permissions logs in too often.
        """
        with self._admitted(origin):
            await self.linearizable()
            while True:
                try:
                    hashed = self._password_hash(name)
                except errors.NoPasswordUser:
                    self._record_refused_login(origin, f" of user {name!r}: the user needs a certificate")
                    raise
                if not await self.passwords.matches(name, password, hashed, origin):
                    # An unknown name is not logged, because it may be a password in the wrong field.
                    details = f" of user {name!r}: wrong password" if hashed else ": unknown user, or no password set"
                    self._record_refused_login(origin, details)
                    raise errors.AuthFailed
                if isinstance(self.tokens, JwtTokens):
                    await self.scheduler.signatures.admit(SIGNATURE_COST)
                async with self._issuing:
                    # The password may have changed while this login waited.
                    if self._password_hash(name) == hashed and (token := await self._issue(name)):
                        return token

    def _record_refused_login(self, origin: Origin, details: str) -> None:
        self.refused["password"] += 1
        address = origin.host and f"{origin.host}:{origin.port}"
        self._log_limit.log(logger, "refused a login%s", details, remote=address)

    def _password_hash(self, name: str) -> bytes | None:
        if not self.store.enabled:
            raise errors.AuthNotEnabled
        return self.store.password_hash(name)

    async def _issue(self, name: str) -> str | None:
        """Return a token for the current auth revision, or None if users or roles have changed in the meantime."""
        tokens, revision = self.tokens, self.store.revision
        if isinstance(tokens, JwtTokens):
            if not tokens.can_sign:
                raise StatusError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
            return tokens.sign(name, revision)
        if self.store.user_permissions(name).empty:
            full = TokenBucket(NO_PERMISSION_LOGINS, NO_PERMISSION_LOGINS_PER_SECOND)
            if not self._allowances.setdefault(name, full).take(asyncio.get_running_loop().time()):
                raise Overloaded("logins of a user without permissions")
        request = log_pb2.LogIn(name=name, token_prefix=tokens.new_prefix(), revision=revision)
        try:
            _, token = await self.propose("log_in", request.SerializeToString())
        except errors.AuthOldRevision:
            return None
        return token.decode()

    async def hash_password(self, password: str, origin: Origin) -> str:
        """Return the hash that goes through the log instead of a password.

        Raises:
            Overloaded: too many logins are waiting.
            StatusError: the password is too long.
        """
        with self._admitted(origin):
            return await self.passwords.hash(password, origin)

    @contextmanager
    def _admitted(self, origin: Origin) -> Iterator[None]:
        """Count a call as waiting, or raise `Overloaded`."""
        by_client, clients = self._waiting_by_client, (origin.group, origin)
        limit = MAX_WAITING_LOGINS
        for client in clients:
            if by_client[client] >= RESERVED_LOGINS:
                limit //= 2
        if self._waiting >= limit:
            raise Overloaded("logins are waiting")
        self._waiting += 1
        by_client.update(clients)
        try:
            yield
        finally:
            self._waiting -= 1
            for client in clients:
                by_client[client] -= 1
                if not by_client[client]:
                    del by_client[client]


def _token(metadata: Mapping[str, str | bytes]) -> str | None:
    token = metadata.get("token")
    if token is None:
        token = metadata.get("authorization")
    if token is None:
        return None
    return token.removeprefix("Bearer ") if isinstance(token, str) else ""
