"""Voting without a store, during a repair (docs/design.md#repair).

A repair needs a leader. If another voter is recovering (its log may have lost its end), the election in turn needs the
vote of the member in repair. A vote depends only on the log, so this member still votes, by the same code as any other.
It cannot lead, so if its log is the longest, it gives the candidate the entries that are missing there.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random

from raftkv.pb.peer_pb2 import MessageBatch
from raftkv.raft import (
    AppendEntries,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Message,
    NodeId,
    RaftConfig,
    RaftNode,
    RequestVote,
)
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.server.datadir.identity import Identity
from raftkv.store.wal import Log, LoggedState, WalContents
from raftkv.system.timeouts import VOTE_CALL_SECONDS
from raftkv.transport.peer import codec, rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)

POLL_SECONDS = 0.5
"""Interval at which each other member is asked whether it campaigns."""


class LogVoter:
    """A member that has only its log, and takes part in nothing but elections."""

    def __init__(
        self,
        wal: Log,
        contents: WalContents,
        *,
        peers: PeerClient,
        remember: Callable[[NodeId], bool],
        thread: Blocking,
    ) -> None:
        """Create a voter from an open log.

        Args:
            wal: the log, open for writing. Terms and votes are recorded in it.
            contents: what the log held when it was opened.
            remember: records a candidate as a known peer, in `thread`. If it returns False, the request is ignored.
            thread: the only thread that writes to `wal`.
        """
        self._wal = wal
        self._contents = contents
        self._peers = peers
        self._remember = remember
        self._thread = thread
        self._identity = Identity.decode(contents.identity)
        self._node: RaftNode | None = None
        """The Raft node, created lazily because most repairs see no election. It never ticks, so it never campaigns."""
        self._hard_state = contents.hard_state
        self._retired = False

    @property
    def empty(self) -> bool:
        """Whether this member has neither a term nor a log, and so has never voted or acknowledged anything."""
        return not (self._hard_state.term or self._contents.snapshot.index or self._contents.entries)

    def retire(self) -> LoggedState:
        """Stop voting, and return term, vote and commit index. Call it in the thread, before any other write."""
        self._retired = True
        return self._hard_state

    async def serve(self, url: str, member: NodeId) -> None:
        """Answer the vote requests of the member at a peer URL, until cancelled.

        Raises:
            OSError, WalError: the disk fails. No request of any member is answered after that.
        """
        answers: list[Message] = []
        while True:
            batch = MessageBatch(messages=map(codec.encode, answers))
            try:
                requests = await self._peers.call(member, rpcs.VOTE, batch, timeout=VOTE_CALL_SECONDS, url=url)
            except NoAnswer as error:
                logger.debug("no vote request from member %x: %s", member, error)
                requests = []
            answers = []
            for request in requests:
                if isinstance(request, RequestVote):
                    answers += await in_thread(self._thread, partial(self._answer, request))
            if not answers:
                await asyncio.sleep(POLL_SECONDS)

    def _answer(self, request: RequestVote) -> Sequence[Message]:
        if self._retired:
            return []
        try:
            return self._step(request)
        except Exception:
            # Stop voting: the node's state may now be ahead of the disk, and requests of other candidates may already
            # be queued for this thread.
            self._retired = True
            raise

    def _step(self, request: RequestVote) -> Sequence[Message]:
        if not self._remember(request.sender):
            return []
        node = self._node = self._node or self._restart()
        if (extension := self._extension(node, request)) is not None:
            first, last = extension.entries[0].index, extension.entries[-1].index
            logger.info("giving entries %d to %d to member %x, so that it can be elected", first, last, request.sender)
            return [extension]
        if request.last_log_index < node.log.snapshot_index:
            # The candidate lacks a committed entry, so make Raft refuse it. A comparison of last terms might not,
            # because ours may be only a lower bound (see `_restart`).
            request = replace(request, last_log_term=0)
        node.step(request)
        ready = node.ready()
        if (state := ready.hard_state) is not None:
            self._record(LoggedState(state.term, state.voted_for, state.commit))
        node.advance(ready)
        return ready.messages_after_persist

    def _extension(self, node: RaftNode, request: RequestVote) -> AppendEntries | None:
        """Return the next entries for a pre-candidate whose log is a shorter copy of this one."""
        log, last, term = node.log, request.last_log_index, request.last_log_term
        if not request.pre_vote or last >= log.last_index or log.term(last) != term:
            return None
        entries = log.slice(last + 1, log.last_index + 1, node.config.max_message_bytes)
        return AppendEntries(node.id, request.sender, node.term, last, term, entries, log.commit, silent=True)

    def _record(self, hard_state: LoggedState) -> None:
        self._wal.write([self._wal.encode(hard_state, ())])
        self._hard_state = hard_state

    def _restart(self) -> RaftNode:
        found = self._contents
        (term, voted_for, commit), start = found.hard_state, found.compacted()
        # If the record of a compaction is lost, only the store knows the term at `start`. With entries, a vote depends
        # on the last one alone. Without any, the term of the previous record is the best lower bound.
        start_term = 0 if found.entries and start > found.snapshot.index else found.snapshot.term
        return RaftNode(
            RaftConfig(id=self._identity.member_id, random=Random(0)),
            # Only a candidate needs the configuration, which is in the store.
            ConfState(voters=()),
            HardState(term=term, voted_for=voted_for, commit=commit, losses=found.losses, recovering=found.recovering),
            [Entry(term, index, EntryKind(kind), data) for term, index, kind, data in found.entries],
            snapshot_index=start,
            snapshot_term=start_term,
            applied=start,
        )
