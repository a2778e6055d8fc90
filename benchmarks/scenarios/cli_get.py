"""The time of `etcdctl get` and `raftctl get`, from the start of the process to its exit."""

import statistics
import time
from dataclasses import dataclass

from benchmarks.scenarios.job import Sample
from benchmarks.scenarios.stored_keys import HOT, SMALL
from benchmarks.servers.contenders import Contender
from benchmarks.servers.engines import Engine
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import PUT
from tests.support.load.tls import certificates, uses_tls


@dataclass(frozen=True, slots=True)
class CommandJob:
    """Reads one key with the command-line client of a contender. The result is the median time in ms."""

    contender: Contender

    @classmethod
    def prepare(cls, engine: Engine) -> CommandJob:
        """Store the key and return the job."""
        engine.leader().channel.call(PUT, pb.PutRequest(key=HOT, value=SMALL).SerializeToString())
        return cls(engine.contender)

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Fill the caches of files and bytecode, and return the number of processes for a run."""
        fastest = min(self._seconds(endpoint) for _ in range(2))
        return requests or max(1, int(seconds / fastest))

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""
        seconds = statistics.median(self._seconds(endpoint) for _ in range(requests))
        return Sample(rate=1000 * seconds, operations=requests)

    def _seconds(self, endpoint: str) -> float:
        command = [*self.contender.client, "--endpoints", endpoint, "get", HOT.decode()]
        if uses_tls(endpoint):
            command += ["--cacert", str(certificates() / "ca.crt")]
        begin = time.perf_counter()
        done = self.contender.run(command)
        seconds = time.perf_counter() - begin
        if done.returncode or done.stdout.split() != [HOT, SMALL]:
            raise CheckFailed(f"get did not print the key and its value: {done.stderr.decode()}")
        return seconds
