"""A supervisor that forks its member instead of executing it. A zygote has imported the server for both."""

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
import traceback
from functools import partial
from pathlib import Path

from raftkv.main import main
from raftkv.supervision import daemon
from raftkv.supervision.process import ServerProcess
from raftkv.supervision.program import member_environment

PR_SET_PDEATHSIG = 1


def run_member(arguments, environment, supervisor):
    """Drop what an exec would drop, run the member, and exit."""
    status = 1
    try:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        # This also closes the pipe on which `Popen` waits for the exec.
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        os.environ.clear()
        os.environ.update(environment)
        if os.getppid() == supervisor:
            status = main(arguments)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(status)


def spawn(member, command, variables, log):
    """Replace `ServerProcess._spawn`. The command goes into a file, because /proc shows that of the zygote."""
    process = subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
        process_group=0,
        restore_signals=False,
        preexec_fn=partial(run_member, member.arguments, member_environment(variables), os.getpid()),
    )
    # The directory may have been deleted meanwhile.
    with contextlib.suppress(FileNotFoundError):
        Path(log.name).with_name(f"{process.pid}.cmdline").write_text("\0".join(command))
    return process


if __name__ == "__main__":
    ServerProcess._spawn = spawn
    daemon._main(sys.argv[1])
    sys.exit(0)
