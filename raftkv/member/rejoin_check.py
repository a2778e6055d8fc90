"""Before a member without data takes part: is this its first start, or has it lost its data?

A member that has lost its data has forgotten its votes and acknowledgements. If it voted again, a majority could elect
a leader without entries that this member helped to commit. So it first asks the other members. Each answers one of

- `blank`: I have neither a term nor a log, so I have never counted a vote or an acknowledgement;
- `took_part`: I have accepted messages from you (this is recorded durably before the first message, and never removed);
- neither: I have never accepted a message from you.

One `took_part` is enough to refuse the start. Otherwise `may_start` decides whether enough members have answered;
docs/decisions/0001 explains the rule.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence

from google.protobuf.message import DecodeError

from raftkv.config import Config, StartError
from raftkv.member.assembly import replica_options
from raftkv.member.identity import Identity
from raftkv.pb.peer_pb2 import Acquaintance, Introduction
from raftkv.pb.rpc_pb2 import Member
from raftkv.peer.authentication import call_metadata
from raftkv.peer.connection import Dialer
from raftkv.peer.unary import ConnectionPool
from raftkv.raft import NodeId
from raftkv.status import StatusError

logger = logging.getLogger(__name__)

INTRODUCE = "/raftkvpb.Peer/Introduce"
ROUND_SECONDS = 1.0
"""Time that a round waits for answers, in addition to an election timeout. Slower ones count in a later round."""
PAUSE_SECONDS = (0.05, 1.0)
"""Shortest and longest pause between two rounds."""
LOG_SECONDS = (3.0, 10.0)
"""Time before the first log line about missing answers, and between later ones."""


def may_start(voters: int, answers: Collection[Acquaintance]) -> bool:
    """Whether a member of `voters` may take part without data, given the answers of others, none with `took_part`.

    Every majority that includes this member has `majority - 1` other members, and each of them would know it. So this
    member has never been in a majority if more than `voters - majority` others deny knowing it. It may also start if a
    majority, including itself, is blank, because then nothing has ever been committed.
    """
    majority = voters // 2 + 1
    if len(answers) > voters - majority:
        return True
    return len(answers) >= majority - 1 and all(answer.blank for answer in answers)


async def check_rejoin(config: Config, identity: Identity, voters: Sequence[Member], dial: Dialer) -> None:
    """Ask the other voters until this member, which has no data, may take part, however long it takes. Raises
    StartError if it has taken part before."""
    cluster_id, member_id = identity.cluster_id, identity.member_id
    peers = {member.ID: member.peerURLs for member in voters if member_id != member.ID}
    options = replica_options(config)
    connections = ConnectionPool(dial)
    answers: dict[NodeId, Acquaintance] = {}
    problems = {peer: f"{peer:x} at {','.join(urls)}: no response" for peer, urls in peers.items()}

    async def ask(peer: NodeId) -> None:
        metadata = call_metadata(cluster_id, member_id, peer)
        request = Introduction().SerializeToString()
        for url in peers[peer]:
            try:
                encoded = await connections.call(url, INTRODUCE, request, metadata, timeout=options.request_seconds)
                answer = Acquaintance.FromString(encoded)
            except (StatusError, OSError, DecodeError) as error:
                problems[peer] = f"{peer:x} at {url}: {str(error) or type(error).__name__}"
                continue
            if answer.took_part:
                raise StartError(
                    f"member {config.name} ({member_id:x}) has no data in {config.data_dir}, but member {peer:x} "
                    "knows that it took part in this cluster: it has forgotten its votes and must not vote again. "
                    "Restore its --data-dir, or remove the member and add it as a new one"
                )
            answers[peer] = answer
            return
        answers.pop(peer, None)

    clock = asyncio.get_running_loop().time
    pause, longest = PAUSE_SECONDS
    log_at = clock() + LOG_SECONDS[0]
    asking: dict[NodeId, asyncio.Future[None]] = {}
    try:
        while peers:
            asking |= {peer: asyncio.ensure_future(ask(peer)) for peer in sorted(peers) if peer not in asking}
            # All members get the chance to answer before a decision is made.
            await asyncio.wait(asking.values(), timeout=ROUND_SECONDS + options.election_seconds)
            for peer in [peer for peer, task in asking.items() if task.done()]:
                asking.pop(peer).result()
            if may_start(len(peers) + 1, answers.values()):
                return
            if clock() >= log_at:
                log_at = clock() + LOG_SECONDS[1]
                missing = "; ".join(problem for peer, problem in problems.items() if peer not in answers)
                logger.warning("waiting for other members before the first start: no answer yet from %s", missing)
            await asyncio.sleep(pause)
            pause = min(2 * pause, longest)
    finally:
        for task in asking.values():
            task.cancel()
        connections.close()
        # Several members may have refused the start; only the first refusal is reported.
        await asyncio.gather(*asking.values(), return_exceptions=True)
