"""Calls to member 0 of a simulated cluster of three, and faults that keep it from serving."""

from typing import Any

from google.protobuf.message import Message

from raftkv.protocol.status import Code, StatusError
from raftkv.server.rpcs import KEEP_ALIVE, WATCH
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.calls import ClientCall, Metadata
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import MANIFEST


class Call:
    """A call without a deadline."""

    def __init__(
        self, cluster: SimulatedCluster, path: str, request: Message | None, metadata: Metadata = (), member: int = 0
    ) -> None:
        self.responses: list[bytes] = []
        self.status: tuple[int | None, str] | None = None
        self._cluster, self._streams = cluster, path in (WATCH, KEEP_ALIVE)
        self._exchange = ClientCall(
            cluster.caller(-1), member, path, self.responses.append, self._end, metadata=metadata
        )
        self.send(request)

    def send(self, request: Message | None) -> None:
        self._exchange.send(b"" if request is None else request.SerializeToString(), last=not self._streams)

    def _end(self, code: int | None, details: str) -> None:
        self.status = code, details

    @property
    def waits(self) -> bool:
        return not self.responses and self.status is None

    def result(self, kind: Any) -> Any:
        """Wait for the next response."""
        assert self._cluster.run_until(lambda: not self.waits, 90.0)
        if not self.responses and self.status is not None:
            code, details = self.status
            assert code is not None, details
            raise StatusError(Code(code), details)
        return kind.FromString(self.responses.pop(0))


def cut_off(cluster: SimulatedCluster) -> None:
    cluster.network.cuts.update(pair for other in (1, 2) for pair in ((0, other), (other, 0)))


def damage_manifest(machine: Machine) -> None:
    machine.disk.damage(f"{machine.data_dir.store}/{MANIFEST}", b"damaged")
    machine.needs_repair = True


def fail_with_damage(machine: Machine) -> None:
    """Stop a running replica for a repair, even without a quorum."""
    assert machine.process is not None
    replica = machine.process.replica
    (segment,) = replica.state.store.backend.durable.segments
    assert segment.file is not None
    machine.disk.damaged.add(segment.file.path)
    damage_manifest(machine)
    machine.process.loop.run_in(replica.fail_stop.fail, segment.file.damaged("fails a checksum"))
