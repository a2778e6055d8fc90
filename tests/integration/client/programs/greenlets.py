"""Programs for gevent. They run after the code in the guide, which has turned threads into greenlets."""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable

from raftkv.client import Client, Unavailable
from tests.integration.client.programs import WAIT_SECONDS, eventually, raises
from tests.integration.client.programs.forks import use

MANY = 25
"""More than the ten threads in gevent's pool."""


def _spawn(function: Callable[[], object]) -> list[threading.Thread]:
    assert sys.modules["gevent.monkey"].is_module_patched("threading")
    greenlets = [threading.Thread(target=function, daemon=True) for _ in range(MANY)]
    for greenlet in greenlets:
        greenlet.start()
    return greenlets


def waiting_for_locks(endpoint: str, prefix: str) -> None:
    """Many greenlets wait for a lock, each with a client of its own, while another one works."""
    client, entered = Client(endpoint, timeout=WAIT_SECONDS), []

    def wait() -> None:
        with Client(endpoint, timeout=WAIT_SECONDS) as own, own.lock(prefix + "lock", ttl=60) as held:
            entered.append(held.token)

    with client.lock(prefix + "lock", ttl=60):
        greenlets = _spawn(wait)
        eventually(lambda: client.count(prefix + "lock/") == MANY + 1, lambda: "not all greenlets are waiting")
        use(client, prefix)
        with raises(TimeoutError):
            client.lock(prefix + "lock", timeout=0.1).acquire()
        assert not entered
    for greenlet in greenlets:
        greenlet.join()
    assert len(entered) == MANY
    assert entered == sorted(entered)


def waiting_for_a_member(endpoint: str, prefix: str, frozen: str, member: int) -> None:
    """Many greenlets wait for a frozen member without a limit. Others keep their timeouts, and can be killed."""
    client, stuck = Client(endpoint, timeout=WAIT_SECONDS), Client(frozen, timeout=10 * WAIT_SECONDS)
    stuck.put(prefix, "")
    os.kill(member, signal.SIGSTOP)
    greenlets = _spawn(lambda: stuck.get(prefix))
    time.sleep(0.1)
    with raises(Unavailable):
        stuck.get(prefix, timeout=0.2)
    timeout = sys.modules["gevent"].Timeout
    with raises(timeout), timeout(0.1):
        stuck.get(prefix)
    use(client, prefix)
    os.kill(member, signal.SIGCONT)
    for greenlet in greenlets:
        greenlet.join()
    use(stuck, prefix)
