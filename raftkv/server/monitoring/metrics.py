"""The metrics of a member, with etcd's names where etcd has the same metric.

This module keeps no counters of its own, except the number of scrapes. The replica, its stores and the servers keep
plain numbers, which are cheap to update, and `Metrics` reads them for each scrape. A few names break the conventions of
Prometheus (a counter without `_total`, a gauge with it). They are etcd's, and dashboards depend on them.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from itertools import accumulate, chain

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import Metric
from prometheus_client.utils import floatToGoString

from raftkv import ETCD_API_VERSION
from raftkv.load.connections import ConnectionBudget
from raftkv.pb import rpc_pb2
from raftkv.pb.descriptors import POOL
from raftkv.protocol.enum_names import enum_name
from raftkv.protocol.status import GO_NAMES
from raftkv.raft import Role
from raftkv.replica.runtime.timings import TransferTimings
from raftkv.replica.wiring import Components
from raftkv.server.config import Config
from raftkv.server.config.etcd_flags import ENABLED_GATES, FEATURE_GATES
from raftkv.server.monitoring.health import HealthChecks
from raftkv.store.mvcc.gaps import count_writes
from raftkv.system import resources
from raftkv.system.disk import DiskTimes
from raftkv.system.histogram import Histogram
from raftkv.system.resources import UNLIMITED
from raftkv.transport.grpc import ClientVersionCounter, Method
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.http import ServerLoad
from raftkv.transport.peer import PeerTransport

type Labels = Mapping[str, str]
type Samples = Iterable[tuple[Labels, float]]
"""Values with their labels."""
type LabelledHistograms = Iterable[tuple[Labels, Histogram]]

_ETCD_OPERATIONS = {
    "log_in": "Authenticate",
    "lease_checkpoints": "LeaseCheckpoint",
    "member_attributes": "ClusterMemberAttrSet",
}
"""etcd's names of operations where they differ from ours."""


def _by_operation(durations: Mapping[tuple[str, bool], Histogram], label: str, **others: str) -> LabelledHistograms:
    """Label the durations of operations with their names and success, as in etcd."""
    for (name, ok), seconds in durations.items():
        operation = _ETCD_OPERATIONS.get(name, name.title().replace("_", ""))
        prefix = "Auth" if name.startswith(("user_", "role_")) else ""
        yield {label: prefix + operation, "success": str(ok).lower(), **others}, seconds


def _runtime_metrics() -> CollectorRegistry:
    """Return the library's metrics of the process, of Python and of its garbage collector."""
    registry = CollectorRegistry(auto_describe=False)
    for collector in (ProcessCollector, PlatformCollector, GCCollector):
        collector(registry=registry)
    return registry


def missing_space(missing_bytes: Mapping[str, int]) -> str:
    """Return the metric for the disk space that a member lacks, by purpose."""
    samples = (({"purpose": purpose}, size) for purpose, size in missing_bytes.items())
    return gauge("raftkv_disk_missing_bytes", "Disk space to free before this member accepts data again.", samples)


def starting_metrics() -> bytes:
    """Return the metrics of a member that has no replica yet. Alerts on a missing leader apply to it as well."""
    own = (
        gauge("etcd_server_has_leader", "1 if a leader is known.", 0),
        gauge("etcd_server_is_leader", "1 if this member leads.", 0),
        gauge("etcd_server_version", "Always 1.", [({"server_version": ETCD_API_VERSION}, 1)]),
    )
    return "".join(chain(map(_library_metric, _runtime_metrics().collect()), own)).encode()


@dataclass(slots=True)
class Metrics:
    """The metrics of one member."""

    _config: Config
    _components: Components
    """The components of the replica, whose counters are read."""
    _transport: PeerTransport
    _checks: HealthChecks
    _methods: Mapping[str, Method]
    """Methods of the client port."""
    _client_versions: ClientVersionCounter
    _disk: DiskTimes
    """Times of the write-ahead log."""
    _flush_seconds: Histogram
    """Times of the store's commits."""
    _load: ServerLoad
    """Load of the client port."""
    _connections: ConnectionBudget
    _scrapes: int = 0
    _registry: CollectorRegistry = field(default_factory=_runtime_metrics)

    def render(self) -> bytes:
        """Return all metrics in Prometheus' text format 0.0.4."""
        self._scrapes += 1
        own = chain(
            *(self._raft(), self._health(), self._storage(), self._keyspace(), self._compaction()),
            *(self._watches_and_leases(), self._membership_and_auth(), self._calls(), self._limits(), self._peers()),
            _snapshots("send", "To", self._components.outgoing.sent),
            _snapshots("receive", "From", self._components.incoming.received),
            self._versions(),
            self._process(),
        )
        return "".join(chain(map(_library_metric, self._registry.collect()), own)).encode()

    def _raft(self) -> Iterator[str]:
        components, node = self._components, self._components.node
        learner = node.id not in node.conf_state.voters
        version = ETCD_API_VERSION
        yield gauge("etcd_server_has_leader", "1 if a leader is known.", bool(node.leader))
        yield gauge("etcd_server_is_leader", "1 if this member leads.", node.role is Role.LEADER)
        yield gauge("etcd_server_is_learner", "1 if this member is a learner.", learner)
        yield counter("etcd_server_leader_changes_seen_total", "Leader changes.", components.api.leadership.changes)
        yield gauge("etcd_server_proposals_committed_total", "Commit index.", node.log.commit)
        yield gauge("etcd_server_proposals_applied_total", "Applied index.", components.state.index)
        yield gauge("etcd_server_proposals_pending", "Proposals in progress.", len(components.proposals))
        yield counter("etcd_server_proposals_failed_total", "Proposals that timed out.", components.proposals.failed)
        yield counter(
            "etcd_server_heartbeat_send_failures_total", "Late heartbeats.", components.ticker.late_heartbeats
        )
        yield gauge("raftkv_log_recovering", "1 while the log may lack acknowledged entries.", node.recovering)
        yield counter("raftkv_log_losses_total", "Times that the end of the log was dropped.", node.losses)
        heartbeat_seconds = self._config.heartbeat_interval_ms / 1000
        yield gauge("raftkv_heartbeat_interval_seconds", "The value of --heartbeat-interval.", heartbeat_seconds)
        yield gauge("raftkv_disk_stalled", "Whether the disk is stalled.", int(components.node.disk.stalled))
        yield counter("etcd_server_slow_apply_total", "Slow batches of proposals.", components.timings.slow_applies)
        yield counter("etcd_server_slow_read_indexes_total", "Repeated ReadIndex rounds.", components.reads.slow_rounds)
        yield counter("etcd_server_read_indexes_failed_total", "Reads that timed out.", components.reads.failed)
        yield gauge("etcd_server_id", "Always 1.", [({"server_id": f"{node.id:x}"}, 1)])
        yield gauge("etcd_server_version", "Always 1.", [({"server_version": version}, 1)])
        yield gauge("etcd_cluster_version", "Always 1.", [({"cluster_version": version.rpartition(".")[0]}, 1)])
        applied = _by_operation(components.timings.applied, "op", version="v3")
        yield histogram("etcd_server_apply_duration_seconds", "Time to apply an operation.", applied)
        requests = _by_operation(components.timings.requests, "type")
        yield histogram("etcd_server_request_duration_seconds", "Time to serve a request.", requests)
        given = dict(self._config.feature_gates) | {"InitialCorruptCheck": self._config.initial_corrupt_check}
        gates = (
            ({"name": name, "stage": stage}, given.get(name, given.get(f"All{stage.title()}", name in ENABLED_GATES)))
            for name, stage in FEATURE_GATES.items()
        )
        yield gauge("etcd_server_feature_enabled", "1 if the feature gate is on.", gates)

    def _health(self) -> Iterator[str]:
        checks = self._checks
        yield counter("etcd_server_health_success", "Successful /health requests.", checks.health_successes)
        yield counter("etcd_server_health_failures", "Failed /health requests.", checks.health_failures)
        last = (({"type": kind, "name": name}, ok) for (kind, name), ok in checks.last.items())
        yield gauge("etcd_server_healthcheck", "1 if the last run of the check succeeded.", last)
        results = (
            ({"type": kind, "name": name, "status": status}, count)
            for (kind, name, status), count in checks.results.items()
        )
        yield counter("etcd_server_healthchecks_total", "Health checks by result.", results)

    def _storage(self) -> Iterator[str]:
        components, disk, timings = self._components, self._disk, self._components.timings
        backend, space = components.state.store.backend, components.space
        yield histogram("etcd_disk_wal_fsync_duration_seconds", "Fsyncs of the write-ahead log.", disk.syncs)
        yield histogram("etcd_disk_wal_write_duration_seconds", "Writes to the write-ahead log.", disk.writes)
        yield gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log, including zeros.", disk.written_bytes)
        yield histogram("etcd_disk_backend_commit_duration_seconds", "Commits of the store.", self._flush_seconds)
        yield histogram("etcd_disk_backend_defrag_duration_seconds", "Defragmentations.", timings.defragment)
        yield histogram("etcd_disk_backend_snapshot_duration_seconds", "Snapshots for clients.", timings.backup)
        yield histogram("etcd_mvcc_hash_duration_seconds", "Hashes of the whole history.", timings.hash)
        yield histogram("etcd_mvcc_hash_rev_duration_seconds", "Hashes up to a revision.", timings.hash_kv)
        yield gauge("etcd_disk_defrag_inflight", "1 during a defragmentation.", components.reclaimer.defragmenting)
        yield gauge("raftkv_store_damaged", "1 if a file of the store is damaged.", backend.damage is not None)
        yield missing_space(space.missing_bytes)
        yield gauge(
            "raftkv_disk_shortfall_bytes",
            "Disk space to free before this member would clear NOSPACE. An inode counts as 2 MiB.",
            [({"resource": space.scarcest}, space.shortfall_bytes)],
        )
        yield gauge("raftkv_disk_refuses_puts", "1 while the disk has no room for puts.", space.refuses_some_puts)
        held = (({"reader": name}, size) for name, size in space.held_bytes().items())
        yield gauge("raftkv_disk_held_bytes", "Dead records that open readers keep on the disk.", held)
        yield counter("raftkv_store_scrubs_total", "Completed background scrubs.", components.scrubber.scrubs)
        yield counter("raftkv_store_scrubbed_bytes_total", "Bytes read by scrubs.", components.scrubber.scrubbed_bytes)
        installing = components.node.installing
        yield gauge("etcd_server_snapshot_apply_in_progress_total", "1 while a snapshot is installed.", installing)
        used_bytes = components.state.store.used_bytes
        total_bytes = used_bytes + backend.dead_bytes
        for prefix in ("etcd_mvcc", "etcd_debugging_mvcc"):
            yield gauge(f"{prefix}_db_total_size_in_bytes", "Size in use, plus dead records.", total_bytes)
        yield gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size that the quota counts.", used_bytes)
        yield gauge("etcd_server_quota_backend_bytes", "Quota of the store.", components.api.quota.bytes)
        alarms = (
            ({"server_id": f"{one.memberID:x}", "alarm_type": enum_name(rpc_pb2.AlarmType.DESCRIPTOR, one.alarm)}, 1)
            for one in components.state.alarms.get()
        )
        yield gauge("etcd_debugging_server_alarms", "1 for each active alarm.", alarms)

    def _keyspace(self) -> Iterator[str]:
        store, counts = self._components.state.store, self._components.state.store.counts
        operations = {"put": counts.puts, "delete": counts.delete_ranges, "range": counts.ranges, "txn": counts.txns}
        for name, count in operations.items():
            for prefix in ("etcd_mvcc", "etcd_debugging_mvcc"):
                yield counter(f"{prefix}_{name}_total", f"Number of {name} operations.", count)
        yield gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", store.count((b"", None)))
        yield gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put.", counts.put_bytes)
        yield gauge("etcd_debugging_mvcc_current_revision", "Current revision.", store.revision)
        compacted = max(store.compacted_revision, 0)
        yield gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", compacted)
        retained = count_writes(store.gaps, compacted, store.revision)
        yield gauge("raftkv_retained_revisions", "Revisions since the last compaction, without skipped ones.", retained)
        ranges = (({"success": str(ok).lower()}, seconds) for ok, seconds in self._components.timings.ranges.items())
        yield histogram("etcd_server_range_duration_seconds", "Time to read a range.", ranges)

    def _compaction(self) -> Iterator[str]:
        timings, prefix = self._components.timings, "etcd_debugging_mvcc_db_compaction"
        ended = 0.0
        if timings.compacted_at is not None:
            ended = round(time.time() - (self._components.environment.clock() - timings.compacted_at))
        pauses, totals = timings.compaction_pause_ms, timings.compaction_ms
        yield counter(
            f"{prefix}_keys_total", "Versions removed by compactions.", self._components.state.store.counts.compacted
        )
        yield gauge(f"{prefix}_last", "Unix time of the end of the last compaction.", ended)
        yield histogram(f"{prefix}_pause_duration_milliseconds", "Pauses caused by a compaction.", pauses)
        yield histogram(f"{prefix}_total_duration_milliseconds", "Durations of whole compactions.", totals)

    def _watches_and_leases(self) -> Iterator[str]:
        watches, timings = self._components.api.hub.count(), self._components.timings
        leases, stored = self._components.api.leases, self._components.state.leases
        yield gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", watches.streams)
        yield gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watches.watchers)
        yield gauge("etcd_debugging_mvcc_slow_watcher_total", "Unsynced watchers.", watches.unsynced)
        yield counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", watches.events)
        yield gauge("raftkv_leases", "Number of leases.", len(self._components.state.store.leases))
        yield histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", timings.lease_ttl)
        yield counter("etcd_debugging_lease_granted_total", "Granted leases.", stored.granted_here)
        yield counter("etcd_debugging_lease_revoked_total", "Revoked leases.", stored.revoked_here)
        yield counter("etcd_debugging_lease_renewed_total", "Renewals granted as the leader.", leases.renewed)
        yield counter("etcd_debugging_server_lease_expired_total", "Expired leases.", stored.expired_here)

    def _membership_and_auth(self) -> Iterator[str]:
        changes = self._components.api.member_changes
        refused = (({"Reason": reason}, count) for reason, count in changes.not_promoted.items())
        yield counter("etcd_server_learner_promote_successes", "Promotions as the leader.", changes.promoted)
        yield counter("etcd_server_learner_promote_failures", "Promotions refused as the leader.", refused)
        earlier = self._components.state.membership.lineage(self._components.node.id).predecessors
        yield counter("raftkv_rejoins_total", "Times this member has rejoined with a new ID.", len(earlier))
        yield gauge("etcd_debugging_auth_revision", "Auth revision.", self._components.state.auth.revision)
        kinds = {"certificate": self._connections.refused_certificates, **self._components.api.authenticator.refused}
        credentials = (({"kind": kind}, count) for kind, count in kinds.items())
        yield counter("raftkv_refused_credentials_total", "Refused certificates, passwords and tokens.", credentials)

    def _versions(self) -> Iterator[str]:
        versions = self._components.state.membership.versions
        yield gauge("raftkv_cluster_version", "Cluster version in force.", versions.in_force)
        members = (
            ({"member_id": f"{member:x}", "version": version}, number)
            for member, (version, number) in versions.published.items()
        )
        yield gauge("raftkv_member_cluster_version", "Highest cluster version that each member supports.", members)

    def _calls(self) -> Iterator[str]:
        versions = (
            ({"type": kind, "client_api_version": value.decode("latin-1")}, count)
            for kind, counts in (("unary", self._client_versions.unary), ("stream", self._client_versions.streams))
            for value, count in counts.items()
        )
        yield counter("etcd_server_client_requests_total", "Calls by version of the client.", versions)
        found = [(_labels(path), method.calls) for path, method in self._methods.items()]

        def by_method(value: Callable[[MethodCounters], int]) -> list[tuple[dict[str, str], float]]:
            return [(labels, value(calls)) for labels, calls in found]

        handled = (
            ({**labels, "grpc_code": name}, calls.handled[code])
            for labels, calls in found
            for code, name in GO_NAMES.items()
        )
        yield counter("grpc_server_started_total", "Started calls.", by_method(lambda calls: calls.started))
        yield counter("grpc_server_handled_total", "Completed calls by status code.", handled)
        yield counter("grpc_server_msg_received_total", "Messages received.", by_method(lambda calls: calls.received))
        yield counter("grpc_server_msg_sent_total", "Messages sent.", by_method(lambda calls: calls.sent))
        durations = [(labels, calls.durations) for labels, calls in found if calls.durations is not None]
        if durations:
            yield histogram("grpc_server_handling_seconds", "Durations of calls.", durations)
        received_bytes = sum(calls.received_bytes for _, calls in found)
        sent_bytes = sum(calls.sent_bytes for _, calls in found)
        yield counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from clients.", received_bytes)
        yield counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.", sent_bytes)

    def _limits(self) -> Iterator[str]:
        load, hub = self._load, self._components.api.hub
        refused_calls = load.memory.refused_calls + hub.rejected
        yield gauge("raftkv_client_connections", "Client connections.", load.connections)
        yield gauge("raftkv_client_streams", "Open streams of clients.", load.streams)
        watch_bytes = hub.memory.watcher_bytes + hub.memory.queued_bytes
        yield gauge("raftkv_watch_bytes", "Bytes of watchers and their queues.", watch_bytes)
        inflight_bytes = load.memory.client_bytes - watch_bytes
        yield gauge("raftkv_inflight_bytes", "Bytes of connections, requests and responses.", inflight_bytes)
        api, limit = self._components.api, max(0, self._config.memory_limit_bytes)
        yield gauge("raftkv_memory_limit_bytes", "Memory from which the budget is derived; 0: no limit.", limit)
        yield gauge(
            "raftkv_memory_budget_bytes", "Memory for any use, without the reserve.", load.memory.limits.max_bytes
        )
        yield gauge("raftkv_memory_used_bytes", "Memory that is counted in the budget.", load.memory.used_bytes)
        fragmented = load.memory.is_fragmented()
        yield gauge("raftkv_memory_fragmented", "1 while memory that is not counted causes refusals.", fragmented)
        yield gauge("raftkv_reads_waiting_for_memory", "Reads that wait for memory.", api.scheduler.waiting_for_memory)
        yield gauge("raftkv_index_bytes", "Estimated memory of keys, versions and leases.", api.quota.index_bytes)
        limit = api.quota.max_index_bytes if api.quota.max_index_bytes < UNLIMITED else 0
        yield gauge("raftkv_index_limit_bytes", "Size of the index at which puts are refused; 0: no limit.", limit)
        yield counter("raftkv_refused_calls_total", "Calls and watchers refused by limits.", refused_calls)
        evictions = self._connections.evictor.evictions
        yield counter("raftkv_refused_connections_total", "Connections and watch streams closed by limits.", evictions)

    def _peers(self) -> Iterator[str]:
        transport, own = self._transport, f"{self._components.node.id:x}"
        peers = {peer: f"{peer:x}" for peer in transport.connected}

        def by_pair(values: Mapping[int, float]) -> list[tuple[dict[str, str], float]]:
            return [({"Local": own, "Remote": name}, values[peer]) for peer, name in peers.items()]

        def by_peer(label: str, values: Mapping[int, float]) -> list[tuple[dict[str, str], float]]:
            return [({label: name}, values[peer]) for peer, name in peers.items()]

        sent, received = by_peer("To", transport.sent_bytes), by_peer("From", transport.received_bytes)
        failed, malformed = by_peer("To", transport.failures), by_peer("From", transport.malformed)
        round_trips = (({"To": name}, transport.round_trips[peer]) for peer, name in peers.items())
        prefix = "etcd_network"
        yield gauge(f"{prefix}_active_peers", "1 if there is a stream to the peer.", by_pair(transport.connected))
        yield gauge(f"{prefix}_known_peers", "Always 1.", by_pair(dict.fromkeys(peers, 1)))
        yield counter(f"{prefix}_disconnected_peers_total", "Lost streams.", by_pair(transport.disconnections))
        yield counter(f"{prefix}_peer_received_failures_total", "Malformed messages.", malformed)
        yield counter(f"{prefix}_peer_sent_bytes_total", "Bytes sent.", sent)
        yield counter(f"{prefix}_peer_received_bytes_total", "Bytes received.", received)
        yield counter(f"{prefix}_peer_sent_failures_total", "Streams that ended.", failed)
        yield histogram(f"{prefix}_peer_round_trip_time_seconds", "Round-trip times of pings.", round_trips)
        unsent = by_peer("To", transport.unsent_bytes)
        yield gauge("raftkv_peer_unsent_bytes", "Size of the entries that wait for the link.", unsent)
        authenticator = transport.authenticator
        strangers = [({"member": f"{member:x}"}, 1) for member in authenticator.strangers()]
        yield gauge("raftkv_history", "Always 1. The label is the history ID.", [({"id": authenticator.history}, 1)])
        successor = self._components.api.standing.successor
        others = [({"id": successor.history}, 1)] if successor else []
        yield gauge("raftkv_superseded_by", "1 for the history that supersedes this member's.", others)
        displaced = [({"member": f"{one:x}"}, 1) for one in self._components.api.standing.displaced]
        yield gauge("raftkv_displaced", "1 for a member at whose URL another history last answered.", displaced)
        yield gauge("raftkv_strangers", "1 for a member of another history that calls or refuses this one.", strangers)
        yield counter("raftkv_refused_strangers_total", "Calls from other histories.", authenticator.refused_strangers)

    def _process(self) -> Iterator[str]:
        yield gauge("os_fd_limit", "Maximum number of open files.", resources.file_limit())
        with contextlib.suppress(OSError):
            yield gauge("os_fd_used", "Number of open files.", len(resources.descriptors()))
        max_bytes = resources.address_space_limit() or 2.0**64
        yield gauge("process_virtual_memory_max_bytes", "Maximum amount of virtual memory.", max_bytes)
        scrapes = [({"code": "200"}, self._scrapes), ({"code": "500"}, 0), ({"code": "503"}, 0)]
        yield counter("promhttp_metric_handler_requests_total", "Scrapes by HTTP status.", scrapes)
        yield gauge("promhttp_metric_handler_requests_in_flight", "Scrapes in progress.", 1)


def _snapshots(direction: str, label: str, peers: Mapping[int, TransferTimings]) -> Iterator[str]:
    """Return the metrics of the snapshots sent to other members, or received from them."""
    found = [({label: f"{peer:x}"}, timings) for peer, timings in peers.items()]
    name = f"etcd_network_snapshot_{direction}"
    yield counter(f"{name}_success", "Successful transfers.", ((labels, one.successes) for labels, one in found))
    yield counter(f"{name}_failures", "Failed transfers.", ((labels, one.failures) for labels, one in found))
    yield gauge(f"{name}_inflights_total", "Transfers in progress.", ((labels, one.under_way) for labels, one in found))
    seconds = ((labels, one.seconds) for labels, one in found)
    yield histogram(f"{name}_total_duration_seconds", "Times until a snapshot was installed.", seconds)


@cache
def _labels(path: str) -> dict[str, str]:
    """Return the labels of a method. The type is the declared one; some methods are served as another type."""
    _, service, name = path.split("/")
    try:
        method = POOL.FindMethodByName(f"{service}.{name}")
        kinds = ("unary", "server_stream", "client_stream", "bidi_stream")
        kind = kinds[2 * method.client_streaming + method.server_streaming]
    except KeyError:
        # Server reflection is also served under its v1 name, which has no descriptor here.
        kind = "bidi_stream"
    return {"grpc_type": kind, "grpc_service": service, "grpc_method": name}


# The text format of Prometheus, exactly as Go's client library writes it, because scripts parse etcd's metrics. The
# writer of `prometheus_client` prints 1 as 1.0, rejects counters without `_total` in their names, and takes three times
# as long.


def gauge(name: str, text: str, value: float | Samples) -> str:
    """Return a gauge with one value, or with several labelled ones."""
    return _family(name, "gauge", text, _samples(name, value))


def counter(name: str, text: str, value: float | Samples) -> str:
    """Return a counter with one value, or with several labelled ones."""
    return _family(name, "counter", text, _samples(name, value))


def histogram(name: str, text: str, value: Histogram | LabelledHistograms) -> str:
    """Return a metric for one histogram, or for several labelled ones."""
    samples: list[tuple[str, Labels, float]] = []
    for labels, one in [({}, value)] if isinstance(value, Histogram) else value:
        for bound, count in zip((*one.bounds, float("inf")), accumulate(one.counts), strict=True):
            samples.append((f"{name}_bucket", {**labels, "le": _number(bound)}, count))
        samples += [(f"{name}_count", labels, count), (f"{name}_sum", labels, one.total)]
    return _family(name, "histogram", text, samples)


def _library_metric(metric: Metric) -> str:
    """Return a metric of `prometheus_client`."""
    # Name a counter after its first sample, because the library strips `_total` from `metric.name`.
    name = metric.samples[0].name if metric.type == "counter" and metric.samples else metric.name
    samples = ((sample.name, sample.labels, sample.value) for sample in metric.samples)
    return _family(name, metric.type, metric.documentation, samples)


def _samples(name: str, value: float | Samples) -> Iterable[tuple[str, Labels, float]]:
    return ((name, labels, one) for labels, one in ([({}, value)] if isinstance(value, (int, float)) else value))


def _family(name: str, kind: str, text: str, samples: Iterable[tuple[str, Labels, float]]) -> str:
    lines = [f"# HELP {name} {text}\n# TYPE {name} {kind}\n"]
    for sample, labels, value in samples:
        found = ",".join([f'{label}="{_escape(labels[label])}"' for label in sorted(labels)])
        lines.append(f"{sample}{found and f'{{{found}}}'} {_number(value)}\n")
    return "".join(lines)


def _escape(value: str) -> str:
    return value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def _number(value: float) -> str:
    """Format a number as Go does: 1, 0.5, 1.5e+06."""
    return str(floatToGoString(value)).removesuffix(".0")  # type: ignore[no-untyped-call]
