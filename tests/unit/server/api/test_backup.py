"""The call with which a client learns the timeline of its cluster."""

import asyncio

from raftkv.server.api.backup import BackupService
from tests.support.replica.idle import idle_replica
from tests.support.serving import call_context


async def test_a_member_without_a_leader_does_not_answer_from_its_own_state() -> None:
    service = BackupService((await idle_replica()).api)
    call = asyncio.create_task(service.timeline(b"", call_context()))
    await asyncio.sleep(0)
    assert call.cancel()
