"""The entry point: a client is the namespace of all keys, and owns the connections."""

import contextlib
from collections.abc import AsyncGenerator, Iterable
from typing import NoReturn, Self

from google.protobuf.message import Message

from raftkv.client import codecs
from raftkv.client._async.admin import AsyncAdmin
from raftkv.client._async.auth import AsyncAuth
from raftkv.client._async.namespace import AsyncNamespace
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.scope import Scope
from raftkv.client._core.settings import configure
from raftkv.client._core.tls import ClientTls, File
from raftkv.client.rpcs import Rpc


class AsyncClient(AsyncNamespace[bytes]):
    """A client of a raftkv or etcd cluster, with one connection to each endpoint that it has used.

    A request that only reads, or that was certainly not carried out, moves on to another endpoint. Any other write is
    never sent twice. Several tasks may share a client. docs/client.md is the guide.

    A `timeout` is in seconds, and None means that of the client, unless a method says otherwise.

    Each method that sends requests names its etcd RPCs and its own errors. It may also raise these common errors:

    - `Unavailable`: a read got no response in time. If it is a `NotConnected`, no read or write was sent.
    - `OutcomeUnknown`: a write got no definite response, and was carried out once or not at all.
    - `Refused`: the server rejected the request.
    - `Closed`: the client is closed, or cannot be used after a fork.
    - `TypeError`, `ValueError`: an argument is not valid, or the codec cannot encode a value.

    An error that the server reports is one of the first three, and also an instance of its class in `raftkv.errors`.
    These are not specific to a method:

    - Access: `PermissionDenied`, `UserEmpty`, `AuthFailed`, `NoPasswordUser`, `InvalidAuthToken`, `AuthOldRevision`.
    - Limits: `RequestTooLarge`, `RequestTooManyRequests`.
    - State of the member: `NoLeader`, `LeaderChanged`, `Stopped`, `NotSupportedForLearner`, `Corrupt`.
    - The server's own time limit: `Timeout`, `TimeoutDueToLeaderFail`, `TimeoutDueToConnectionLost`.

    Example:
        async with AsyncClient(timeout=60) as client:
            await client.put("greeting", "hello")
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
        credentials: File | None = None,
        follow_members: bool = False,
    ) -> None:
        """Create a client, which connects when it is first used.

        Without endpoints, the client reads the environment variables of raftctl and etcdctl for everything that is not
        given: CREDENTIALS, ENDPOINTS, CACERT, CERT, KEY, TLS_SERVER_NAME, USER, PASSWORD and AUTH_JWT_TOKEN, each after
        `RAFTCTL_` or `ETCDCTL_`. Then it tries ETCD_ENDPOINTS, and finally localhost:2379. It refuses variables that
        name another cluster than the folder in CREDENTIALS.

        Args:
            endpoints: host:port, or http:// or https:// URLs, separated by commas or as a list.
            timeout: the default limit of a call in seconds, including the wait for a member that is starting.
            dial_timeout: a shorter limit, in seconds, for finding a member that responds.
            user: the user to log in as. The client logs in when needed, and again when its token expires.
            password: the password of that user.
            token: a token that was issued elsewhere, instead of `user` and `password`.
            tls: the certificates to trust and to present. With them, host:port means https.
            credentials: a folder from `raftctl cluster`, instead of `tls`. It also has the default for `endpoints`.
            follow_members: also use the client URLs of all voters, which the client lists every few seconds.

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
            credentials=credentials,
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

        Waiters for locks and candidates are withdrawn, and the term of a loop that has ended is released. Leases, held
        locks and other terms count as lost, but remain in the store, because the program may still rely on them. A lock
        or a term is released when its block ends, and blocks in other tasks get a second for that. This waits at most
        two seconds, and raises no error: if it cannot withdraw a key, it logs a warning, and the key expires.

        etcd RPC: `Lease.LeaseRevoke`.

        Example:
            try:
                await client.put("greeting", "hello")
            finally:
                await client.close()
        """
        await self._session.close()

    async def call[Q: Message, A: Message](
        self, rpc: Rpc[Q, A], request: Q, *, endpoint: str | None = None, timeout: float | None = None
    ) -> A:
        """Call any unary RPC of etcd's API, and return the protobuf response.

        Args:
            rpc: a constant of `raftkv.client.rpcs`.
            request: its request, a message of `raftkv.pb`.
            endpoint: the only endpoint to try; None: any.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            TypeError: the RPC takes another message.
            EtcdError: any error of that RPC.

        Example:
            from raftkv.client import rpcs
            from raftkv.pb.rpc_pb2 import RangeRequest
            response = await client.call(rpcs.RANGE, RangeRequest(key=b"a", range_end=b"z", count_only=True))
            print(response.count)  # 0
        """
        return await self._session.connections.call(rpc, _checked(rpc, request), timeout, endpoint)

    async def call_stream[Q: Message, A: Message](
        self, rpc: Rpc[Q, A], request: Q, *, endpoint: str | None = None, timeout: float | None = None
    ) -> AsyncGenerator[A]:
        """Call an RPC whose response is a stream, and yield the protobuf responses.

        Args:
            rpc: a constant of `raftkv.client.rpcs`.
            request: its request, a message of `raftkv.pb`.
            endpoint: the only endpoint to try; None: any.
            timeout: the time limit of the whole stream in seconds; None: no limit once it has begun.

        Raises:
            TypeError: the RPC takes another message.
            EtcdError: any error of that RPC.

        Example:
            from raftkv.client import rpcs
            from raftkv.pb.rpc_pb2 import SnapshotRequest
            chunks = [response.blob async for response in client.call_stream(rpcs.SNAPSHOT, SnapshotRequest())]
        """
        responses = self._session.connections.call_stream(rpc, _checked(rpc, request), timeout, endpoint)
        async with contextlib.aclosing(responses):
            async for response in responses:
                yield response


def _checked[Q: Message, A: Message](rpc: Rpc[Q, A], request: Q) -> Q:
    # Check the type here, because the server cannot: it would decode any message as the expected one, by field number.
    if not isinstance(request, rpc.request):
        raise TypeError(f"{rpc.path} takes a {rpc.request.__name__} of raftkv.pb, not {type(request).__name__}")
    return request
