"""What was observed of a cluster during a few seconds. Times are in seconds on one monotonic clock, unless stated."""

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.admin.doctor.folders import OwnFiles
from raftkv.admin.doctor.pages import MetricsPage
from raftkv.admin.doctor.tls_reports import Answer
from raftkv.client import KeyHash, Member, Status
from raftkv.protocol.tls_report import CertificateInfo

MIN_READS = 5
"""Minimum number of successful reads needed to estimate the latency of a link from the fastest one."""
NEEDS_ROOT = "only a user with the role root may request hashes"
"""The value of `Facts.unhashed` if the members have refused the user."""
_ALARM = re.compile(r"memberID:\s*(\d+)\s+alarm:\s*(\w+)")


def published_release(metrics: MetricsPage, member: int) -> tuple[str, float] | None:
    """Return the release of raftkv that a member has published, and its highest cluster version; None if unknown."""
    for labels, number in metrics.samples("raftkv_member_cluster_version"):
        if labels["member_id"] == f"{member:x}" and labels["version"]:
            return labels["version"], number
    return None


class Sample(NamedTuple):
    """A response to Status."""

    time: float
    seconds: float
    """Duration of the call, which involves no other member."""
    status: Status


class ReadProbe(NamedTuple):
    """A linearizable read."""

    seconds: float
    error: str = ""
    """Why it failed; empty if it succeeded."""


class Certificate(NamedTuple):
    """A certificate, and where it was found."""

    use: str
    """What it is for, such as "peer certificate"."""
    place: str
    """Its URL or file."""
    info: CertificateInfo


@dataclass(slots=True)
class Observation:
    """What one endpoint reported."""

    endpoint: str
    error: str = ""
    """Why the last call of Status failed; empty if it succeeded."""
    samples: list[Sample] = field(default_factory=list)
    reads: list[ReadProbe] = field(default_factory=list)
    before: MetricsPage = field(default_factory=MetricsPage)
    after: MetricsPage = field(default_factory=MetricsPage)
    """The metrics at the end. Those at the beginning are `before`."""
    unready: list[str] = field(default_factory=list)
    """Reasons for the failed checks of /readyz. `linearizable_read` is only checked at a member that is draining."""
    hash: KeyHash | None = None
    certificates: list[Certificate] = field(default_factory=list)
    """Those that its ports have presented or, failing that, that it has reported."""
    tls: Answer = field(default_factory=Answer)
    is_stranger: bool = False
    """Whether a member of another history runs in this member's place. The observation is then empty."""

    @property
    def status(self) -> Status | None:
        """The last status."""
        return self.samples[-1].status if self.samples else None

    @property
    def id(self) -> int:
        """ID of the member; 0: unknown. Falls back to /metrics, which needs no login and therefore no quorum."""
        if self.status:
            return self.status.member_id
        return next((int(labels["server_id"], 16) for labels, _ in self.after.samples("etcd_server_id")), 0)

    @property
    def own(self) -> list[CertificateInfo]:
        """The member's certificates. If there are any, it is running, even if it refuses the client."""
        return [one.info for one in self.certificates]

    @property
    def history(self) -> str:
        """The member's history ID; empty if it is unknown."""
        return next((labels["id"] for labels, _ in self.after.samples("raftkv_history")), "")

    @property
    def superseded_by(self) -> str:
        """ID of the history that supersedes the member's; empty if none does."""
        return next((labels["id"] for labels, _ in self.after.samples("raftkv_superseded_by")), "")

    @property
    def displaced(self) -> set[int]:
        """IDs of the members at whose URLs another history last answered."""
        return {int(labels["member"], 16) for labels, _ in self.after.samples("raftkv_displaced")}

    @property
    def refused(self) -> set[int]:
        """IDs of the strangers that the member has refused recently, or that have refused it."""
        return {int(labels["member"], 16) for labels, _ in self.after.samples("raftkv_strangers")}

    @property
    def responds(self) -> bool:
        """Whether the process answered /metrics or Status at the end of the observation."""
        return bool(self.after or (self.samples and not self.error))

    @property
    def absent(self) -> bool:
        """Whether a raftkv member was running without its data at the end: starting, repairing or rejoining.

        In these states, its metrics lack the member ID.
        """
        return "raftkv_member_state" in self.after and "etcd_server_id" not in self.after

    @property
    def joining(self) -> bool:
        """Whether a member of raftkv takes part in its cluster, but serves no data because it has never caught up."""
        return bool(self.after.total("raftkv_member_state", state="joining"))

    @property
    def catching_up(self) -> bool:
        """Whether a member of raftkv has its data, but serves none because it has not caught up since its start."""
        return bool(self.after.total("raftkv_member_state", state="catching-up"))

    @property
    def audit_log_blocked(self) -> bool:
        """Whether a member of raftkv takes part in its cluster, but refuses all calls because it cannot record them."""
        return bool(self.after.total("raftkv_audit_log_blocked"))

    @property
    def rejoining(self) -> bool:
        """Whether the member has lost its data, and needs a new ID."""
        return bool(self.after.total("raftkv_member_state", state="rejoining"))

    @property
    def recovering(self) -> bool:
        """Whether the member may have lost acknowledged entries, so that it does not vote normally."""
        return bool(self.after.total("raftkv_log_recovering"))

    @property
    def stalled(self) -> bool:
        """Whether the member has waited an election timeout for its disk."""
        return bool(self.after.total("raftkv_disk_stalled"))

    @property
    def missing_bytes(self) -> dict[str, float]:
        """The disk space that the member lacks, by what it is needed for."""
        return {labels["purpose"]: size for labels, size in self.after.samples("raftkv_disk_missing_bytes") if size}

    @property
    def waits_for_space(self) -> bool:
        """Whether a lack of disk space keeps the member from following the log.

        A member that lacks space only for a repair may still follow the log with its damaged store.
        """
        return bool(self.missing_bytes) and (self.absent or set(self.missing_bytes) != {"repair"})

    @property
    def drain_evidence(self) -> list[str]:
        """A line for `Finding.evidence` if the member is draining its clients; otherwise empty."""
        return ["It drains its clients to the other members."] if self.after.total("raftkv_draining_clients") else []

    @property
    def serves(self) -> bool:
        """Whether the member serves linearizable reads.

        One success in the second half of the reads is enough, because a failure may only be due to an election.
        """
        return self.responds and not self.absent and any(not read.error for read in self.reads[len(self.reads) // 2 :])

    @property
    def knows_leader(self) -> bool:
        """Whether the member followed a leader at the end, or was the leader."""
        return bool(self.status.leader_id if self.status else self.after.total("etcd_server_has_leader"))

    @property
    def published_version(self) -> str:
        """The version of raftkv that the member has published, with its cluster version; empty if it is unknown."""
        if not (found := published_release(self.after, self.id)):
            return ""
        release, cluster_version = found
        return f"raftkv {release}, which supports cluster version {cluster_version:g}"

    @property
    def is_raftkv(self) -> bool:
        """Whether the metrics are those of raftkv."""
        return "raftkv_client_connections" in self.after

    @property
    def alarms(self) -> set[tuple[int, str]]:
        """The member ID and kind of each alarm. They come from Status, because the Alarm RPC writes to the log."""
        found = _ALARM.findall(" ".join(self.status.errors)) if self.status else []
        return {(int(member), kind) for member, kind in found}

    def increase(self, name: str, **labels: str) -> float:
        """Return by how much a counter grew during the observation. Earlier incidents therefore do not count."""
        return max(0.0, self.after.total(name, **labels) - self.before.total(name, **labels)) if self.before else 0.0


class MemberFacts(NamedTuple):
    """A member, and what its endpoint reported."""

    member: Member
    seen: Observation

    @property
    def name(self) -> str:
        """The name of the member, or its ID until it has started."""
        return self.member.name or f"{self.member.id:x}"


@dataclass(slots=True)
class Facts:
    """What was observed of the whole cluster."""

    members: list[MemberFacts]
    """Ordered by name."""
    seconds: float
    """Length of the observation."""
    now: float
    """Unix time at the end of the observation."""
    unlisted: str = ""
    """Why no member list was available. Each given endpoint then stands for a member."""
    strangers: list[Observation] = field(default_factory=list)
    """What members of other histories reported."""
    stray_endpoints: list[Observation] = field(default_factory=list)
    """Given endpoints at which no member of this cluster responded."""
    own: OwnFiles = field(default_factory=OwnFiles)
    """The client's TLS files."""
    refused: bool = False
    """Whether no member serves the client, because of certificates or because authentication is off."""
    unhashed: str = ""
    """Why the hashes of the members were not requested, or not all were returned."""

    @property
    def leader(self) -> MemberFacts | None:
        """The member that leads in the highest term, if it serves reads."""
        leaders = [(one.seen.status.raft_term, one) for one in self.members if _leads(one.seen) and one.seen.status]
        highest = max((term for term, _ in leaders), default=0)
        return next((one for term, one in leaders if term == highest), None)

    def listeners(self, one: MemberFacts) -> list[MemberFacts]:
        """Return the members with a quorum that received Raft messages from `one` during the observation."""
        name, sender = "etcd_network_peer_received_bytes_total", f"{one.member.id:x}"
        return [other for other in self.members if other.seen.serves and other.seen.increase(name, From=sender)]


def _leads(seen: Observation) -> bool:
    return seen.serves and seen.status is not None and seen.status.is_leader
