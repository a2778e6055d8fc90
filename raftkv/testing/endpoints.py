"""What an in-process member and a cluster have in common."""

import contextlib
from abc import ABC, abstractmethod
from typing import Any, Self

from raftkv.client import AsyncClient, Client, ClientTls
from raftkv.client.internal import FIXTURE_VARIABLE


class Endpoints(ABC):
    """Base class of test servers: it creates their clients, and cleans up at `close()` or the end of a `with` block."""

    def __init__(self, tls: ClientTls | None = None) -> None:
        self._tls = tls
        self._client_options: dict[str, Any] = {"tls": tls} if tls else {}
        self._exit = contextlib.ExitStack()

    def log_in(self, user: str, password: str) -> None:
        """Use these credentials for all clients made here from now on. Pass root's after enabling authentication."""
        self._client_options |= {"user": user, "password": password}

    @property
    @abstractmethod
    def endpoints(self) -> str:
        """`host:port` of all members, separated by commas."""

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables with the URLs of all members, for etcdctl, raftctl and other programs."""
        scheme = "https" if self._tls else "http"
        urls = ",".join(f"{scheme}://{endpoint}" for endpoint in self.endpoints.split(","))
        return dict.fromkeys(("ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS", "RAFTCTL_ENDPOINTS", FIXTURE_VARIABLE), urls)

    def client(self, **options: Any) -> Client:
        """Return a client of all members, with the options of `Client`. `close()` also closes this client."""
        return self._exit.enter_context(Client(self.endpoints, **self._client_options | options))

    def async_client(self, **options: Any) -> AsyncClient:
        """Return an asynchronous client of all members, to be used with `async with`."""
        return AsyncClient(self.endpoints, **self._client_options | options)

    def close(self) -> None:
        """End all members, and remove everything that was created for them. Safe to call twice."""
        self._exit.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
