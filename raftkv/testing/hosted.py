"""A member in the host process."""

import contextlib
import os
from collections.abc import Sequence

from raftkv.supervision.program import member_environment
from raftkv.testing.addresses import LOOPBACK
from raftkv.testing.endpoints import Endpoints
from raftkv.testing.host import Guest
from raftkv.testing.in_process import InProcessMember
from raftkv.testing.remote import Connection


class HostedMember(Endpoints):
    """An empty cluster of one member, in a child process that all such members share.

    It serves even while the test keeps the interpreter lock, and no mock reaches it. Only the first one has to wait for
    the start of that process, which ends with this one.
    """

    host = LOOPBACK

    def __init__(self, *, flags: Sequence[str] = ()) -> None:
        """Start the member with these additional arguments of `raftkv`, and wait until it is ready.

        Raises:
            ConfigError, StartError: a flag is not valid.
        """
        super().__init__()
        self._guest = Guest(MemberRunner)
        self._exit.callback(self._guest.close)
        try:
            self.port: int = self._guest.call(MemberRunner.start, list(flags), _directory(), member_environment({}))
        except BaseException:
            self.close()
            raise

    @property
    def endpoints(self) -> str:
        return f"{self.host}:{self.port}"

    def log(self) -> str:
        """Return the member's log. It includes the lines of hosted members that run at the same time."""
        return self._guest.log()


def _directory() -> str:
    try:
        return os.getcwd()
    except FileNotFoundError:
        # An earlier test has deleted it.
        return os.sep


class MemberRunner:
    """Runs an `InProcessMember` in the host."""

    def __init__(self, _: Connection) -> None:
        self._exit = contextlib.ExitStack()

    def start(self, flags: list[str], directory: str, environment: dict[str, str]) -> int:
        """Start the member in the test's working directory and environment, and return its client port."""
        # Flags may name relative paths, and a backup reads its credentials from variables that the test has just set.
        os.chdir(directory)
        for name in os.environ.keys() - environment.keys():
            os.environ.pop(name, None)
        os.environ.update(environment.items() - os.environ.items())
        return self._exit.enter_context(InProcessMember(flags=flags)).port

    def close(self) -> None:
        """Stop the member, and delete its data."""
        self._exit.close()
