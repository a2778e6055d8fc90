"""The log writer: group commit, and no acknowledgement without a successful write."""

from pathlib import Path

import pytest

from raftkv.raft import Message
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import WriteTimer
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_holding
from tests.support.builders.raft_messages import vote_request
from tests.support.replica.alone import new_node, settle
from tests.support.replica.threads import Thread


class Voter:
    """A log writer whose thread waits for the test."""

    def __init__(self, directory: Path) -> None:
        self.node, self.fail_stop, self.thread = new_node(1, 2, 3), FailStop(1), Thread()
        self.thread.held = True
        self.sent: list[Message] = []
        self.writer = LogWriter(
            self.node,
            Wal.create(OsDisk(), str(directory / "wal"), b""),
            LogRetention(self.node, 10, 5, unlimited_holding(), spare_bytes=lambda: UNLIMITED),
            send=self.sent.extend,
            jobs=BackgroundJobs(self.fail_stop),
            thread=self.thread.run,
            on_retired=lambda: None,
            fail_stop=self.fail_stop,
            wakeup=Wakeup(self.fail_stop),
            timer=WriteTimer(),
            clock=float,
            on_synced=lambda seconds: None,
            on_compacted=lambda index: None,
        )

    def vote(self, term: int) -> None:
        self.node.step(vote_request(sender=2, term=term))
        self.writer.add(self.node.ready())
        self.writer.sync()


@pytest.mark.loop("virtual")
async def test_votes_wait_for_their_write_and_those_during_a_write_share_the_next(tmp_path: Path) -> None:
    voter = Voter(tmp_path)
    for term in (1, 2, 3):
        voter.vote(term)
    assert (len(voter.thread.waiting), voter.sent) == (1, [])
    voter.thread.resume()
    await settle()
    assert [vote.term for vote in voter.sent] == [1]
    voter.writer.sync()
    await settle()
    assert [vote.term for vote in voter.sent] == [1, 2, 3]


@pytest.mark.loop("virtual")
async def test_a_failed_write_stops_the_member_and_acknowledges_nothing(tmp_path: Path) -> None:
    voter = Voter(tmp_path)
    voter.vote(1)
    ((_, done),) = voter.thread.waiting
    done(OSError("fsync failed"))
    assert (voter.fail_stop.stopped, voter.sent) == (True, [])
