"""Elects the first leader of a new cluster as soon as a quorum is connected, instead of after an election timeout.

Only the voter with the lowest ID campaigns early, so the votes are not split. If that voter is not running, the others
wait for their election timeout as usual. A campaign begins with PreVote, and so cannot disturb an existing leader.

This also lets a test use the longest election timeout, and still start quickly. Restarted and restored members have a
term, so they wait for their timeout.
"""

from collections.abc import Callable

from raftkv.raft import NodeId, RaftNode
from raftkv.replica.runtime.protocols import Until

RETRY_SECONDS = 0.05
"""Time between two campaigns."""


async def hold_first_election(
    node: RaftNode, is_connected: Callable[[NodeId], bool], wake: Callable[[], None], until: Until
) -> None:
    """Campaign until the node has its first term.

    Args:
        is_connected: returns whether messages reach a member.
        wake: sends the messages of a campaign.
    """
    conf_state = node.conf_state
    if node.id != min(conf_state.voters, default=None):
        return
    while True:
        await until(lambda: node.term or conf_state.has_quorum({node.id, *filter(is_connected, conf_state.voters)}))
        if node.term:
            return
        node.campaign()
        wake()
        await until(lambda: node.term, RETRY_SECONDS)
