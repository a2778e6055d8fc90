"""A member stops when an invariant is violated, instead of serving wrong data."""

import asyncio
import random
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.raft import AppendEntries, InvariantViolation
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.replica import Replica
from raftkv.server.config.flags import parse
from raftkv.server.member import MemberServer
from raftkv.testing.addresses import Address, Ports
from tests.support.budgets import unlimited_budget
from tests.support.programs.processes import free_ports


def settings(directory: Path) -> list[str]:
    return ["--data-dir", str(directory / "data"), *Address(Ports(*free_ports(2))).flags()]


def replica_of(member: MemberServer) -> Replica:
    server = member.replica
    assert server is not None
    return server


async def test_a_message_that_breaks_an_invariant_stops_the_member(tmp_path: Path) -> None:
    member = MemberServer(parse(settings(tmp_path), {}))
    await member.start()
    server = replica_of(member)
    await server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    waiting = server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    server.inbox.receive(
        AppendEntries(
            sender=99,
            to=member.identity.member_id,
            term=server.node.term,
            prev_log_index=0,
            prev_log_term=0,
            entries=[],
            commit=0,
        )
    )
    assert isinstance(await asyncio.wait_for(member.wait_failed(), 60), InvariantViolation)
    with pytest.raises(errors.Stopped):
        await waiting
    with pytest.raises(errors.Stopped):
        await server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    with pytest.raises(errors.Stopped):
        await server.api.consensus.linearizable()
    await member.stop()


async def test_an_entry_that_cannot_be_applied_stops_the_member(tmp_path: Path) -> None:
    member = MemberServer(parse(settings(tmp_path), {}))
    await member.start()
    server = replica_of(member)
    await server.api.leadership.wait()
    server.node.propose([b"\xff\xff not a batch"])
    server.components.wakeup.set()
    assert await asyncio.wait_for(member.wait_failed(), 60)
    await member.stop()


@pytest.mark.plain_python("replaces methods of compiled classes")
@pytest.mark.parametrize("broken", ["compaction", "tick"])
async def test_a_failed_background_task_stops_the_member(
    broken: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> bool:
        raise RuntimeError("broken on purpose")

    member = MemberServer(parse(settings(tmp_path), {}))
    await member.start()
    server = replica_of(member)
    await server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    if broken == "compaction":
        # Otherwise there would be no history to remove.
        await server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
        monkeypatch.setattr(type(server.state.store), "compaction_step", fail)
        await server.api.consensus.propose("compaction", rpc_pb2.CompactionRequest(revision=3).SerializeToString())
    else:
        monkeypatch.setattr(type(server.components.reads), "tick", fail)
    assert "on purpose" in str(await asyncio.wait_for(member.wait_failed(), 60))
    await member.stop()


async def test_a_stopped_member_rejects_requests(tmp_path: Path) -> None:
    member = MemberServer(parse(settings(tmp_path), {}))
    await member.start()
    server = replica_of(member)
    await member.stop()
    with pytest.raises(errors.Stopped):
        await server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    with pytest.raises(errors.Stopped):
        await server.api.consensus.linearizable()


async def test_expired_proposals_are_removed_from_the_queue() -> None:
    proposals = Proposals(
        asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=0.0, memory=unlimited_budget()
    )
    waiting = [proposals.add(proposals.prepare("put", b"")) for _ in range(2_000)]
    proposals.expire(asyncio.get_running_loop().time() + 1, errors.Timeout)
    assert not proposals.queued
    assert {type(future.exception()) for future in waiting} == {errors.Timeout}
