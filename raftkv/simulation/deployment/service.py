"""One history as its client sees it: the machines that it calls, and the keys that it has written there."""

import asyncio
from collections.abc import Iterable

from google.protobuf.message import Message as Request

from raftkv.pb import rpc_pb2
from raftkv.server.member.states import State
from raftkv.simulation.checks.stored import read_data
from raftkv.simulation.deployment.datacenter import CALL_SECONDS, Datacenter, label
from raftkv.simulation.world.machine import Machine
from raftkv.testing.checkers.violation import Violation

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
WRITE_SECONDS = 0.7
"""Mean pause between two puts in the background."""


class Service:
    """The members of one history, and a client that keeps putting new keys. Failed checks raise `Violation`."""

    def __init__(self, datacenter: Datacenter, machines: Iterable[Machine], origin: Service | None = None) -> None:
        """Start the client. `origin` is the history from which this one was restored or forced."""
        self._datacenter = datacenter
        self.machines = list(machines)
        self._prefix = datacenter.rng.randbytes(4).hex()
        self._attempted: set[bytes] = set(origin._attempted if origin else ())
        self.acknowledged: set[bytes] = set(origin._replicated if origin else ())
        self._replicated: set[bytes] = set(self.acknowledged)
        """The keys that all members had at the last `check`. A restore or a forced start may lose later ones."""
        self._inherited = frozenset(self.acknowledged)
        self._revision: int = origin._revision if origin else 0
        """The highest revision that the client has seen."""
        self._used_revision = self._revision
        """The highest that it had seen before this history."""
        self._reused = 0
        """A revision of this history that the client had seen before; 0 if there is none."""
        self._writer = datacenter.client.loop.create_task(self._keep_writing())
        datacenter.check_if_beyond_repair(self._check_disks)

    def _new_put(self) -> rpc_pb2.PutRequest:
        key = f"{self._prefix}/{len(self._attempted)}".encode()
        self._attempted.add(key)
        return rpc_pb2.PutRequest(key=key)

    async def _keep_writing(self) -> None:
        rng, client = self._datacenter.rng, self._datacenter.client
        while self.machines:
            put, machine = self._new_put(), rng.choice(self.machines)
            response = await client.try_call(machine.number, PUT, put.SerializeToString(), CALL_SECONDS)
            # A machine that has left meanwhile may have been forced, and have answered for another history.
            if response is not None and machine in self.machines:
                self._acknowledge(put, response)
            await asyncio.sleep(rng.uniform(0, 2 * WRITE_SECONDS))

    def _acknowledge(self, put: rpc_pb2.PutRequest, response: bytes) -> None:
        self.acknowledged.add(put.key)
        revision = rpc_pb2.PutResponse.FromString(response).header.revision
        self._revision = max(self._revision, revision)
        if revision <= self._used_revision:
            self._reused = revision

    def close(self) -> None:
        """Stop the machines and the client."""
        self._datacenter.stop(*self.machines)
        self.machines = []

    def resume(self, machines: Iterable[Machine]) -> None:
        """Let the client call these machines again, after `close`. The caller starts them."""
        self.machines = list(machines)
        if self._writer.done():
            self._writer = self._datacenter.client.loop.create_task(self._keep_writing())

    def try_call(self, path: str, request: Request) -> bytes | None:
        """Call a random member that serves. Return the encoded response, or None if the call has failed."""
        serving = [machine for machine in self.machines if serves(machine)]
        return self._datacenter.call(self._datacenter.rng.choice(serving), path, request) if serving else None

    def call(self, path: str, request: Request, machine: Machine | None = None) -> bytes:
        """Repeat a call to a machine, or to any, until it succeeds. Return the encoded response."""
        response: bytes | None = None

        def succeeds() -> bool:
            nonlocal response
            response = self._datacenter.call(machine, path, request) if machine else self.try_call(path, request)
            return response is not None

        self._datacenter.require(succeeds, f"{path} fails at {label(machine) if machine else 'all members'}")
        return response or b""

    def write(self, count: int = 1) -> None:
        """Put new keys, which must succeed."""
        for _ in range(count):
            put = self._new_put()
            self._acknowledge(put, self.call(PUT, put))

    def members(self) -> dict[str, rpc_pb2.Member]:
        """Return the current members, by peer URL."""
        response = self.call("/etcdserverpb.Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True))
        return {one.peerURLs[0]: one for one in rpc_pb2.MemberListResponse.FromString(response).members}

    def check(self) -> None:
        """Require all machines to serve the right keys, and end the crashes. The machines then count as healthy."""
        datacenter = self._datacenter
        datacenter.require(lambda: all(map(serves, self.machines)), "not all members serve")
        self.write()
        if self._reused:
            raise Violation(
                f"I62: revision {self._reused} is used again, after a client has seen {self._used_revision}"
            )
        datacenter.calm()
        expected = set(self.acknowledged)
        everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)
        for machine in self.machines:
            keys = {kv.key for kv in rpc_pb2.RangeResponse.FromString(self.call(RANGE, everything, machine)).kvs}
            if foreign := keys - self._attempted:
                raise Violation(f"I51: {label(machine)} serves {len(foreign)} keys of another history")
            if lost := expected - keys:
                raise Violation(f"I50: {label(machine)} lacks {len(lost)} of {len(expected)} acknowledged keys")
        self._replicated = expected
        datacenter.healthy.update(self.machines)

    def _check_disks(self) -> None:
        """Check the keys of machines that cannot serve. Each acknowledged key must be on one of their disks."""
        stored = {machine: read_data(machine) for machine in self.machines}
        keys = {machine: data.put_keys() for machine, data in stored.items() if data.log is not None}
        for machine, found in keys.items():
            if foreign := found - self._attempted:
                raise Violation(f"I51: the disk of {label(machine)} has {len(foreign)} keys of another history")
        unused = not keys and self.acknowledged == self._inherited
        awaits_restore = unused and any(machine.config.restore_from for machine in self.machines)
        if not self.machines or awaits_restore:
            return
        if lost := self.acknowledged.difference(*keys.values()):
            raise Violation(f"I50: no disk has {len(lost)} of {len(self.acknowledged)} acknowledged keys")

    def is_whole(self) -> bool:
        """Return whether the machines are exactly the members, and all of them vote."""
        members = self.members()
        return members.keys() == {one.url for one in self.machines} and not any(
            one.isLearner for one in members.values()
        )


def serves(machine: Machine) -> bool:
    """Return whether the member on a machine answers all calls."""
    return machine.running is not None and machine.running.state is State.SERVING
