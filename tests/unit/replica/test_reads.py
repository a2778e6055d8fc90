"""Rounds of linearizable reads on a follower whose leader responds slowly."""

import asyncio
from pathlib import Path

import pytest

from raftkv.raft import Heartbeat, ReadIndex, ReadState
from raftkv.replica import reads
from tests.unit.replica.members import member_of_three


def test_a_late_response_confirms_its_own_round_but_not_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "RETRY_SECONDS", 0)

    async def scenario() -> None:
        replica = member_of_three(tmp_path, [], lambda work, done: None)
        replica.node.step(Heartbeat(2, 1, 1, 0, b""))
        rounds = replica.parts.reads
        first = rounds.wait()
        rounds.start_round()
        rounds.tick()
        original, repeated = (sent for sent in replica.node.ready().messages if isinstance(sent, ReadIndex))
        second = rounds.wait()
        rounds.confirmed([ReadState(original.context, 0)], 0)
        assert first.done()
        rounds.start_round()
        rounds.confirmed([ReadState(repeated.context, 0)], 0)
        assert not second.done()

    asyncio.run(scenario())
