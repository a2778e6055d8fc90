"""The entry point: a client is the namespace of all keys, and owns the connections."""

import contextlib
from collections.abc import AsyncGenerator, Iterable
from typing import NoReturn, Self

from raftkv.client import codecs
from raftkv.client._async.admin import AsyncAdmin
from raftkv.client._async.auth import AsyncAuth
from raftkv.client._async.namespace import AsyncNamespace
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.scope import Scope
from raftkv.client._core.settings import configure
from raftkv.client._core.tls import ClientTls
from raftkv.client.rpcs import A, Q, Rpc


class AsyncClient(AsyncNamespace[bytes]):
    """A client of a raftkv or etcd cluster, with one connection to each endpoint that it has used.

    A request that only reads, or that was certainly not carried out, moves on to another endpoint. Any other write is
    never sent twice (`raftkv.client._core.failover`). Several tasks may share a client. docs/guides/client.md is the
    guide.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        timeout: float = 5.0,
        dial_timeout: float | None = None,
        user: str = "",
        password: str = "",
        token: str = "",
        tls: ClientTls | None = None,
        follow_members: bool = False,
    ) -> None:
        """Create a client, which connects when it is first used.

        `endpoints` are host:port, http:// or https:// URLs, separated by commas or as a list. With `tls`, host:port
        means https. Without endpoints, the client uses the variables of raftctl and etcdctl for everything that is not
        given: ENDPOINTS, CACERT, CERT, KEY, TLS_SERVER_NAME, USER, PASSWORD and AUTH_JWT_TOKEN, each after `RAFTCTL_`
        or `ETCDCTL_`. Then it tries ETCD_ENDPOINTS, and finally localhost:2379.

        `timeout` is the default limit of a call in seconds, including the wait for a member that is starting. A shorter
        `dial_timeout` ends that wait sooner. With `user` and `password`, the client logs in when needed, and again when
        its token expires. A `token` from elsewhere replaces both. With `follow_members`, it also uses the client
        URLs of all voting members, which it lists every few seconds.

        Raises:
            ValueError: an argument, a variable or a TLS file is not valid.
            OSError: a TLS file cannot be read.
        """
        settings = configure(
            endpoints,
            timeout=timeout,
            dial_timeout=dial_timeout,
            user=user,
            password=password,
            token=token,
            tls=tls,
            follow_members=follow_members,
        )
        super().__init__(AsyncSession(settings), Scope(b"", codecs.BYTES))
        self.admin = AsyncAdmin(self._session)
        """Members, compaction, alarms and snapshots."""
        self.auth = AsyncAuth(self._session)
        """Users, roles and permissions."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}({','.join(self.endpoints)!r})"

    def __reduce__(self) -> NoReturn:
        self._session.__reduce__()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints that the client may use."""
        return self._session.connections.rotation.targets

    @property
    def timeout(self) -> float:
        """The default limit of a call in seconds."""
        return self._session.timeout

    async def close(self) -> None:
        """Close the connections. Calls and waits in progress raise an error, and so do later ones.

        Leases and locks count as lost. They are not revoked, because another task may still rely on them.
        """
        await self._session.close()

    async def call(self, rpc: Rpc[Q, A], request: Q, *, endpoint: str | None = None, timeout: float | None = None) -> A:
        """Send a protobuf message of `raftkv.pb` with an RPC of `raftkv.client.rpcs`; with `endpoint`, only there.

        Raises:
            TypeError: the RPC takes another message.
        """
        return await self._session.connections.call(rpc, _checked(rpc, request), timeout, endpoint)

    async def call_stream(
        self, rpc: Rpc[Q, A], request: Q, *, endpoint: str | None = None, timeout: float | None = None
    ) -> AsyncGenerator[A, None]:
        """Make a `call` whose response is a stream. `timeout` limits all of it; None: no limit once it has begun."""
        responses = self._session.connections.call_stream(rpc, _checked(rpc, request), timeout, endpoint)
        async with contextlib.aclosing(responses):
            async for response in responses:
                yield response


def _checked(rpc: Rpc[Q, A], request: Q) -> Q:
    # The server would read another message as this one, with unrelated fields.
    if not isinstance(request, rpc.request):
        raise TypeError(f"{rpc.path} takes a {rpc.request.__name__} of raftkv.pb, not {type(request).__name__}")
    return request
