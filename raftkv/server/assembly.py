"""Assembles a member from its components, for the program as well as for the simulation.

What differs between the two is passed in: the environment (`raftkv.replica.environment`), and the disk that holds the
log.
"""

from dataclasses import replace

from raftkv.raft import Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import CATCH_UP_ENTRIES, Environment, ReplicaOptions
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership, added_voter
from raftkv.replica.state.state_machine import applied_position
from raftkv.replica.wiring import Components
from raftkv.server.config import Config
from raftkv.server.datadir.identity import Identity
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log, WalContents

REQUEST_OVERHEAD_BYTES = 512 << 10
"""etcd accepts this much more than --max-request-bytes on the wire, so that it can respond with its own error."""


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
