"""Joining a running cluster: an added member asks the others for the member list, and finds its own identity there.

Unlike all other calls between members, this one carries no IDs: the caller does not know them yet.
"""

import asyncio
import logging

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.replica.state.membership import Membership
from raftkv.server.assembly import replica_options
from raftkv.server.config.settings import Config, StartError, check_first_start
from raftkv.server.datadir.host_names import RESOLVE_SECONDS, LookUp, with_known_urls
from raftkv.server.datadir.identity import DataLost, Identity, NotAMember, TookPart
from raftkv.store import cluster_version
from raftkv.transport.peer.client import CallUrl
from raftkv.transport.peer.paths import MEMBERS

logger = logging.getLogger(__name__)

ASK_SECONDS = 10.0
"""How long a new member looks for others that know it, in addition to two election timeouts."""
PAUSE_SECONDS = 0.2
FORGOTTEN = (
    "it has forgotten its votes and must not vote again. If its --data-dir was only moved or not mounted, put it back, "
    "but never an older copy. Otherwise remove the member and add it as a new one"
)


class JoinRefused(StartError):
    """--initial-cluster names no other member that responds, or it differs from the list of members."""


def fits(config: Config, known: peer_pb2.KnownMembers) -> bool:
    """Whether --initial-cluster and the members have the same peer URLs, or an election waits for this member.

    In the second case the lists may differ, because no member can apply a change until this one has voted.
    """
    if any(sorted(member.peerURLs) == sorted(config.initial_advertise_peer_urls) for member in known.awaited):
        return True
    described = sorted(sorted(urls) for _, urls in config.initial_cluster)
    return described == sorted(sorted(member.peerURLs) for member in known.members)


def all_members(known: peer_pb2.KnownMembers) -> list[rpc_pb2.Member]:
    """Return the members in a response, including an awaited voter whose addition has not been applied yet."""
    return list({member.ID: member for member in (*known.members, *known.awaited)}.values())


def check_cluster_version(known: peer_pb2.KnownMembers) -> None:
    """Raise StartError if this release does not support the cluster version of a cluster."""
    if problem := cluster_version.too_new(f"cluster {known.cluster_id:x}", known.cluster_version):
        raise StartError(problem)


def joined_identity(config: Config, known: peer_pb2.KnownMembers) -> Identity:
    """Return this member's identity, found by its peer URLs among the members that another one knows.

    Raises:
        StartError: the members differ from the settings, or this one has started before, or is too old for them.
    """
    check_cluster_version(known)
    if not fits(config, known):
        listed = ", ".join(",".join(sorted(member.peerURLs)) for member in known.members)
        count = " member count is unequal," if len(known.members) != len(config.initial_cluster) else ""
        raise JoinRefused(
            f"error validating peerURLs:{count} the members of cluster {known.cluster_id:x} are at {listed}: run "
            "`raftctl member add` first, and use the --initial-cluster it prints"
        )
    own = sorted(config.initial_advertise_peer_urls)
    member = next(member for member in all_members(known) if sorted(member.peerURLs) == own)
    check_never_started(config, member)
    return Identity(
        cluster_id=known.cluster_id, member_id=member.ID, cluster_token=known.cluster_token, history=known.history
    )


def check_never_started(config: Config, member: rpc_pb2.Member) -> None:
    """Raise TookPart if this member, which has no data, is listed with a name: only a start publishes one."""
    if member.name:
        problem = f"member {member.ID:x} has already been bootstrapped, but there is no data in {config.data_dir}"
        raise TookPart(problem, f"{problem}: {FORGOTTEN}")


def check_not_removed(config: Config, membership: Membership, identity: Identity) -> None:
    """Raise NotAMember if the member was removed from its cluster, or DataLost if another one has replaced it."""
    member = identity.member_id
    if membership.is_removed(member) and not config.force_new_cluster:
        refusal = (
            f"{member:x}: the member has been permanently removed from the cluster, and {config.data_dir} can no "
            "longer be used: add a new member with an empty --data-dir"
        )
        if any(member in lineage.predecessors for lineage in membership.lineages.values()):
            raise DataLost(f"{config.data_dir} belongs to member {member:x}, which was replaced", refusal, identity)
        raise NotAMember(f"{config.data_dir} belongs to member {member:x}, which was removed", refusal)


async def ask_members(config: Config, call: CallUrl, resolve: LookUp) -> tuple[Config, peer_pb2.KnownMembers]:
    """Ask the members of --initial-cluster for the member list, until a response matches the settings or time is up.

    Return the settings with their URLs spelled as in the response, and the response. A member that lags may not know of
    this one yet; the last response is returned then.

    Raises:
        JoinRefused: the settings name no other member, or none has responded.
        StartError: the settings do not name this member.
    """
    check_first_start(config)
    urls = sorted(url for name, urls in config.initial_cluster if name != config.name for url in urls)
    if not urls:
        raise JoinRefused(
            f"--initial-cluster-state is existing, but there is no data in {config.data_dir}, and --initial-cluster "
            "names no other member: name all of them, as `raftctl member add` prints them. If this is the only member, "
            "put its --data-dir back, or restore a backup (`raftctl snapshot restore`)"
        )
    options = replica_options(config)
    request = peer_pb2.MembersRequest().SerializeToString()
    last: peer_pb2.KnownMembers | None = None
    problems = dict.fromkeys(urls, "no response")

    async def ask(url: str) -> tuple[Config, peer_pb2.KnownMembers]:
        nonlocal last
        while True:
            try:
                answer = await call(url, MEMBERS, request, timeout=options.request_seconds)
                known = last = peer_pb2.KnownMembers.FromString(answer)
            except (StatusError, OSError, DecodeError) as error:
                problem = str(error) or type(error).__name__
            else:
                spelled = await with_known_urls(config, _urls(known), 0, resolve)
                if fits(spelled, known):
                    return spelled, known
                problem = "its members differ from --initial-cluster"
            if problems[url] != problem:
                problems[url] = problem
                logger.warning("cannot join the cluster through %s yet: %s", url, problem)
            await asyncio.sleep(PAUSE_SECONDS)

    # Ask all members concurrently, so that one that does not respond cannot use up the time.
    asking = [asyncio.ensure_future(ask(url)) for url in urls]
    try:
        seconds = ASK_SECONDS + 2 * options.election_seconds
        done, _ = await asyncio.wait(asking, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in asking:
            task.cancel()
    if done:
        return next(task for task in asking if task in done).result()
    if last is None:
        reasons = "; ".join(f"{url}: {problem}" for url, problem in problems.items())
        raise JoinRefused(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs "
            f"({reasons}): start a member there, or correct --initial-cluster"
        )
    return await with_known_urls(config, _urls(last), RESOLVE_SECONDS, resolve), last


def _urls(known: peer_pb2.KnownMembers) -> list[str]:
    return [url for member in all_members(known) for url in member.peerURLs]
