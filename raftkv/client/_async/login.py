"""The authentication token of a client: requested when it is first needed, and again when a server rejects it."""

import time
from collections.abc import Awaitable, Callable

from raftkv import errors
from raftkv.client._async.runtime import Signal
from raftkv.client.errors import ClientError, rejects_token

LOGIN_RETRIES = 3
"""Maximum number of times one call requests a new token. Users may change faster than tokens arrive."""


class AsyncLogin:
    """The token of one user. Without a user, the given `token` is always used."""

    def __init__(self, user: str, token: str = "") -> None:
        self._user = user
        self.token: str | None = None if user else token
        """The token to send. Empty: none is needed. None: `renew` must request one first."""
        self._busy = False
        self._finished = Signal()

    async def renew(self, authenticate: Callable[[], Awaitable[str]], deadline: float) -> str:
        """Return a token from `authenticate`, or from a concurrent call. `deadline` is a time on the monotonic clock.

        Raises:
            ClientError: a server refused to issue one, or none could be reached.
        """
        # Checking a password is costly for the server, so wait for a login in progress before starting another.
        await self._finished.wait_for(lambda: not self._busy, (time.monotonic() + deadline) / 2)
        if (token := self.token) is not None:
            return token
        try:
            self._busy = True
            self.token = token = await authenticate()
        except errors.AuthNotEnabled:
            self.token = token = ""
        finally:
            self._busy = False
            self._finished.notify()
        return token

    def rejected(self, token: str, error: ClientError) -> bool:
        """Return whether a call failed because of its token, and a new one may help. If so, forget the token."""
        if not self._user or not rejects_token(error):
            return False
        if self.token == token:
            self.token = None
        return True
