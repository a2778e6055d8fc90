"""The context manager that attaches to an embedded member, and gives a client of it."""

import contextlib
import dataclasses
import math
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Self
from urllib.parse import quote
lazy import asyncio

from raftkv.embed._attachment import Attachment, EmbedError
from raftkv.embed._log import logger
from raftkv.embed._settings import PeerTls, RemoteClients, peer_urls, plan, read_folder
from raftkv.supervision.run_directory import Launch, RunDirectory
from raftkv.system import platforms
from raftkv.system.short_paths import ShortPath
lazy from raftkv.client import AsyncClient, Client, ClientError
lazy from raftkv.embed._reconcile import apply_peers

_LIST_SECONDS = 5.0
"""Timeout of the request for the members, before the peer port of a running member is changed."""


class EmbeddedMember:
    """A member that runs beside this process: `with` gives a `Client` of it, and `async with` an `AsyncClient`.

    Entering the block attaches this process to the member of `data_dir`, and starts the member unless it runs already.
    It is a supervised process, which lives while any process is attached, and for `grace` seconds more. A child that
    is forked inside the block is attached too. The member's log goes to the logger `raftkv.embed`.

    Entering the block may raise these errors:

    - `EmbedError`: the member cannot start, for example because a port is in use or a certificate cannot be read.
    - `SettingsConflict`: another process is attached under another name or cluster token, or the settings would cut
      the member off from its cluster, as adding `tls` in one step would.
    - `TimeoutError`: the member is not ready after `timeout` seconds.
    - `OSError`: the data directory cannot be written, or its path is long and there is no safe place for a link to it.
    """

    def __init__(
        self,
        name: str,
        data_dir: str | os.PathLike[str],
        peers: Mapping[str, str] | str | None = None,
        *,
        tls: PeerTls | None = None,
        insecure_peers: bool = False,
        client_port: int | None = None,
        remote_clients: RemoteClients | None = None,
        flags: Sequence[str] | None = None,
        grace: float = 10.0,
        attach_only: bool = False,
        wait_for_quorum: bool = True,
        timeout: float | None = 180.0,
        client_options: Mapping[str, Any] | None = None,
    ) -> None:
        """Check the settings, without starting or writing anything.

        If the member runs with other settings or from another installation, entering the block succeeds all the same.
        The member restarts when its cluster can spare it, and returns to its old settings if the new ones fail.

        A process without `tls`, `client_port`, `remote_clients` and `flags` leaves the settings of a running member as
        they are, including its `grace`. Any other process, and any that starts the member, states all settings. Each
        one that it drops is logged as a warning. Backup, audit log, retention and quota are never dropped: they last
        until `flags` states another value, such as `--backup-url=none`.

        Args:
            name: the name of this member in `peers`.
            data_dir: the directory of its data, on a disk that outlasts the application. It is created if necessary.
            peers: the `host:port` at which each member listens for the others, including this one: a mapping by
                name, or text such as `a=host1:2380,b=host2:2380,c=host3:2380`. None: this member is the whole cluster.
            tls: the certificates with which members authenticate each other. Peers outside loopback need them.
            insecure_peers: allow peers outside loopback without `tls`. Anyone who reaches them has full access.
            client_port: also serve clients on this port of 127.0.0.1, which is open to all users of the machine.
            remote_clients: also serve other machines, with mutual TLS.
            flags: additional arguments of `raftkv`. `--auto-compaction-retention` is `1h` until it is given here.
                An empty list drops the last settings of a running member, apart from those that are never dropped.
            grace: the seconds for which the member outlives the last attached process. With 0, that process waits at
                the end of its block until the member has stopped.
            attach_only: use a member that runs, with the settings that it has. Otherwise raise `EmbedError`. This is
                implied if the directory belongs to another user.
            wait_for_quorum: False enters the block as soon as the member has started. Calls fail until it has a quorum.
            timeout: the seconds to wait when entering the block; None: no limit.
            client_options: arguments of the client, such as `timeout`, `user` and `password`.

        Raises:
            TypeError, ValueError: a setting is not valid, or a peer outside loopback is not protected.
            OSError: the system is Windows.
        """
        platforms.require_unix("an embedded member")
        if not os.fspath(data_dir):
            raise ValueError("data_dir is empty: pass the path of a directory")
        if timeout is not None and not timeout > 0:
            raise ValueError(f"timeout must be more than 0 seconds, not {timeout}; None means no limit")
        self._data_dir = Path(data_dir).absolute()
        self._is_relative = not os.path.isabs(data_dir)
        self._launch = plan(
            name,
            self._data_dir,
            peers,
            tls=tls,
            insecure_peers=insecure_peers,
            client_port=client_port,
            remote_clients=remote_clients,
            flags=flags,
            grace=grace,
        )
        self._name = name
        self._wait_for_quorum = wait_for_quorum
        self._attach_only = attach_only
        self._timeout = timeout or math.inf
        self._client_options = dict(client_options or {})
        self._in_use = False
        self._exit = contextlib.ExitStack()
        self._async_exit = contextlib.AsyncExitStack()

    @classmethod
    def from_folder(
        cls,
        folder: str | os.PathLike[str],
        data_dir: str | os.PathLike[str],
        *,
        remote_clients: bool = False,
        **options: Any,
    ) -> Self:
        """Return the member of a folder that `raftctl cluster init` or `raftctl cluster add` has written.

        The folder stands for the name and the peers. So without `remote_clients`, `client_port` and `flags`, this
        process too leaves the settings of a running member as they are.

        Args:
            folder: gives the name, the peers, the peer port's address and TLS files, and `--fail-closed`.
            data_dir: the directory of the member's data.
            remote_clients: also open the folder's client port, for machines with credentials from `raftctl cluster`.
            options: the other keyword arguments of the constructor. `peers` replaces the folder's list.

        Raises:
            ValueError: the folder or a setting is not valid.
        """
        name, peers, tls, remote, flags = read_folder(folder, remote_clients=remote_clients)
        further = options.get("flags")
        # The constructor refuses a string, with the remedy.
        if not isinstance(further, str):
            options["flags"] = [*flags, *(further or ())]
        member = cls(name, data_dir, options.pop("peers", peers), tls=tls, remote_clients=remote, **options)
        is_plain = all(one is None for one in (options.get("client_port"), remote, further))
        member._launch = dataclasses.replace(member._launch, is_plain=is_plain)
        return member

    @property
    def endpoint(self) -> str:
        """The member's Unix socket, for `raftctl --endpoints` and other clients that run as the same user.

        They cannot connect if its path has more than about 100 bytes. Give them a relative path, or use `client_port`.
        """
        return _endpoint(str(RunDirectory.of(self._data_dir).socket))

    def reconcile(self, *, remove: Collection[str] = (), timeout: float = 600.0) -> None:
        """Change the members of the cluster to `peers`. This blocks, and is safe to interrupt and to repeat.

        Call it once after a deployment, at a copy that was a member before. It attaches like a block of its own.

        Args:
            remove: the names of the members to remove. They must be named, so that an old list removes none.
                That includes a dead member that an empty copy replaces under its name, at another address.
            timeout: the seconds to wait for the new members.

        Raises:
            EmbedError: `peers` omits or replaces a member that `remove` does not name, or lacks the member's `tls`.
            ClientError: the cluster refuses the list, or the user.
            TimeoutError: a member has not started or caught up in time.
        """
        if isinstance(remove, str):
            raise TypeError(f"remove={remove!r}: pass a list, such as {[remove]}")
        with contextlib.ExitStack() as stack:
            client, urls = self._connect(stack), peer_urls(self._launch)
            recorded = Launch.read(RunDirectory.of(self._data_dir).launch) or self._launch
            if urls[self._name].startswith("http:") and peer_urls(recorded).get(self._name, "").startswith("https:"):
                raise EmbedError("the member uses TLS, but peers would not: pass the application's `tls` or folder")
            apply_peers(client, urls, remove, timeout)

    def __enter__(self) -> Client:
        """Attach to the member, wait until it is ready, and return a client of it."""
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._using())
            client = self._connect(stack)
            self._exit = stack.pop_all()
        return client

    def _connect(self, stack: contextlib.ExitStack) -> Client:
        socket = self._prepare()
        client = Client(_endpoint(stack.enter_context(socket)), **self._client_options)
        attachment = self._attach(socket)
        stack.callback(lambda: attachment.close().result())
        stack.enter_context(client)
        attachment.ready.result()
        return client

    def __exit__(self, *_: object) -> None:
        self._exit.close()

    async def __aenter__(self) -> AsyncClient:
        """Attach to the member, wait until it is ready without blocking the event loop, and return a client of it."""
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(self._using())
            socket = self._prepare()
            client = AsyncClient(_endpoint(stack.enter_context(socket)), **self._client_options)
            attachment = self._attach(socket)
            stack.push_async_callback(lambda: asyncio.wrap_future(attachment.close()))
            await stack.enter_async_context(client)
            await asyncio.wrap_future(attachment.ready)
            self._async_exit = stack.pop_all()
        return client

    async def __aexit__(self, *_: object) -> None:
        await self._async_exit.aclose()

    def _prepare(self) -> ShortPath:
        """Create the run directory, and return the path of the member's socket."""
        directory = RunDirectory.of(self._data_dir)
        if not self._is_guest():
            if self._is_relative and not self._data_dir.exists():
                logger.warning("creating a new store in %s, because data_dir is relative", self._data_dir)
            directory.create()
        return ShortPath(str(directory.socket))

    def _is_guest(self) -> bool:
        return self._attach_only or RunDirectory.of(self._data_dir).other_owner() is not None

    def _attach(self, socket: ShortPath) -> Attachment:
        directory = RunDirectory.of(self._data_dir)
        launch = None if self._is_guest() else self._launch
        return Attachment(
            directory, launch, socket, self._listed_urls, quorum=self._wait_for_quorum, timeout=self._timeout
        )

    def _listed_urls(self) -> list[str] | None:
        directory = RunDirectory.of(self._data_dir)
        if not directory.is_supervised():
            return None
        try:
            with (
                ShortPath(str(directory.socket)) as path,
                Client(_endpoint(path), **self._client_options) as client,
            ):
                members = client.admin.members(timeout=_LIST_SECONDS)
        except ClientError:
            return None
        return [] if len(members) == 1 else next((one.peer_urls for one in members if one.name == self._name), None)

    @contextlib.contextmanager
    def _using(self) -> Iterator[None]:
        if self._in_use:
            raise RuntimeError("this EmbeddedMember is in use by another block: create one for each block")
        self._in_use = True
        try:
            yield
        finally:
            self._in_use = False


def _endpoint(path: str) -> str:
    # gRPC reads an endpoint as a URI, in which %, ? and # have a meaning.
    return f"unix://{quote(os.fsencode(path))}"
