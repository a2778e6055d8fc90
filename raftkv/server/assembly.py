"""Assembles a member from its components, for the program as well as for the simulation.

What differs between the two is passed in: the environment (`raftkv.replica.environment`), and the disk that holds the
log.
"""

import asyncio
import logging
from dataclasses import replace
from functools import partial

from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol import cluster_version
from raftkv.protocol.status import StatusError
from raftkv.raft import Entry, EntryKind, HardState, RaftConfig, RaftNode, Role
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import CATCH_UP_ENTRIES, Environment, ReplicaOptions
from raftkv.replica.members.replacement import has_healthy_majority
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership, added_voter
from raftkv.replica.state.state_machine import applied_position
from raftkv.replica.wiring import Components
from raftkv.server.config import Config
from raftkv.server.datadir.identity import Identity
from raftkv.store.auth import MEMBER
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log, WalContents

logger = logging.getLogger(__name__)

REQUEST_OVERHEAD_BYTES = 512 << 10
"""etcd accepts this much more than --max-request-bytes on the wire, so that it can respond with its own error."""
CONFIRM_SECONDS = 0.5
"""Shortest time between two proposals that confirm a cluster version."""
PUBLISH_RETRY_SECONDS = 1.0


def replica_options(config: Config) -> ReplicaOptions:
    """Return the options of a replica with these settings."""
    return ReplicaOptions(
        tick_seconds=config.heartbeat_interval_ms / 1000,
        election_ticks=max(2, round(config.election_timeout_ms / config.heartbeat_interval_ms)),
        bcrypt_cost=config.bcrypt_cost,
        quota_bytes=config.quota_backend_bytes,
        watch_fragment_bytes=config.max_request_bytes + REQUEST_OVERHEAD_BYTES,
        slow_request_seconds=config.warning_apply_duration_seconds,
        snapshot_count=config.snapshot_count,
        catch_up_entries=config.snapshot_catchup_entries,
        strict_reconfig_check=config.strict_reconfig_check,
        max_learners=config.max_learners,
    )


def assemble(
    identity: Identity,
    wal: Log,
    contents: WalContents | None,
    store: Store,
    membership: Membership,
    environment: Environment,
    options: ReplicaOptions,
    raft_config: RaftConfig | None = None,
) -> Replica:
    """Build a replica from an open log and store. The caller starts it.

    Args:
        wal: the log, open for writing.
        contents: what the log held when it was opened; None for a new log.
        store: the open store. Entries are applied from where it has stopped.
        membership: the members recorded in `store`.
        environment: the replica's network, threads, clock and random numbers.
        options: the replica's timeouts and limits; see `replica_options`.
        raft_config: lets the simulation vary Raft's limits. Real members use the default.
    """
    if raft_config is None:
        raft_config = RaftConfig(id=identity.member_id, random=environment.rng, election_ticks=options.election_ticks)
        # Raft drops proposals beyond this size, so keep it above that at which a small member delays them.
        uncommitted_bytes = 2 * environment.memory.limits.log_bytes
        raft_config = replace(
            raft_config,
            fetches_entries=options.catch_up_entries >= CATCH_UP_ENTRIES,
            max_inflight_bytes=min(raft_config.max_inflight_bytes, environment.memory.limits.window_bytes),
            max_early_bytes=min(raft_config.max_early_bytes, environment.memory.limits.window_bytes),
            max_uncommitted_bytes=min(raft_config.max_uncommitted_bytes, uncommitted_bytes),
        )
    found = contents or WalContents(b"")
    term, voted_for, commit = found.hard_state
    snapshot_index, snapshot_term, _ = found.snapshot
    before = [conf_state for index, conf_state in membership.points if index <= snapshot_index]
    node = RaftNode(
        raft_config,
        before[-1] if before else membership.conf_state,
        HardState(term=term, voted_for=voted_for, commit=commit, losses=found.losses, recovering=found.recovering),
        [Entry(term, index, EntryKind(kind), data) for term, index, kind, data in found.entries],
        snapshot_index=snapshot_index,
        snapshot_term=snapshot_term,
        applied=applied_position(store.backend).index,
        added_voter=added_voter,
    )
    for index, conf_state in membership.points:
        if index > snapshot_index:
            # The store has already applied this membership change, so replaying the log will not pass it to Raft.
            node.apply_conf_state(conf_state, index)
    headers = HeaderEncoder(identity.cluster_id, identity.member_id)
    return Replica(
        Components(
            node=node,
            wal=wal,
            store=store,
            membership=membership,
            headers=headers,
            environment=environment,
            options=replace(options, history=identity.history),
        )
    )


def known_members(replica: Replica) -> peer_pb2.KnownMembers:
    """Return the members as a replica describes them to one that starts."""
    return peer_pb2.KnownMembers(
        changed_at=replica.state.membership.changed_at,
        members=replica.state.membership.members,
        initial_members=replica.state.membership.initial_members,
        lineages=replica.state.membership.lineages.values(),
        leading=replica.node.role is Role.LEADER,
        cluster_version=replica.state.membership.versions.in_force,
        healthy_majority=has_healthy_majority(replica.node),
        awaited=_awaited_newcomers(replica),
        removed=sorted(replica.state.membership.removed),
    )


def _awaited_newcomers(replica: Replica) -> list[rpc_pb2.Member]:
    """Return the voters that have never started, if this member's election lacks only their votes.

    The result includes a voter whose addition is in the log but not yet applied. Such a voter learns its ID only when
    the election cannot succeed without it, because a leader could still replace that entry, and the new member would be
    left with an ID that the cluster does not know (docs/design.md#a-shortened-log).
    """
    awaited, log = replica.node.awaited_votes(), replica.node.log
    if not awaited:
        return []
    unapplied = log.slice(log.applied + 1, log.last_index + 1)
    added = [log_pb2.ConfChange.FromString(one.data).add for one in unapplied if one.kind is EntryKind.CONF_CHANGE]
    members = {one.ID: one for one in (*added, *replica.state.membership.members)}
    newcomers = [one for one in members.values() if one.ID in awaited and not one.name]
    return newcomers if len(newcomers) == len(awaited) else []


def _above_base(number: int) -> int:
    """Return a cluster version as log entries carry it: 0 stands for the base version."""
    return 0 if number == cluster_version.BASE_VERSION else number


async def _agree_on_history(replica: Replica) -> None:
    """Let a restored member propose candidates until the winner is durable in its log's identity."""
    founding = replica.components.founding
    while founding.delays_name:
        await replica.api.leadership.wait()
        try:
            # Once the winner is known, the proposal is empty. Its entry follows the identity to the disk.
            attributes = log_pb2.MemberAttributes(history=founding.candidate())
            await replica.api.consensus.propose("member_attributes", attributes.SerializeToString())
        except StatusError as error:
            logger.warning("could not agree on the ID of the restored history yet: %s", error.message)
            await asyncio.sleep(PUBLISH_RETRY_SECONDS)
        else:
            await replica.until(partial(_is_durable, replica, replica.state.index))


def _is_durable(replica: Replica, index: int) -> bool:
    return replica.node.log.durable >= index


async def publish(config: Config, replica: Replica, version: str = "") -> None:
    """Publish this member's name, client URLs, release and cluster version: retry until they have been applied."""
    await _agree_on_history(replica)
    attributes = log_pb2.MemberAttributes(
        member_id=replica.node.id,
        name=config.name,
        client_urls=config.advertise_client_urls,
        version=version,
        history=replica.components.founding.candidate(),
        cluster_version=_above_base(cluster_version.SUPPORTED_VERSION),
    )
    while True:
        await replica.api.leadership.wait()
        try:
            await replica.api.consensus.propose("member_attributes", attributes.SerializeToString())
        except StatusError as error:
            logger.warning("could not publish this member's name yet: %s", error.message)
            await asyncio.sleep(PUBLISH_RETRY_SECONDS)
        else:
            return


async def confirm_cluster_versions(replica: Replica) -> None:
    """Propose this member's confirmation of each higher cluster version that all members have published.

    Call this after `publish`. It returns once the highest version that this release supports is in force.
    """
    member, state = replica.node.id, replica.state
    versions = state.membership.versions

    def is_done() -> bool:
        return versions.in_force >= cluster_version.SUPPORTED_VERSION

    def is_awaited() -> bool:
        # Never confirm a version that this release lacks. After a downgrade, the log may still apply a higher version
        # that this member published before it restarted.
        return versions.awaits(member, state.term) and versions.offered <= cluster_version.SUPPORTED_VERSION

    while True:
        await replica.until(lambda: is_done() or is_awaited(), lazy=True)
        if is_done():
            return
        confirmation = log_pb2.ClusterVersionConfirmation(member_id=member, cluster_version=versions.offered)
        try:
            await replica.api.consensus.propose(
                "cluster_version_confirmation", confirmation.SerializeToString(), MEMBER
            )
        except StatusError as error:
            logger.info("could not confirm cluster version %d yet: %s", confirmation.cluster_version, error.message)
        await asyncio.sleep(CONFIRM_SECONDS)
