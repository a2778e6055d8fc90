"""The rules of `raftctl doctor`, applied to invented observations.

Guarantees: honest-doctor.
"""

import re
from dataclasses import replace
from typing import Any

import pytest

from raftkv.admin.doctor.culprits import with_culprits
from raftkv.admin.doctor.facts import Certificate, Facts, MemberFacts, Observation, ReadProbe, Sample
from raftkv.admin.doctor.folders import OwnFiles
from raftkv.admin.doctor.histories import separate_strangers
from raftkv.admin.doctor.network import PINGS
from raftkv.admin.doctor.pages import MetricsPage
from raftkv.admin.doctor.remedies import Remedy
from raftkv.admin.doctor.report import Finding
from raftkv.admin.doctor.rules import judge
from raftkv.admin.doctor.tls_reports import Answer
from raftkv.admin.top import Load, Top
from raftkv.backup.archiver import Problem
from raftkv.client import Member, Status
from raftkv.client._core.causes import NO_RESPONSE
from raftkv.client._core.cluster import KeyHash
from raftkv.pb import rpc_pb2
from raftkv.protocol.drain import DRAIN_MESSAGE
from raftkv.protocol.tls_report import CertificateInfo
from tests.support.paths import ROOT
from tests.support.remedies import remedies_in
from tests.unit.admin.doctor.followed import CODES, followed

NOW, DAY, GIB = 1e9, 86400, 1 << 30
SYNCS = "etcd_disk_wal_fsync_duration_seconds"
CHANGES = "etcd_server_leader_changes_seen_total"


class HealthyCluster:
    """A healthy cluster of m1, m2 and so on, which m1 leads. Tests change it."""

    def __init__(self, size: int = 3, *, raftkv: bool = True) -> None:
        self.numbers = range(1, size + 1)
        self.members = {
            n: Member(n, f"m{n}", [f"http://m{n}:2380"], [f"http://m{n}:2379"], False) for n in self.numbers
        }
        self.seen = {n: Observation(f"m{n}:2379", reads=[ReadProbe(0.002)] * 7) for n in self.numbers}
        self.metrics: dict[int, dict[str, tuple[float, float]]] = {n: {} for n in self.numbers}
        self.others: dict[str, Any] = {}
        for n in self.numbers:
            response = rpc_pb2.StatusResponse(
                header={"member_id": n, "revision": 50},
                leader=1,
                raftTerm=2,
                raftIndex=60,
                raftAppliedIndex=60,
                dbSize=1 << 20,
                dbSizeInUse=1 << 20,
                dbSizeQuota=2 * GIB,
                version="3.7.0",
            )
            self.seen[n].samples = [Sample(tick / 2, 0.001, Status.of(response)) for tick in range(7)]
            self.seen[n].hash = KeyHash(hash=7, revision=50, compact_revision=-1)
            self.metric(n, f'etcd_server_id{{server_id="{n:x}"}}', 1)
            self.metric(n, "process_start_time_seconds", NOW - DAY)
            self.metric(n, CHANGES, 1)
            if raftkv:
                self.metric(n, "raftkv_client_connections", 1)
            for peer in set(self.numbers) - {n}:
                self.metric(n, _received(peer), 100, 200)

    def metric(self, n: int, name: str, before: float, after: float | None = None) -> None:
        self.metrics[n][name] = before, before if after is None else after

    def status(self, n: int, **fields: Any) -> None:
        self.seen[n].samples = [one._replace(status=replace(one.status, **fields)) for one in self.seen[n].samples]

    def progress(self, n: int, indexes: list[int]) -> None:
        self.seen[n].samples = [
            one._replace(status=replace(one.status, raft_index=index, raft_applied_index=index))
            for one, index in zip(self.seen[n].samples, indexes, strict=True)
        ]

    def syncs(self, n: int, earlier: list[float], during: list[float]) -> None:
        both = (earlier, earlier + during)
        self.metric(n, f"{SYNCS}_count", *map(len, both))
        self.metric(n, f"{SYNCS}_sum", *map(sum, both))
        for bound in (0.016, 0.064, 0.512):
            counts = (sum(one <= bound for one in some) for some in both)
            self.metric(n, f'{SYNCS}_bucket{{le="{bound}"}}', *counts)

    def place(self, *positions: float) -> None:
        """Put the members on a line, on which distances are round trips in seconds."""
        for n, here in enumerate(positions, start=1):
            trips = [abs(here - there) for there in positions]
            self.seen[n].reads = [ReadProbe(0.001 + sorted(trips)[len(trips) // 2])] * 7
            for peer in set(self.numbers) - {n}:
                for bound in [*(0.0001 * 2**power for power in range(16)), "+Inf"]:
                    self.metric(n, f'{PINGS}_bucket{{To="{peer}",le="{bound}"}}', int(trips[peer - 1] <= float(bound)))

    def mute(self, n: int) -> None:
        for other in set(self.numbers) - {n}:
            if self.metrics[other]:
                self.metric(other, _received(n), 100)

    def hide(self, n: int, error: str = "connection refused") -> None:
        self.seen[n], self.metrics[n] = Observation(f"m{n}:2379", error), {}

    def kill(self, n: int, error: str = "connection refused") -> None:
        self.hide(n, error)
        self.mute(n)

    def isolate(self, n: int) -> None:
        self.mute(n)
        self.status(n, leader_id=0)
        self.seen[n].reads = [ReadProbe(0.001, "etcdserver: no leader")] * 7

    def facts(self) -> Facts:
        for n, seen in self.seen.items():
            texts = ("".join(f"{name} {pair[i]}\n" for name, pair in self.metrics[n].items()) for i in (0, 1))
            seen.before, seen.after = map(MetricsPage, texts)
        facts = Facts([MemberFacts(self.members[n], self.seen[n]) for n in self.numbers], 3.0, NOW, **self.others)
        separate_strangers(facts, list(self.seen.values()))
        return facts

    def findings(self) -> list[Finding]:
        found = judge(self.facts()).findings
        assert {one.code for one in found} <= CODES
        assert not {(one.code, remedy) for one in found for remedy in remedies_in(one.advice)} - followed()
        return found

    def found(self) -> list[str]:
        return [" ".join([one.severity, one.code, *one.members]) for one in self.findings()]


def _received(sender: int) -> str:
    return f'etcd_network_peer_received_bytes_total{{From="{sender:x}"}}'


@pytest.fixture
def world() -> HealthyCluster:
    return HealthyCluster()


@pytest.mark.parametrize(
    ("size", "dead", "tolerated"), [(1, 0, 0), (2, 0, 0), (3, 0, 1), (3, 1, 0), (4, 0, 1), (5, 0, 2), (5, 1, 1)]
)
def test_tolerated_failures(size: int, dead: int, tolerated: int) -> None:
    world = HealthyCluster(size)
    if dead:
        world.kill(size)
    report = judge(world.facts())
    assert (report.health, report.tolerated_failures) == ("warning" if dead else "healthy", tolerated)
    assert len(report.findings) == dead


@pytest.mark.parametrize(
    ("urls", "reported"),
    [
        (["http://localhost:2379"], True),
        (["unix:///data/embed/client.sock", "http://127.0.0.1:2379"], False),
        (["https://balancer:2379"], False),
    ],
)
def test_only_embedded_members_may_share_a_loopback_url(world: HealthyCluster, urls: list[str], reported: bool) -> None:
    for number in (1, 2):
        world.members[number] = replace(world.members[number], client_urls=urls)
    assert world.found() == ["warning unreachable m1 m2"] * reported


def test_a_learner_is_no_problem_and_no_voter() -> None:
    world = HealthyCluster(4)
    world.members[4] = replace(world.members[4], is_learner=True)
    world.seen[4].reads = [ReadProbe(0, "etcdserver: rpc not supported for learner")] * 7
    assert world.found() == ["note learner m4"]
    report = judge(world.facts())
    assert (report.health, report.voters, report.working_voters) == ("healthy", 3, 3)


def test_mixed_versions_of_raftkv(world: HealthyCluster) -> None:
    def publish(n: int, version: str, number: int) -> None:
        world.metric(n, f'raftkv_member_cluster_version{{member_id="{n:x}",version="{version}"}}', number)
        world.metric(n, "raftkv_cluster_version", 1)

    publish(1, "1.0.0", 1)
    publish(2, "1.0.0", 1)
    assert world.found() == []
    hidden, world.metrics[3] = world.metrics[3], {}
    assert "note versions" not in world.found()
    world.metrics[3] = hidden
    publish(3, "1.1.0", 2)
    assert world.found() == ["note versions"]
    assert list(world.findings()[0].evidence[2:]) == [
        "m3 runs raftkv 1.1.0, which supports cluster version 2.",
        "Cluster version 1 is in force.",
    ]


@pytest.mark.parametrize(("error", "code"), [("connection refused", "down"), ("no response", "unresponsive")])
def test_a_silent_member(world: HealthyCluster, error: str, code: str) -> None:
    world.kill(3, error)
    assert world.found() == [f"warning {code} m3"]
    assert world.findings()[0].commands == [
        "raftctl member remove 3",
        "raftctl member add m3 --learner --peer-urls http://m3:2380",
    ]


def test_a_member_behind_a_firewall_still_counts(world: HealthyCluster) -> None:
    world.hide(3, "no response")
    assert world.found() == ["warning unreachable m3"]
    assert judge(world.facts()).tolerated_failures == 1


def test_a_follower_that_only_the_hidden_leader_could_hear_is_not_called_down(world: HealthyCluster) -> None:
    """This is the view through a tunnel to one follower."""
    world.hide(1)
    world.kill(3)
    assert world.found() == ["warning unreachable m1", "warning unreachable m3"]
    assert "remove" not in str(world.findings())
    assert judge(world.facts()).tolerated_failures == 0


def test_one_endpoint_without_a_member_list_does_not_prove_a_lost_quorum() -> None:
    """A member that is being repaired has no member list, while the others may be healthy."""
    world = HealthyCluster(1)
    world.hide(1, "raftkv: this member is being repaired")
    world.metric(1, 'raftkv_member_state{state="repairing"}', 1)
    world.others["unlisted"] = "raftkv: use another member"
    assert world.found() == ["critical no-quorum", "critical repairing m1"]
    report = str(judge(world.facts()))
    assert "The cluster has no quorum" not in report
    assert "restore" not in report


def test_no_replacement_is_suggested_without_a_member_list(world: HealthyCluster) -> None:
    world.kill(3)
    world.members[3] = Member(0, "m3:2379", [], ["http://m3:2379"], False)
    world.others["unlisted"] = "etcdserver: request timed out"
    assert [(one.severity, one.code, one.commands) for one in world.findings()] == [("warning", "down", [])]


def test_a_member_that_dies_during_the_observation_does_not_count(world: HealthyCluster) -> None:
    facts = world.facts()
    world.seen[3].error, world.seen[3].after = "connection refused", MetricsPage()
    report = judge(facts)
    assert ([one.code for one in report.findings], report.tolerated_failures) == (["down"], 0)


def test_a_member_that_never_started(world: HealthyCluster) -> None:
    world.kill(3, "")
    world.members[3] = replace(world.members[3], name="", client_urls=[])
    assert world.found() == ["warning not-started 3"]


@pytest.mark.parametrize("stranger", ["leads", "has no leader", "is not reached"])
def test_a_stranger_is_no_voter_no_leader_and_has_no_other_finding(world: HealthyCluster, stranger: str) -> None:
    for n in (1, 2):
        world.metric(n, 'raftkv_history{id="founded-1"}', 1)
        world.metric(n, 'raftkv_strangers{member="3"}', 1)
    world.metric(3, 'raftkv_history{id="forced-1"}', 1)
    world.status(3, leader_id=3, raft_term=9)
    world.seen[3].hash = KeyHash(hash=8, revision=50, compact_revision=-1)
    {"leads": world.mute, "has no leader": world.isolate, "is not reached": world.kill}[stranger](3)
    assert world.found() == [f"{'critical' if stranger == 'leads' else 'warning'} strangers m3"]
    report = judge(world.facts())
    assert (report.working_voters, report.tolerated_failures) == (2, 0)
    assert [one.role for one in report.members] == ["leader", "follower", ""]
    assert [one.state for one in report.members] == ["healthy", "healthy", "strangers"]


@pytest.mark.parametrize("asked", ["the superseded side", "the side that serves"])
def test_a_superseded_history_is_no_split_brain_and_needs_no_restore(world: HealthyCluster, asked: str) -> None:
    old = (1, 2) if asked == "the superseded side" else (3,)
    for n in (1, 2, 3):
        world.metric(n, f'raftkv_history{{id="{"founded" if n in old else "forced"}-1"}}', 1)
    for n in old:
        world.metric(n, 'raftkv_superseded_by{id="forced-1"}', 1)
        world.seen[n].reads = [ReadProbe(0.0, "this member is superseded")]
    assert world.found() == ["critical superseded m1 m2" if len(old) == 2 else "critical superseded m3"]


@pytest.mark.parametrize("other", ["serves", "is not examined", "is superseded", "is gone"])
def test_the_side_that_serves_is_offered_only_if_there_is_one(world: HealthyCluster, other: str) -> None:
    for n in (1, 2):
        world.metric(n, 'raftkv_history{id="founded-1"}', 1)
        world.metric(n, 'raftkv_superseded_by{id="forced-1"}', 1)
        if other != "is gone":
            world.metric(n, 'raftkv_strangers{member="3"}', 1)
    world.metric(3, f'raftkv_history{{id="{"founded-2" if other == "is superseded" else "forced-1"}"}}', 1)
    if other == "is superseded":
        world.metric(3, 'raftkv_superseded_by{id="founded-1"}', 1)
    elif other != "serves":
        world.kill(3)
    advice = [one.advice for one in judge(world.facts()).findings if one.code == "superseded"]
    assert {"the side that serves" in one for one in advice} == {other in ("serves", "is not examined")}
    assert all("remove member/wal/superseded-*" in one for one in advice)


def test_two_forced_members_beside_a_superseded_history_are_a_split_brain(world: HealthyCluster) -> None:
    world.metric(1, 'raftkv_history{id="founded-1"}', 1)
    world.metric(1, 'raftkv_superseded_by{id="forced-2"}', 1)
    for n in (2, 3):
        world.metric(n, f'raftkv_history{{id="forced-{n}"}}', 1)
        world.status(n, leader_id=n)
    found = {one.code: one.summary for one in judge(world.facts()).findings}
    assert "superseded" in found
    assert found["strangers"].startswith("Split brain: 2 histories")


@pytest.mark.parametrize("state", ["serves", "has no quorum", "is superseded"])
def test_a_member_with_the_data_of_another_history_is_not_to_be_started(world: HealthyCluster, state: str) -> None:
    world.metric(1, 'raftkv_displaced{member="3"}', 1)
    world.kill(3)
    if state == "has no quorum":
        world.kill(2)
        world.isolate(1)
    elif state == "is superseded":
        world.metric(1, 'raftkv_superseded_by{id="forced-1"}', 1)
    (found,) = (one for one in judge(world.facts()).findings if one.members == ["m3"])
    assert found.code == ("down" if state == "is superseded" else "displaced")
    assert state == "is superseded" or ("remove" in str(found.commands)) == (state == "serves")


@pytest.mark.parametrize("error", ["connection refused", NO_RESPONSE])
@pytest.mark.parametrize(
    "sign",
    ['raftkv_superseded_by{id="forced-1"}', 'raftkv_strangers{member="9"}', 'raftkv_displaced{member="2"}', "stranger"],
)
def test_nothing_is_to_be_started_or_restored_beside_another_history(
    world: HealthyCluster, sign: str, error: str
) -> None:
    """m3 may have been forced too, or may give the old history its quorum back."""
    world.metric(1, 'raftkv_history{id="founded-1"}', 1)
    world.isolate(1)
    world.kill(3, error)
    if sign == "stranger":
        world.metric(2, 'raftkv_history{id="restored-1"}', 1)
    else:
        world.metric(1, sign, 1)
        world.kill(2)
    findings = [
        one for one in judge(world.facts()).findings if one.code not in ("superseded", "strangers", "displaced")
    ]
    assert {one.advice for one in findings if one.severity != "note"} == {Remedy.CHOOSE_HISTORY.value}


def test_a_member_still_counts_if_a_stranger_has_its_id(world: HealthyCluster) -> None:
    world.metric(1, 'raftkv_history{id="restored-1"}', 1)
    world.metric(1, 'raftkv_strangers{member="3"}', 1)
    world.hide(3)
    assert world.found() == ["warning strangers", "warning unreachable m3"]
    assert judge(world.facts()).working_voters == 3


def test_an_isolated_member_is_not_also_lagging(world: HealthyCluster) -> None:
    world.isolate(3)
    world.progress(3, [10] * 7)
    assert world.found() == ["warning isolated m3"]


def test_a_deposed_leader_that_does_not_know_it_yet(world: HealthyCluster) -> None:
    world.isolate(3)
    world.status(3, leader_id=3, raft_term=1)
    assert world.found() == ["warning isolated m3"]
    assert [one.role for one in judge(world.facts()).members].count("leader") == 1


def test_without_a_quorum_no_removal_is_suggested(world: HealthyCluster) -> None:
    world.kill(1)
    world.kill(2)
    world.isolate(3)
    assert world.found() == ["critical no-quorum", "critical down m1", "critical down m2"]
    assert "remove" not in str(world.findings())
    assert judge(world.facts()).tolerated_failures is None


@pytest.mark.parametrize("code", ["not-started", "differs", "full"])
def test_only_a_cluster_with_a_quorum_is_told_to_remove_a_member(world: HealthyCluster, code: str) -> None:
    """Without one, the removal cannot be committed."""
    if code == "differs":
        world.seen[3].hash = KeyHash(hash=8, revision=50, compact_revision=-1)
    else:
        world.kill(3)
    if code == "not-started":
        world.members[3] = replace(world.members[3], name="", client_urls=[])
    if code == "full":
        world.status(1, errors=["memberID:3 alarm:NOSPACE"])
    assert ["remove" in str(one) for one in world.findings() if one.code == code] == [True]
    for n in world.numbers:
        world.isolate(n)
    assert {"no-quorum", code} <= {one.code for one in world.findings()}
    assert "remove" not in str(world.findings())


def test_a_busy_machine_is_no_problem(world: HealthyCluster) -> None:
    for n in world.numbers:
        world.seen[n].reads = [ReadProbe(seconds) for seconds in (2, 0.9, 0.3, 0.06, 1.5, 0.4)] + [
            ReadProbe(5, "no response")
        ]
        world.syncs(n, [], [0.002] * 5 + [0.9, 0.7, 0.5])
        world.metric(n, CHANGES, 1, 2)
    world.progress(1, [100, 200, 300, 400, 500, 600, 700])
    world.progress(2, [90, 90, 90, 90, 450, 450, 450])
    world.progress(3, [0, 100, 200, 300, 400, 500, 600])
    assert world.found() == []


def test_a_lagging_member(world: HealthyCluster) -> None:
    world.progress(1, [100, 200, 300, 400, 500, 600, 700])
    world.progress(2, [100, 200, 300, 400, 500, 600, 700])
    world.progress(3, [10, 20, 30, 40, 50, 60, 70])
    world.seen[3].reads = [ReadProbe(0.8)] * 7
    assert world.found() == ["warning lagging m3"]


@pytest.mark.parametrize(
    ("earlier", "during", "found"),
    [
        ([0.001] * 9999, [0.2] * 5, ["warning slow-disk m2"]),
        ([2.0] * 9999, [0.001] * 5, []),
        ([0.001] * 99 + [60.0] * 5, [], []),
        ([0.2] * 99, [], ["note slow-disk m2"]),
        ([], [1.5], []),
    ],
)
def test_only_present_syncs_are_a_problem(
    world: HealthyCluster, earlier: list[float], during: list[float], found: list[str]
) -> None:
    world.syncs(2, earlier, during)
    assert world.found() == found


def test_a_slow_leader_should_transfer_leadership_and_its_links_are_not_blamed(world: HealthyCluster) -> None:
    world.syncs(1, [], [0.3] * 9)
    world.syncs(2, [], [0.3] * 9)
    world.seen[3].reads = [ReadProbe(0.3)] * 7
    assert world.found() == ["warning slow-disk m1", "warning slow-disk m2"]
    assert world.findings()[0].commands[0] == "raftctl move-leader 3 --endpoints m1:2379"


@pytest.mark.parametrize(
    ("own", "others", "noted"),
    [
        ([0.03] * 50, [0.002] * 50, True),
        ([0.03] * 50, [0.02] * 50, False),
        ([0.01] * 99, [0.001] * 99, False),
        ([0.002] * 99 + [0.7], [0.002] * 99, True),
        ([0.002] * 99 + [0.7], [0.002] * 99 + [0.4], False),
    ],
)
def test_a_disk_is_compared_with_the_others(
    world: HealthyCluster, own: list[float], others: list[float], noted: bool
) -> None:
    for n in world.numbers:
        world.syncs(n, [], own if n == 2 else others)
    assert world.found() == ["note slow-disk m2"] * noted


def test_a_full_link_is_told_from_a_burst_a_slow_link_and_a_dead_member(world: HealthyCluster) -> None:
    unsent = 'raftkv_peer_unsent_bytes{To="3"}'
    world.metric(1, unsent, 0, 1 << 20)
    assert world.found() == []
    world.metric(1, unsent, 1 << 20)
    world.metric(3, _received(1), 0, 300 << 20)
    assert world.found() == []
    world.metric(3, _received(1), 0, 3 << 20)
    world.seen[3].reads = [ReadProbe(0.25)] * 7
    assert world.found() == ["warning full-link m3"]
    assert "It delivered 1.0 MiB/s." in world.findings()[0].evidence
    world.metric(3, _received(1), 0, 1800)
    assert "No large entry arrived in full." in world.findings()[0].evidence
    world.kill(3)
    assert world.found() == ["warning down m3"]


@pytest.mark.parametrize(
    ("positions", "better"),
    [
        ((0, 0.05, 0.051), 2),
        ((0, 0.001, 0.05), None),
        ((0, 0.05, 0.1), None),
        ((0, 0.004, 0.004), None),
        ((0, 0.05), None),
        ((0, 0, 0.05, 0.05, 0.05), 3),
        ((0, -0.05, -0.05, 0.05, 0.05), None),
    ],
)
def test_a_leader_is_distant_if_another_is_closer_to_a_majority(positions: list[float], better: int | None) -> None:
    world = HealthyCluster(len(positions))
    world.place(*positions)
    commands = [one.commands for one in world.findings() if one.code == "distant-leader"]
    assert commands == ([[f"raftctl move-leader {better} --endpoints m1:2379"]] if better else [])


def test_a_dead_neighbour_does_not_make_a_better_leader(world: HealthyCluster) -> None:
    world.place(0, 0.05, 0.05)
    world.kill(3)
    assert world.found() == ["warning down m3"]


def test_a_learner_that_cannot_write_its_store_stops_no_puts(world: HealthyCluster) -> None:
    world.members[3] = replace(world.members[3], is_learner=True)
    world.metric(3, 'raftkv_disk_missing_bytes{purpose="flush"}', 1)
    assert world.findings()[0].summary == "The disk of m3 is full, so this learner receives no data."


def test_a_disk_that_refuses_puts_without_an_alarm(world: HealthyCluster) -> None:
    world.metric(3, "raftkv_disk_refuses_puts", 1)
    world.metric(3, 'raftkv_disk_held_bytes{reader="base backup"}', GIB)
    (finding,) = world.findings()
    assert finding.summary == "The disk of m3 is full, so it refuses puts."
    assert "A base backup holds 1.0 GiB of compacted data." in finding.evidence


def test_fragmented_memory(world: HealthyCluster) -> None:
    world.metric(2, "raftkv_memory_fragmented", 1)
    assert world.found() == ["warning fragmented-memory m2"]


def test_a_stalled_disk(world: HealthyCluster) -> None:
    world.metric(2, "raftkv_disk_stalled", 0, 1)
    world.metric(2, "raftkv_draining_clients", 0, 1)
    world.seen[2].reads = [ReadProbe(0, DRAIN_MESSAGE)] * 7
    assert world.found() == ["warning stalled-disk m2"]
    assert "It drains its clients to the other members." in world.findings()[0].evidence
    assert judge(world.facts()).tolerated_failures == 0


def test_a_member_that_catches_up_is_not_advised_to_restart_again(world: HealthyCluster) -> None:
    world.seen[2].reads = [ReadProbe(0, DRAIN_MESSAGE)] * 7
    assert world.found() == ["warning not-serving m2"]
    world.metric(2, 'raftkv_member_state{state="catching-up"}', 1)
    assert world.found() == ["warning starting m2"]


def test_a_slow_link_is_told_from_a_busy_leader(world: HealthyCluster) -> None:
    world.seen[3].reads = [ReadProbe(0.25)] * 7
    assert world.found() == ["warning slow-link m3"]
    world.seen[1].samples[1:] = [one._replace(seconds=0.1) for one in world.seen[1].samples[1:]]
    assert world.found() == []


@pytest.mark.parametrize(("seconds", "heartbeat"), [(0.11, 200), (0.6, 800), (4.5, 5000)])
def test_a_link_is_not_slow_once_the_advised_timers_are_set(
    world: HealthyCluster, seconds: float, heartbeat: int
) -> None:
    world.seen[3].reads = [ReadProbe(seconds)] * 7
    (finding,) = world.findings()
    assert re.findall(r"\d+", finding.advice) == [str(10 * heartbeat), str(heartbeat)]
    world.metric(1, "raftkv_heartbeat_interval_seconds", heartbeat / 1000)
    assert world.found() == []


def test_followers_are_not_blamed_for_the_round_of_the_leader(world: HealthyCluster) -> None:
    for n in world.numbers:
        world.seen[n].reads = [ReadProbe(0.25)] * 7
    assert world.found() == ["warning slow-link m1"]


@pytest.mark.parametrize(("raftkv", "found"), [(True, ["warning slow-link m3"]), (False, [])])
def test_only_the_reads_of_etcds_followers_include_the_round_of_the_leader(raftkv: bool, found: list[str]) -> None:
    world = HealthyCluster(raftkv=raftkv)
    for n, seconds in zip(world.numbers, (0.06, 0.06, 0.15), strict=True):
        world.seen[n].reads = [ReadProbe(seconds)] * 7
    assert world.found() == found


@pytest.mark.parametrize(
    ("before", "after", "uptime", "found"),
    [
        (1, 3, 99 * DAY, ["warning elections"]),
        (9, 9, 600, ["warning elections"]),
        (9, 9, 7200, ["note elections"]),
        (9, 9, DAY, []),
        (4, 4, 10, []),
    ],
)
def test_old_elections_are_forgotten(
    world: HealthyCluster, before: int, after: int, uptime: int, found: list[str]
) -> None:
    world.metric(2, CHANGES, before, after)
    world.metric(2, "process_start_time_seconds", NOW - uptime)
    assert world.found() == found


@pytest.mark.parametrize(("raftkv", "found"), [(True, "note fragmented m2"), (False, "warning quota m2")])
def test_only_etcd_counts_unused_space_towards_the_quota(raftkv: bool, found: str) -> None:
    world = HealthyCluster(raftkv=raftkv)
    world.status(2, db_size=int(1.8 * GIB))
    assert world.found() == [found]
    assert "raftctl defrag --endpoints m2:2379" in world.findings()[0].commands


@pytest.mark.parametrize(
    ("raftkv", "used", "summary"),
    [
        (True, 2 * GIB, "m2 has reached its quota"),
        (True, 1000, "The disk of m2 is full"),
        (False, 2 * GIB, "m2 has reached its quota"),
        (False, 1000, "m2 ran out of space earlier"),
    ],
)
def test_a_full_member(raftkv: bool, used: int, summary: str) -> None:
    world = HealthyCluster(raftkv=raftkv)
    for n in world.numbers:
        world.status(n, errors=["memberID:2  alarm:NOSPACE "])
    world.status(2, db_size=used, db_size_in_use=used)
    assert world.found() == ["critical full m2"]
    (finding,) = world.findings()
    assert finding.summary.startswith(summary)
    assert finding.commands[-1] == "raftctl alarm disarm"


def test_the_alarm_of_a_dead_member(world: HealthyCluster) -> None:
    world.kill(2)
    world.status(1, errors=["memberID:2 alarm:NOSPACE"])
    assert world.found() == ["critical full m2", "warning down m2"]


@pytest.mark.parametrize(
    ("revision", "compacted", "keys", "reported"),
    [(200_000, -1, 10, True), (200_000, 0, 150_000, False), (900_000, 5, 10, False), (2_000_000, 5, 10, True)],
)
def test_missing_compaction(world: HealthyCluster, revision: int, compacted: int, keys: int, reported: bool) -> None:
    for n in world.numbers:
        world.status(n, revision=revision)
        world.metric(n, "etcd_debugging_mvcc_compact_revision", compacted)
        world.metric(n, "etcd_debugging_mvcc_keys_total", keys)
    assert [one.commands for one in world.findings()] == [[f"raftctl compaction {revision - 1000}"]] * reported


def test_the_minority_differs(world: HealthyCluster) -> None:
    world.seen[1].hash = KeyHash(hash=8, revision=50, compact_revision=-1)
    assert world.found() == ["critical differs m1"]


def test_without_a_majority_no_member_is_blamed(world: HealthyCluster) -> None:
    world.seen[1].hash, world.seen[2].hash = KeyHash(hash=8, revision=50, compact_revision=-1), None
    assert world.found() == ["critical differs"]
    assert "remove" not in str(world.findings())


def test_hashes_after_different_compactions_are_not_compared(world: HealthyCluster) -> None:
    world.seen[1].hash = KeyHash(hash=8, revision=50, compact_revision=40)
    assert world.found() == []


def test_another_revision_at_the_same_index_differs(world: HealthyCluster) -> None:
    world.status(3, revision=49)
    assert world.found() == ["critical differs m3"]
    world.progress(3, [59, 59, 59, 60, 60, 60, 60])
    assert world.found() == []


def test_the_corrupt_alarm_is_no_loss_of_quorum(world: HealthyCluster) -> None:
    for n in world.numbers:
        world.status(n, errors=["memberID:3 alarm:CORRUPT"])
        world.seen[n].reads = [ReadProbe(0, "etcdserver: corrupt cluster")] * 7
    assert world.found() == ["critical differs m3"]


@pytest.mark.parametrize(
    ("lifetime", "left", "found"),
    [(365, 31, []), (365, 29, ["warning"]), (365, -1, ["critical"]), (1, 0.3, []), (1, 0.1, ["warning"])],
)
def test_certificates(world: HealthyCluster, lifetime: float, left: float, found: list[str]) -> None:
    ends = NOW + left * DAY
    info = CertificateInfo(1, "m2", "CA", "", ends - lifetime * DAY, ends)
    world.seen[2].certificates = [Certificate("peer certificate", "https://m2:2380", info)]
    assert world.found() == [f"{severity} certificate m2" for severity in found]


@pytest.mark.parametrize("error", ["connection refused", NO_RESPONSE])
def test_a_member_with_an_expired_certificate_is_never_to_be_removed(world: HealthyCluster, error: str) -> None:
    world.kill(3, error)
    info = CertificateInfo(1, "m3", "CA", "", NOW - 365 * DAY, NOW - DAY)
    world.seen[3].certificates = [Certificate("peer certificate", "https://m3:2380", info)]
    assert world.found() == ["critical certificate m3"]


def test_a_member_that_refuses_the_client_is_not_called_healthy(world: HealthyCluster) -> None:
    own, shown = (
        CertificateInfo(serial, name, "raftkv 0123abcd client CA 1", "", NOW - DAY, NOW + 365 * DAY)
        for serial, name in enumerate(("root", "member:m3"))
    )
    world.others["own"] = OwnFiles("root/tls.crt", (own,))
    world.hide(3, "the server closed the connection")
    world.seen[3].tls = Answer(presented=shown)
    assert world.found() == ["warning missed-copy"]
    assert [one.state for one in judge(world.facts()).members] == ["healthy", "healthy", "missed-copy"]


def test_what_was_not_examined_is_said(world: HealthyCluster) -> None:
    world.metrics[2] = {}
    world.seen[3].samples, world.seen[3].error = [], "etcdserver: permission denied"
    world.others["unhashed"] = "only root may"
    assert world.found() == ["note not-compared", "note no-metrics m2", "note no-status m3"]


def test_a_wrong_endpoint(world: HealthyCluster) -> None:
    world.others["stray_endpoints"] = [Observation("old:2379", "connection refused")]
    assert world.found() == ["warning endpoint"]
    world.kill(3)
    assert world.found() == ["warning down m3"]


@pytest.mark.parametrize(
    ("reason", "code"),
    [
        ("has not started yet", "starting"),
        ("is being repaired: x", "repairing"),
        ("is rejoining", "rejoining"),
    ],
)
def test_a_member_without_its_data_says_why(world: HealthyCluster, reason: str, code: str) -> None:
    world.kill(3, f"raftkv: this member {reason}")
    world.metric(3, f'raftkv_member_state{{state="{code}"}}', 1)
    world.seen[3].unready = [f"raftkv: this member {reason}"]
    assert world.found() == [f"warning {code} m3"]
    assert world.findings()[0].evidence == [f"/readyz: this member {reason}."]
    assert judge(world.facts()).tolerated_failures == 0


def test_a_learner_that_is_down_is_named_while_recovering_voters_have_no_leader(world: HealthyCluster) -> None:
    world.members[3] = replace(world.members[3], is_learner=True)
    world.metric(1, "raftkv_log_recovering", 1)
    world.kill(3)
    assert "Start m3" not in str(world.findings())
    world.isolate(1)
    world.isolate(2)
    assert "Start m3" in str(world.findings())


def test_accepting_a_loss_is_suggested_only_if_a_silent_voter_is_needed(world: HealthyCluster) -> None:
    world.metric(3, "raftkv_log_recovering", 1)
    assert world.found() == ["warning recovering m3"]
    assert judge(world.facts()).tolerated_failures == 0
    assert "accept-loss" not in str(world.findings())
    world.kill(1)
    world.isolate(2)
    world.isolate(3)
    assert world.found() == ["critical no-quorum", "critical recovering m3", "critical down m1"]
    assert world.findings()[1].commands == ["raftkv wal accept-loss DATA_DIR", "raftctl member remove 1"]
    assert world.findings()[1].summary.startswith("No leader can be elected without m1")
    root = CertificateInfo(1, "root", "raftkv 0123abcd client CA 1", "", NOW - DAY, NOW + 365 * DAY)
    with_folders = replace(world.facts(), own=OwnFiles("root/tls.crt", (root,)))
    assert judge(with_folders).findings[1].commands[1:] == ["raftctl member remove 1", "raftctl cluster revoke m1"]
    world.kill(2)
    assert "warning recovering m3" in world.found()
    assert "accept-loss" not in str(world.findings()), "one member is no majority"


def test_damage_and_what_repairs_have_quarantined(world: HealthyCluster) -> None:
    world.metric(1, "raftkv_store_damaged", 1)
    world.metric(2, 'raftkv_quarantined_directories{kind="differed"}', 1)
    world.metric(3, 'raftkv_quarantined_directories{kind="differed"}', 0)
    world.metric(3, 'raftkv_quarantined_directories{kind="damaged"}', 2)
    assert world.found() == ["critical damaged m1", "warning quarantined-store m2", "note quarantined-files m3"]


def backup_ages(world: HealthyCluster, *ages: float | None, url: str = "s3://b", recipients: str = "") -> None:
    """Give a backup to the members that have an age. The leader has found a base backup, but has checked nothing."""
    for n, age in zip(world.numbers, ages, strict=True):
        if age is not None:
            world.metric(n, f'raftkv_backup_info{{recipients="{recipients}",timeline="t",url="{url}"}}', 1)
            backup(world, n, age_seconds=age, oldest_revision=n == 1, verifies=not recipients)
            backup(world, n, interval_seconds=0.5, check_interval_seconds=DAY)


def backup(world: HealthyCluster, n: int = 1, **values: float) -> None:
    for name, value in values.items():
        world.metric(n, f"raftkv_backup_{name}", float(value))


@pytest.mark.parametrize(
    ("ages", "age", "words", "found"),
    [
        ((None, None, None), None, "", []),
        ((0, 2, 2), 0, "uploaded up to now", []),
        ((0.4, 3, 900), 0.4, "uploaded up to 400 ms ago", []),
        ((60, 62, 62), 60, "uploaded up to 60.0 s ago", []),
        ((600, 600, 600), 600, "uploaded up to 10 minutes ago", ["warning backup-old"]),
        ((0, 0, None), 0, "uploaded up to now", ["warning backup-partial m3"]),
        (
            (None, 0, 90),
            None,
            "nothing is known to be restorable.",
            ["warning backup-partial m1", "warning backup-old"],
        ),
    ],
)
def test_the_age_of_the_backup(
    world: HealthyCluster, ages: tuple[float | None, ...], age: float | None, words: str, found: list[str]
) -> None:
    backup_ages(world, *ages)
    report = judge(world.facts())
    assert (report.backup_age_seconds, world.found()) == (age, found)
    assert report.summary.partition(" Backup: ")[2].partition(";")[0] == words


def test_changes_may_wait_for_the_backup_interval(world: HealthyCluster) -> None:
    backup_ages(world, 650, 650, 650)
    backup(world, interval_seconds=600)
    assert world.found() == []


def test_the_summary_says_only_what_was_checked(world: HealthyCluster) -> None:
    def summary(**values: float) -> str:
        backup(world, 1, **values)
        return judge(world.facts()).summary.partition(" Backup: ")[2]

    backup_ages(world, 33, 33, 33)
    assert summary(oldest_revision=0) == "nothing is known to be restorable."
    assert summary(oldest_revision=1) == "uploaded up to 33.0 s ago; checksums not checked yet; never verified."
    assert summary(intact_revision=10**13 + 1, intact_timestamp_seconds=NOW - 130).endswith(
        "checksums intact up to revision 10000000000001, 2 minutes ago; never verified."
    )
    assert summary(verified_revision=7, verified_timestamp_seconds=NOW - 400 * DAY).endswith(
        "; verified (replayed and matched) up to revision 7, 400 days ago."
    )
    assert world.found() == [], "a wall clock decides nothing"
    assert summary(verified_timestamp_seconds=NOW + DAY).endswith("7, at an unknown time (the clocks differ).")
    for kind in (Problem.DAMAGED, Problem.MISMATCH):
        world.metric(1, f'raftkv_backup_problem{{kind="{kind}"}}', 1)
    assert summary().endswith("; some objects are damaged or lost; the last verification has failed.")


@pytest.mark.parametrize("kind", Problem)
def test_each_problem_of_the_backup_is_a_finding_and_is_documented(world: HealthyCluster, kind: Problem) -> None:
    backup_ages(world, 0, 0, 0)
    world.metric(2, f'raftkv_backup_problem{{kind="{kind}"}}', 0, 1)
    (finding,) = world.findings()
    assert finding.severity == ("critical" if kind is Problem.REPLACED else "warning")
    assert "log of m2" in finding.evidence[-1]
    assert ("own timeline is t." in finding.evidence[0]) == (
        kind in (Problem.UNRELATED, Problem.SECOND_WRITER, Problem.REPLACED)
    )
    assert f"`{kind}`" in (ROOT / "docs/runbook.md").read_text()
    world.isolate(2)
    assert world.found() == ["warning isolated m2"]


@pytest.mark.parametrize(
    ("ahead", "found"), [(60, []), (DAY, ["warning backup-clock m1"]), (-DAY, ["warning backup-clock m1"])]
)
def test_the_leaders_clock_is_compared_with_this_machines(
    world: HealthyCluster, ahead: float, found: list[str]
) -> None:
    backup_ages(world, 0, 0, 0)
    backup(world, intact_revision=1, intact_timestamp_seconds=NOW + ahead - 3600)
    world.metric(1, 'raftkv_backup_unchecked_seconds{check="intact"}', 3600)
    assert world.found() == found


def test_one_outage_of_the_archive_is_one_finding(world: HealthyCluster) -> None:
    backup_ages(world, 5, 5, 5)
    for n, kind in ((1, Problem.UPLOAD), (1, Problem.UNREACHABLE), (3, Problem.UNREACHABLE)):
        world.metric(n, f'raftkv_backup_problem{{kind="{kind}"}}', 1)
    assert world.found() == ["warning backup-failing m1 m3"]


@pytest.mark.parametrize("setting", ["url", "recipients"])
def test_different_backup_flags_are_found_before_an_archive_exists(world: HealthyCluster, setting: str) -> None:
    backup_ages(world, 0, 0, None)
    backup_ages(world, None, None, 0, **{setting: "other"})
    backup(world, oldest_revision=0)
    (finding,) = world.findings()
    assert (finding.code, finding.evidence[-1]) == ("backup-flags", "m3: other")


@pytest.mark.parametrize(("check", "code"), [("intact", "backup-unchecked"), ("verified", "backup-unverified")])
def test_a_check_is_overdue_after_two_intervals(world: HealthyCluster, check: str, code: str) -> None:
    backup_ages(world, 0, 0, 0)
    world.metric(1, f'raftkv_backup_unchecked_seconds{{check="{check}"}}', 3 * DAY)
    assert world.found() == [f"warning {code}"]
    backup(world, check_interval_seconds=1.5 * DAY)
    assert world.found() == []


def test_an_encrypted_archive_needs_the_operators_verification(world: HealthyCluster) -> None:
    backup_ages(world, 0, 0, 0, url="file:///my backup", recipients="age1a")
    assert world.found() == ["note backup-unverified"]
    assert world.findings()[0].commands == ["raftctl backup verify 'file:///my backup' --identity KEY_FILE"]
    backup(world, verified_revision=5)
    assert world.found() == []


@pytest.mark.parametrize(("timeline", "severity"), [("t", "warning"), ("", "note")])
def test_a_backup_that_has_stopped(world: HealthyCluster, timeline: str, severity: str) -> None:
    world.metric(2, f'raftkv_backup_stopped{{timeline="{timeline}",url="s3://b"}}', 1)
    assert world.found() == [f"{severity} backup-stopped"]


def test_an_old_backup_shows_failures_and_gaps(world: HealthyCluster) -> None:
    backup_ages(world, 600, 600, 600)
    for name, value in (("backlog_bytes", 2048), ("failures_total", 7), ("gaps_total", 1)):
        world.metric(1, f"raftkv_backup_{name}", value)
    (finding,) = world.findings()
    assert re.search("m1 holds 2.0 KiB .* 7 failures .* had to drop changes", " ".join(finding.evidence))


def test_members_that_are_down_or_cut_off_say_nothing_about_the_backup(world: HealthyCluster) -> None:
    backup_ages(world, 0, 0, 900)
    world.isolate(3)
    assert world.found() == ["warning isolated m3"]
    world.kill(3)
    assert world.found() == ["warning down m3"]


@pytest.mark.parametrize(("rate", "share", "named"), [(1 << 20, 0.9, True), (1 << 20, 0.5, False), (100, 1.0, False)])
def test_only_a_client_with_most_of_a_real_load_is_named(
    world: HealthyCluster, rate: float, share: float, named: bool
) -> None:
    world.syncs(2, [], [0.3] * 8)
    (plain,) = world.findings()
    rows = [
        Load("10.0.0.7", "ann", prefix, rate * part, share * part)
        for prefix, part in (("/a/", 0.53125), ("/b/", 0.46875))
    ]
    loads = {"written": rows, "writes": []}
    found = with_culprits({60: Top(60, {}, {}, loads)}, plain)
    added = [
        "The client 10.0.0.7 (user ann) caused 90% of the bytes written in the last 60 s: ~1.0 MiB/s, mostly at /a/.",
        "`raftctl top --since 1m` lists the other clients.",
    ]
    assert found == replace(plain, evidence=plain.evidence + added * named)


def test_commands_quote_names_and_urls() -> None:
    world = HealthyCluster()
    world.members[3] = replace(world.members[3], name="-a$(echo MARK)", peer_urls=["http://[::1]:2380"])
    world.seen[3].hash = KeyHash(hash=8, revision=50, compact_revision=-1)
    (finding,) = world.findings()
    assert "raftctl member add --learner --peer-urls 'http://[::1]:2380' -- '-a$(echo MARK)'" in finding.commands
