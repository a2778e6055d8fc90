"""A member inside this process."""

import asyncio
import os
import tempfile
from collections.abc import Sequence
from typing import TYPE_CHECKING

from raftkv.server.config.flags import parse
from raftkv.system import clocks
from raftkv.testing.addresses import LOOPBACK, Address, reserved_ports
from raftkv.testing.endpoints import Endpoints
from raftkv.testing.loop_thread import LoopThread
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from raftkv.server.member import MemberServer


class InProcessMember(Endpoints):
    """An empty cluster of one member, in a thread of this process, where a debugger and mocks reach it.

    It cannot serve a client that keeps the interpreter lock while it waits. `HostedMember` can.
    """

    host = LOOPBACK

    def __init__(self, *, flags: Sequence[str] = ()) -> None:
        """Start the member with these additional arguments of `raftkv`, and wait until it is ready.

        Raises:
            ConfigError, StartError: a flag is not valid.
        """
        # freezegun would resolve a lazy import, and the server would then keep the frozen clocks.
        from raftkv.server.member import MemberServer

        super().__init__()
        try:
            data = self._exit.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-"))
            ports = self._exit.enter_context(reserved_ports())
            self.port: int = ports.client
            arguments = ["--data-dir", data, *Address(ports).flags(), *flags]
            member = MemberServer(parse(arguments, {"RAFTKV_CONFIG_FILE": os.devnull}), clock=clocks.real_monotonic)
            thread = LoopThread()
            self._exit.callback(thread.stop, member.stop)
            thread.run(_start(member))
        except BaseException:
            self.close()
            raise

    @property
    def endpoints(self) -> str:
        return f"{self.host}:{self.port}"


async def _start(member: MemberServer) -> None:
    async with asyncio.timeout(WAIT_TIMEOUT_SECONDS):
        await member.start()
        # Wait until the member has published its client URLs, because some clients take their endpoints from the member
        # list.
        while not all(one.clientURLs for one in member.replica.state.membership.members):
            await asyncio.sleep(0.001)
