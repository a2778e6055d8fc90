"""The program that a member runs, and how to start it so that it cannot outlive this process."""

import os
import subprocess
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import IO

from raftkv.system import processes


@dataclass(frozen=True)
class Program:
    """A server that accepts the flags of etcd.

    Example:
        >>> etcd = Program(["etcd"])
        >>> older = Program.python("raftkv", PYTHONPATH="/src/raftkv-0.1")
    """

    command: Sequence[str]
    """The command line, without the flags of the member."""
    environment: Mapping[str, str] = field(default_factory=dict)
    """Additional environment variables."""

    @classmethod
    def python(cls, module: str, **environment: str) -> Program:
        """Return a program that runs a module with this interpreter, without searching the working directory."""
        return cls((processes.interpreter(), "-P", "-m", module), environment)


RAFTKV = Program.python("raftkv")
"""The raftkv of this installation."""


def member_environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the whole environment of a member that has these additional variables."""
    # The settings of a member that is installed on this machine must not affect this one.
    env = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD_"))}
    return env | {"RAFTKV_CONFIG_FILE": os.devnull, "RAFTKV_PURE": os.environ.get("RAFTKV_PURE", ""), **variables}


def spawn(command: Sequence[str], variables: Mapping[str, str], output: IO[bytes]) -> subprocess.Popen[bytes]:
    """Start a member with additional environment variables. It is killed when this process ends.

    The member has its own process group, so that Ctrl-C reaches only this process.
    """
    env = member_environment(variables)
    command = [*processes.die_with_parent_prefix(), *command]
    started: Future[subprocess.Popen[bytes]] = Future()

    def parent() -> None:
        try:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env, process_group=0
            )
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(process)
        processes.wait_for_child(process.pid)

    # Start the member from a thread that lives as long as it does. Linux sends the parent-death signal when the
    # starting thread ends, and the caller's thread may end at any time.
    threading.Thread(target=parent, name="raftkv-member", daemon=True).start()
    return started.result()
