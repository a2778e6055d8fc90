"""Before a member without data takes part: is this its first start, or has it lost its data?

A member that has lost its data has forgotten its votes and acknowledgements. If it voted again, a majority could elect
a leader without entries that this member helped to commit. So it first asks the other members. An answer may say:

- `empty`: I have neither a term nor a log, so I have never counted a vote or an acknowledgement;
- `took_part`: I am your witness, or have accepted messages from you (this is recorded durably, and never removed);
- `unsure`: I am being repaired and lack that record, so I can neither confirm nor deny it;
- `restoring`: I wait for --restore-from, so the cluster is not meant to begin empty. This implies `unsure`.

One `took_part` of a member that is not empty refuses the start. Otherwise `may_start` decides whether enough members
have answered, or `may_bootstrap` with --auto-rejoin, or `may_join` in an existing cluster; docs/decisions/0001
explains the rules.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence

from google.protobuf.message import DecodeError

from raftkv.pb.peer_pb2 import Acquaintance, Introduction
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol.status import StatusError
from raftkv.raft import NodeId
from raftkv.server.assembly import replica_options
from raftkv.server.config import Config
from raftkv.server.datadir.identity import Identity, TookPart
from raftkv.server.recovery.join import FORGOTTEN
from raftkv.system.backoff import Backoff
from raftkv.transport.peer.client import CallUrl
from raftkv.transport.peer.paths import INTRODUCE

logger = logging.getLogger(__name__)

PAUSE_SECONDS = (0.05, 1.0)
"""Shortest and longest pause before the other members are asked again whether this one has taken part."""
LOG_SECONDS = (3.0, 10.0)
"""Time before the first log line about missing answers, and between later ones."""


def may_start(voters: int, answers: Collection[Acquaintance]) -> bool:
    """Return whether a member without data may take part, given that no answer has refused it.

    `voters` is the number of voters, including this member. A member that has taken part is recorded by `majority - 1`
    others, its witnesses (`raftkv.server.recovery.witnesses`). Any set of more than `voters - majority` others would
    include a witness, so that many denials prove a first start. The member may also start if a majority, including
    itself, is empty, because then nothing has ever been committed.
    """
    majority = voters // 2 + 1
    if sum(not (answer.took_part or answer.unsure) for answer in answers) > voters - majority:
        return True
    return len(answers) >= majority - 1 and all(answer.empty for answer in answers)


def may_join(voters: int, answers: Collection[Acquaintance]) -> bool:
    """Like `may_start`, for a cluster that is known to exist.

    An empty member of such a cluster may have lost its data. So its denial does not count, and an empty majority does
    not prove that nothing was committed.
    """
    return sum(not (answer.empty or answer.unsure) for answer in answers) > voters - (voters // 2 + 1)


def may_bootstrap(voters: int, answers: Collection[Acquaintance]) -> bool:
    """Like `may_start`, for an initial member of a cluster in which any number of members may have lost their data.

    An empty member may be one of those, so its denial does not count. The cluster is new only if all members are empty.
    """
    return may_join(voters, answers) or (len(answers) == voters - 1 and all(answer.empty for answer in answers))


async def check_rejoin(
    config: Config,
    identity: Identity,
    voters: Sequence[Member],
    call: CallUrl,
    also_check: Callable[[], Awaitable[None]] | None = None,
    current_voters: Callable[[], Awaitable[Sequence[Member]]] | None = None,
) -> None:
    """Ask the other voters until this member, which has no data, may take part, however long it takes.

    Args:
        config: the member's settings, which select `may_start`, `may_join` or `may_bootstrap`.
        identity: the IDs with which this member would start.
        voters: the voters to ask. This member is skipped.
        call: calls another member by its URL.
        also_check: called in each round; it may raise to refuse the start.
        current_voters: returns the voters for the next round, because those that did not answer may have been removed
            or moved.

    Raises:
        TookPart: this member has taken part before.
    """
    member_id = identity.member_id
    timeout = replica_options(config).request_seconds
    joins = config.initial_cluster_state == "existing"
    # --auto-rejoin needs the stricter rule, because no operator looks at an empty directory before the start.
    cautious = config.auto_rejoin and not joins
    enough = may_join if joins else may_bootstrap if cautious else may_start

    async def ask(peer: NodeId) -> Acquaintance | str:
        """Return the answer of a member, or why there is none."""
        metadata = identity.authenticator().metadata(peer)
        request = Introduction().SerializeToString()
        problems = []
        for url in peers[peer]:
            try:
                answer = await call(url, INTRODUCE, request, metadata, timeout=timeout)
                return Acquaintance.FromString(answer)
            except (StatusError, OSError, DecodeError) as error:
                problems.append(f"{peer:x} at {url}: {str(error) or type(error).__name__}")
        return "; ".join(problems)

    clock = asyncio.get_running_loop().time
    backoff = Backoff(*PAUSE_SECONDS)
    log_at = clock() + LOG_SECONDS[0]
    while True:
        peers = {member.ID: member.peerURLs for member in voters if member_id != member.ID}
        # Wait for all members: a quick `empty` must not overtake a slow `took_part`.
        outcomes = dict(zip(peers, await asyncio.gather(*map(ask, peers)), strict=True))
        answers = {peer: answer for peer, answer in outcomes.items() if isinstance(answer, Acquaintance)}
        for peer, answer in sorted(answers.items()):
            if answer.took_part and not answer.empty:
                problem = (
                    f"member {config.name} ({member_id:x}) has no data in {config.data_dir}, but member {peer:x} "
                    "knows that it took part in this cluster"
                )
                raise TookPart(problem, f"{problem}: {FORGOTTEN}")
        if also_check is not None:
            await also_check()
        restoring = sorted(peer for peer, answer in answers.items() if answer.restoring)
        awaits_restore = restoring and all(answer.empty or answer.restoring for answer in answers.values())
        if not awaits_restore and enough(len(peers) + 1, answers.values()):
            return
        if clock() >= log_at:
            log_at = clock() + LOG_SECONDS[1]
            missing = "; ".join(problem for problem in outcomes.values() if isinstance(problem, str))
            reasons = [f"no answer yet from {missing}"] if missing else []
            repairing = [peer for peer in sorted(answers) if answers[peer].unsure and peer not in restoring]
            reasons += [f"member {peer:x} must be repaired first" for peer in repairing]
            reasons += [f"member {peer:x} has --restore-from: give it to all members" for peer in restoring]
            reason = "; ".join(reasons) or "only some of them have data"
            advice = ". With --auto-rejoin, a new cluster needs all initial members" if cautious else ""
            logger.warning("waiting for other members before the first start: %s%s", reason, advice)
        await asyncio.sleep(backoff.next_delay())
        if current_voters is not None:
            voters = await current_voters()
