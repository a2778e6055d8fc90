"""Authentication: passwords are checked before the log and outside the event loop, tokens in memory.

A login goes through the log only to make a simple token known to all members. If users have changed by the time it is
applied, no token is created, and the password is checked again.
"""

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeVar

from raftkv import errors
from raftkv.pb import log_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.runtime.background import Blocking, Done, Work, in_thread
from raftkv.replica.runtime.protocols import Linearizable, Proposer
from raftkv.store.auth import AuthStore, Caller, passwords
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens

T = TypeVar("T")

logger = logging.getLogger(__name__)

MAX_CHECKS = 100
"""Maximum number of password checks that wait; further callers must try again later. A check takes a tenth of a
second."""


class Authenticator:
    """Checks passwords, issues tokens and identifies callers."""

    def __init__(
        self,
        store: AuthStore,
        tokens: SimpleTokens | JwtTokens,
        *,
        propose: Proposer,
        linearizable: Linearizable,
        threads: Blocking,
        bcrypt_cost: int,
    ) -> None:
        """Create the authenticator of one replica.

        Args:
            store: the users and roles, which are only read.
            tokens: issues and checks tokens.
            propose: replicates an operation through the log.
            linearizable: waits until a read of the local state is linearizable.
            threads: hash and compare passwords.
            bcrypt_cost: the cost factor of new password hashes.
        """
        self._store = store
        self._tokens = tokens
        self._propose = propose
        self._linearizable = linearizable
        self._threads = threads
        self._bcrypt_cost = bcrypt_cost
        self._checks = 0

    # Callers

    async def identify(self, metadata: Mapping[str, str | bytes], certificate_user: str = "") -> Caller | None:
        """Identify the caller by the token in the metadata, or else by the client certificate; None without either.

        Raises:
            InvalidAuthToken: the token is unknown or has expired.
            Stopped, Timeout: this member does not know the token yet, and cannot reach the leader.
        """
        token = metadata.get("token")
        if token is None:
            token = metadata.get("authorization")
        if token is None:
            return Caller(certificate_user, self._store.revision) if certificate_user else None
        if not isinstance(token, str):
            raise errors.InvalidAuthToken
        token = token.removeprefix("Bearer ")
        if isinstance(self._tokens, JwtTokens):
            return await self._identify_jwt(self._tokens, token)
        user = self._tokens.user(token)
        if user is None and self._tokens.index(token):
            # Another member may have issued the token, in an entry that is not applied here yet.
            await self._linearizable()
            user = self._tokens.user(token)
        if user is None:
            raise errors.InvalidAuthToken
        return Caller(user, self._store.revision)

    async def _identify_jwt(self, tokens: JwtTokens, token: str) -> Caller:
        caller = tokens.caller(token)
        if caller is None:
            raise errors.InvalidAuthToken
        if caller.revision > self._store.revision:
            await self._linearizable()
            if caller.revision > self._store.revision:
                raise errors.InvalidAuthToken
        return caller

    # Passwords

    async def log_in(self, name: str, password: str) -> str:
        """Check a password and return a token.

        Raises:
            AuthNotEnabled: authentication is disabled.
            AuthFailed: the user does not exist, or the password is wrong.
            NoPasswordUser: the user can only authenticate with a certificate.
            RequestTooManyRequests: too many checks are waiting.
        """
        await self._linearizable()
        while True:
            if not self._store.enabled:
                raise errors.AuthNotEnabled
            revision = self._store.revision
            await self._check(name, password)
            tokens = self._tokens
            if isinstance(tokens, JwtTokens):
                if not tokens.can_sign:
                    raise StatusError(Code.UNKNOWN, "auth: token signing attempted with verify-only key")
                return await self._blocking(partial(tokens.sign, name, revision))
            request = log_pb2.LogIn(name=name, token_prefix=tokens.new_prefix(), revision=revision)
            try:
                _, token = await self._propose("log_in", request.SerializeToString())
            except errors.AuthOldRevision:
                continue
            return token.decode()

    async def _check(self, name: str, password: str) -> None:
        hashed = self._store.password_hash(name)
        if not hashed:
            # Take as long as for an existing user, so that timing does not reveal user names.
            await self._blocking(lambda: passwords.matches(password, passwords.decoy_hash(self._bcrypt_cost)))
            logger.warning("refused a login: unknown user, or no password set")
            raise errors.AuthFailed
        if not await self._blocking(lambda: passwords.matches(password, hashed)):
            logger.warning("refused a login of user %r: wrong password", name)
            raise errors.AuthFailed

    async def hash_password(self, password: str) -> str:
        """Return the hash that goes through the log instead of a password.

        Raises:
            RequestTooManyRequests: too many checks are waiting.
            StatusError: the password is too long.
        """
        return await self._blocking(lambda: passwords.hash_password(password, self._bcrypt_cost))

    async def _blocking(self, work: Callable[[], T]) -> T:
        if self._checks >= MAX_CHECKS:
            raise errors.RequestTooManyRequests
        return await in_thread(self._run_counted, work)

    def _run_counted(self, work: Work, done: Done) -> None:
        def ended(error: BaseException | None) -> None:
            self._checks -= 1
            done(error)

        self._checks += 1
        self._threads(work, ended)
