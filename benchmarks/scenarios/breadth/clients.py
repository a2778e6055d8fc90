"""The rows that measure the CPU time of the Python clients. All of them call the member of raftkv."""

import json
import os
import subprocess
import sys
from functools import cache, partial

from benchmarks.scenarios.breadth import client_calls
from benchmarks.scenarios.breadth.client_calls import AETCD, ASYNCIO, OPERATIONS, SDK, THREADS, Stored
from benchmarks.scenarios.breadth.row import RAFTKV, Round, Row, Sample, require
from benchmarks.scenarios.breadth.stores import LEASE, Store

LIMITS = {"range": 2.0, "keys": 2.0, "watch": 1.4}
"""By the first part of an operation's name."""


@cache
def _process(store: Store, library: str) -> subprocess.Popen[str]:
    """Return the process of a client, which ends with the store."""
    command = [sys.executable, "-P", client_calls.__file__, library, store.member.endpoint]
    environment = {**os.environ, **store.engine.contender.server.environment}
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True)
    store.resources.enter_context(process)
    store.resources.callback(process.kill)
    store.resources.callback(_process.cache_clear)
    return process


def _seconds(store: Store, library: str, name: str) -> float:
    process, many = _process(store, library), OPERATIONS[name].many
    assert process.stdin
    assert process.stdout
    stored = Stored(store.prefix.decode(), store.key.decode(), len(store.keys), store.events, LEASE)
    for calls in (store.repeats,) if many else (1, max(1, store.calls // 4)):
        print(json.dumps([name, calls, *stored]), file=process.stdin, flush=True)
        if not (line := process.stdout.readline()):
            _process.cache_clear()
        require(line, library, "the client has exited")
        seconds, results = json.loads(line)
        require(results == [store.events if many else 1], library, results)
    return float(seconds)


def _measure(library: str, name: str, now: Round) -> Sample:
    operation = OPERATIONS[name]
    other = name if operation.aetcd else operation.beside
    peers = {
        peer if other == name else f"{peer}'s {other}": now.once(
            (peer, other), partial(_seconds, now.raftkv, peer, other)
        )
        for peer in (AETCD, SDK)
    }
    return peers | {RAFTKV: _seconds(now.raftkv, library, name)}


ROWS = [
    Row(f"client/{name}/{library}", one.data, partial(_measure, library, name), LIMITS.get(name.partition("/")[0]))
    for name, one in OPERATIONS.items()
    for library in (THREADS, ASYNCIO)
]
