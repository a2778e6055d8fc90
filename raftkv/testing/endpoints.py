"""What an embedded member and a cluster have in common."""

import contextlib
from abc import ABC, abstractmethod
from typing import Any, Self

from raftkv.client import AsyncClient, Client


class Endpoints(ABC):
    """Members that serve clients until `close()` or the end of a `with` block."""

    def __init__(self) -> None:
        self.credentials: dict[str, Any] = {}
        """`user` and `password` for all clients made here. Set them to those of root after enabling authentication."""
        self._exit = contextlib.ExitStack()

    @property
    @abstractmethod
    def endpoints(self) -> str:
        """`host:port` of all members, separated by commas."""

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables with the URLs of all members, for etcdctl, raftctl and other programs."""
        urls = ",".join(f"http://{endpoint}" for endpoint in self.endpoints.split(","))
        return dict.fromkeys(("ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS", "RAFTCTL_ENDPOINTS"), urls)

    def client(self, **options: Any) -> Client:
        """Return a client of all members, with the options of `Client`. It is closed with them at the latest."""
        return self._exit.enter_context(Client(self.endpoints, **self.credentials | options))

    def async_client(self, **options: Any) -> AsyncClient:
        """Return an asynchronous client of all members, to be used with `async with`."""
        return AsyncClient(self.endpoints, **self.credentials | options)

    def close(self) -> None:
        """End all members, and remove everything that was created for them. Safe to call twice."""
        self._exit.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
