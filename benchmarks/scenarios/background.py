"""The scenario of puts at a constant rate while the server lists, compacts, sends snapshots or defragments."""

import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

import grpc

from benchmarks.clients.grpc_channel import Channel
from benchmarks.generators.child_process import BUSY_MAX
from benchmarks.generators.reads_and_puts import Mix
from benchmarks.scenarios.job import Sample
from benchmarks.scenarios.mixed import run_mix
from benchmarks.scenarios.stored_keys import MANY, MANY_END, SMALL, store_many
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import COMPACT, DEFRAGMENT, RANGE, SNAPSHOT

STEADY_RATE = 1000.0
"""Puts per second."""
STEADY_CONNECTIONS = 10
WORK_SECONDS_MAX = 60.0


def _list(channel: Channel) -> None:
    channel.call(RANGE, pb.RangeRequest(key=MANY, range_end=MANY_END).SerializeToString(), WORK_SECONDS_MAX)


def _compact(channel: Channel) -> None:
    request = pb.CompactionRequest(revision=channel.revision(), physical=True)
    try:
        channel.call(COMPACT, request.SerializeToString(), WORK_SECONDS_MAX)
    except grpc.RpcError as error:
        # There was no put since the last compaction.
        if "has been compacted" not in str(error):
            raise


def _snapshot(channel: Channel) -> None:
    for _ in channel.stream(SNAPSHOT, b"", WORK_SECONDS_MAX):
        pass


def _defragment(channel: Channel) -> None:
    channel.call(DEFRAGMENT, b"", WORK_SECONDS_MAX)


@dataclass(frozen=True, slots=True)
class BackgroundWork:
    """Work that an engine does in the background of a measurement."""

    title: str
    start: Callable[[Channel], object]
    prepare: Callable[[Channel, int], object] = lambda *_: None
    """Called before each run with the number of keys."""


BACKGROUND_WORK = (
    BackgroundWork("without other work", lambda _: time.sleep(0.1)),
    BackgroundWork("during reads of all keys of 1 KiB", _list),
    BackgroundWork("during compactions of one revision per key", _compact, store_many),
    BackgroundWork("during snapshots", _snapshot),
    BackgroundWork("during defragmentations", _defragment),
)


class Repeated:
    """Repeats work in a thread until the end of the context, and at least once."""

    def __init__(self, endpoint: str, work: BackgroundWork) -> None:
        self._endpoint = endpoint
        self._work = work
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._repeat)
        self.times = 0
        self.failure: Exception | None = None

    def _repeat(self) -> None:
        try:
            with closing(Channel(self._endpoint)) as channel:
                while not (self.times and self._ended.is_set()):
                    self._work.start(channel)
                    self.times += 1
        except Exception as error:
            self.failure = error

    def __enter__(self) -> Repeated:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()


@dataclass(frozen=True, slots=True)
class BackgroundJob:
    """Puts at a constant rate while the engine repeats other work. The result is the p99 of the puts in ms."""

    keys: int
    work: BackgroundWork

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of puts for a run."""
        puts = requests or max(1, int(STEADY_RATE * seconds))
        run_mix(self._plan(endpoint, max(1, puts // 3)))
        return puts

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result.

        Raises:
            CheckFailed: a response was wrong, or the other work failed.
        """
        with closing(Channel(endpoint)) as channel:
            self.work.prepare(channel, self.keys)
        with Repeated(endpoint, self.work) as repeated:
            outcome = run_mix(self._plan(endpoint, requests))
        if repeated.failure is not None:
            raise CheckFailed(f"the background work was done {repeated.times} times: {repeated.failure}")
        return Sample(rate=outcome.p99_ms, operations=requests, saturated=outcome.busy > BUSY_MAX)

    def _plan(self, endpoint: str, puts: int) -> Mix:
        return Mix(
            endpoint=endpoint,
            connections=STEADY_CONNECTIONS,
            streams=1,
            keys=self.keys,
            value_bytes=len(SMALL),
            reads=0.0,
            requests=puts,
            rate=STEADY_RATE,
        )
