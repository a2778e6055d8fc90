"""A client for each member, and the live checks of their history.

All clients read and write one register, whose history is checked after each operation. The register moves to a new key
regularly, so the check stays fast however long the lab runs. Audits look for the `Receipts` of all writes.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Iterator

from raftkv.admin.console.site import Json
from raftkv.client import AsyncClient, ClientError, NotConnected, Put, Refused
from raftkv.lab.cluster import LabCluster
from raftkv.lab.receipts import Receipts, receipt_key
from raftkv.testing import MemberProcess
from raftkv.testing.checkers.linearizability import FOREVER, Access, linearizable

CALL_SECONDS = 2.5
PAUSE_SECONDS = 0.15
"""Mean pause of a client between operations. It is multiplied by the cluster's size, to limit the total rate."""
REGISTER_OPERATIONS = 200
"""Number of operations after which the register moves to a new key."""
AUDIT_SECONDS = 1.0
"""Pause between audits. An audit reads the receipts from the leader to find lost writes."""
_NOT_SERVING = ("starting", "non-member", "learner", "removed")


class Traffic:
    """The lab's workload and its checks. It records the event log's tracks `operation`, `checks` and `traffic`."""

    def __init__(self, cluster: LabCluster) -> None:
        self.calls = 0
        """Number of operations in progress."""
        self._cluster = cluster
        self._event_log = cluster.event_log
        self._numbers = itertools.count()
        self._history: list[Access] = []
        self._receipts = Receipts()
        self._checks: Json = {
            "operations": 0,
            "violation": "",
            "undecided": False,
            "writes": 0,
            "lost": 0,
            "audited": 0.0,
        }
        self._loop = asyncio.get_running_loop()
        self.switch(on=True)

    @property
    def on(self) -> bool:
        """Whether the clients begin operations by themselves."""
        return bool(self._event_log.states["traffic"]["on"])

    def switch(self, *, on: bool) -> None:
        """Start or stop the clients. Operations in progress continue, and so do the audits."""
        self._event_log.set("traffic", {"on": on})

    @contextlib.contextmanager
    def switched(self, *, on: bool) -> Iterator[None]:
        """Start or stop the clients inside this context."""
        before = self.on
        self.switch(on=on)
        try:
            yield
        finally:
            self.switch(on=before)

    def write(self, member: str) -> Json:
        """Send one write through a member, and return its `operation` event. Call it outside the event loop.

        Raises:
            KeyError: no member has this name.
        """
        return asyncio.run_coroutine_threadsafe(self._write_once(self._cluster[member]), self._loop).result()

    async def run(self) -> None:
        """Run the clients and the audits until cancelled."""
        served: set[MemberProcess] = set()
        async with asyncio.TaskGroup() as tasks:
            while True:
                for member in set(self._cluster.members) - served:
                    served.add(member)
                    tasks.create_task(self._use(member))
                await asyncio.sleep(AUDIT_SECONDS)
                if leader := self._cluster.reported_leader():
                    await self._audit(leader)

    async def _use(self, member: MemberProcess) -> None:
        async with AsyncClient(member.endpoint, timeout=CALL_SECONDS, dial_timeout=0.5) as client:
            for kind in itertools.cycle(("put", "get")):
                await asyncio.sleep(random.uniform(0.5, 1.5) * PAUSE_SECONDS * len(self._cluster.members))
                if member not in self._cluster.members:
                    return
                if self.on and self._cluster.state(member.name)["role"] not in _NOT_SERVING:
                    await self._operate(client, member, kind)

    async def _write_once(self, member: MemberProcess) -> Json:
        async with AsyncClient(member.endpoint, timeout=CALL_SECONDS, dial_timeout=CALL_SECONDS) as client:
            return await self._operate(client, member, "put")

    async def _operate(self, client: AsyncClient, member: MemberProcess, kind: str) -> Json:
        number = next(self._numbers)
        if number % REGISTER_OPERATIONS == 0:
            self._history = []
        key, history = f"/lab/registers/{number // REGISTER_OPERATIONS:04}", self._history
        access = Access(kind, time.monotonic_ns(), FOREVER, b"%d" % number)
        history.append(access)
        event: Json = {"member": member.name, "kind": kind, "began": self._event_log.now(), "outcome": "ok"}
        self.calls += 1
        try:
            if kind == "put":
                await self._write(client, key, number)
            elif item := await client.get(key):
                access.seen = item.value
            access.returned = time.monotonic_ns()
            self._checks["operations"] += 1
        except ClientError as error:
            definite = kind == "get" or isinstance(error, Refused | NotConnected)
            event |= {"outcome": "failed" if definite else "unknown", "error": self._explain(member, error)}
            if definite:
                history.remove(access)
        self._event_log.add("operation", event)
        self._check(key, history)
        self.calls -= 1
        return event

    def _explain(self, member: MemberProcess, error: ClientError) -> str:
        # The client sees only that a proxy closes its connection, and would suggest TLS.
        cause = f"{member} accepts no connections" if isinstance(error, NotConnected) else str(error)
        return self._cluster.absence(member) or cause

    async def _write(self, client: AsyncClient, key: str, number: int) -> None:
        value = b"%d" % number
        await client.txn(then=[Put(key, value), Put(receipt_key(number), value)])
        self._receipts.add(number)

    def _check(self, key: str, history: list[Access]) -> None:
        # Leave out unanswered writes whose value nobody has read. It is valid to assume that they never took effect,
        # and each would double the search.
        seen = {access.seen for access in history}
        verdict = linearizable([access for access in history if access.returned < FOREVER or access.value in seen])
        self._checks["undecided"] |= verdict is None
        if verdict is False:
            self._checks["violation"] = key
        self._event_log.set("checks", dict(self._checks))

    async def _audit(self, member: MemberProcess) -> None:
        began = self._event_log.now()
        with contextlib.suppress(ClientError):
            async with AsyncClient(member.endpoint, timeout=CALL_SECONDS) as client:
                await self._receipts.audit(client)
            self._checks["audited"] = began
        self._checks |= {"writes": self._receipts.checked, "lost": len(self._receipts.lost)}
        self._event_log.set("checks", dict(self._checks))
