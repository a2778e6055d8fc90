"""How the Ready loop forwards proposals to the leader."""

from pathlib import Path

from raftkv.pb import log_pb2
from raftkv.raft import (
    Message,
    Propose,
)
from raftkv.replica.driver.ready_loop import ReadyLoop
from tests.support.replica.alone import in_virtual_time, settle
from tests.support.replica.follower import (
    HEARTBEAT,
    PUT,
    Follower,
    new_applier,
    new_writer,
)
from tests.support.replica.threads import Thread


@in_virtual_time
async def test_proposals_wait_for_a_stream_to_the_leader_and_leave_as_one_batch(tmp_path: Path) -> None:
    one, sent, connected = Follower(), list[Message](), set[int]()
    ready_loop = ReadyLoop(
        one.node,
        one.state,
        proposals=one.proposals,
        reads=one.reads,
        writer=new_writer(one, tmp_path, Thread()),
        applier=new_applier(one),
        leadership=one.leadership,
        send=sent.extend,
        is_connected=connected.__contains__,
        on_not_leading=lambda: None,
    )
    one.node.step(HEARTBEAT)
    for _ in range(2):
        one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ready_loop.run()
    await settle()
    assert (one.proposals.queued, one.leadership.changes) == (True, 1)
    connected.add(2)
    ready_loop.run()
    ((batch,),) = (message.data for message in sent if isinstance(message, Propose))
    assert len(log_pb2.Batch.FromString(batch).proposals) == 2
