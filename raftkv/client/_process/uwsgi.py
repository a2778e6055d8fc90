"""What the client knows about uWSGI, which forks without telling Python.

A worker hangs before it runs any code if a thread of the master was waiting for the interpreter's lock at the fork. So
the client avoids background threads in the master, and warns if it needs one.
"""

import logging
import os
import sys
from collections.abc import Callable

log = logging.getLogger("raftkv.client")


def will_fork() -> bool:
    """Return whether uWSGI forks its workers from this process."""
    host = sys.modules.get("uwsgi")
    if host is None or not hasattr(host, "worker_id"):
        return False
    return host.worker_id() == 0 and host.masterpid() in (0, os.getpid())


def call_in_workers(function: Callable[[], None]) -> None:
    """Call a function when a worker starts, unless a later import of `uwsgidecorators` replaces uWSGI's only hook."""
    host = vars(sys.modules["uwsgi"])
    earlier = host.get("post_fork_hook")

    def hook() -> None:
        function()
        if earlier is not None:
            earlier()

    host["post_fork_hook"] = hook


def warn_about_thread() -> None:
    """Log a warning if uWSGI does not support a background thread in this process."""
    if will_fork():
        log.warning(
            "a watch or a renewed lease in uWSGI's master can make new workers hang: "
            "use --lazy-apps, or create it in a function with @uwsgidecorators.postfork"
        )
    elif not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        log.warning("uWSGI stops watches, mirrors and lease renewals between requests: use --enable-threads")
