"""Elects the first leader of a new cluster as soon as a quorum is connected, instead of after an election timeout.

Only the voter with the lowest ID campaigns early, so the votes are not split. If that voter is not running, the others
wait for their election timeout as usual. A campaign begins with PreVote, and so cannot disturb an existing leader.
"""

import asyncio
from collections.abc import Callable

from raftkv.raft import NodeId, RaftNode

CHECK_SECONDS = 0.05
"""Time between two campaigns, or between two checks for a quorum."""


async def hold_first_election(node: RaftNode, is_connected: Callable[[NodeId], bool], wake: Callable[[], None]) -> None:
    """Campaign until the node has its first term. `wake` sends the messages of a campaign."""
    conf_state = node.conf_state
    if node.id != min(conf_state.voters, default=None):
        return
    while node.term == 0:
        if conf_state.has_quorum({node.id, *filter(is_connected, conf_state.voters)}):
            node.campaign()
            wake()
        await asyncio.sleep(CHECK_SECONDS)
