"""Rules about the links between members: slow ones, full ones, and a leader that is far from the others.

A busy machine delays some requests, but distance delays all of them. So these rules judge the fastest read.
"""

import math
from collections.abc import Iterator
from itertools import permutations
from statistics import median

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.facts import MIN_READS, Facts, MemberFacts, Observation
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding
from raftkv.admin.doctor.speed import SLOW_SECONDS, waits_for_disk
from raftkv.admin.wording import duration, size

PINGS = "etcd_network_peer_round_trip_time_seconds"
MAX_HEARTBEAT_MS = 5000
"""Longest heartbeat interval that is suggested: a tenth of the longest election timeout that members accept."""
FULL_BYTES = 16 << 10
FULL_SECONDS = 0.05
"""Minimum backlog of a full link at both ends of the observation: its size, and the time needed to deliver it."""
DISTANT_SECONDS = 0.01
"""Round trip from which a leader can be distant. Those between the zones of a region are shorter."""
DISTANT_FACTOR = 2
"""How many times closer to a majority another member must be."""


def full_links(facts: Facts) -> Iterator[Finding]:
    """Report links for which entries wait. They also wait for a member that is gone, but that is another finding."""
    for sender, receiver in permutations(facts.members, 2):
        to = f"{receiver.member.id:x}"
        first, last = (
            page.total("raftkv_peer_unsent_bytes", To=to) for page in (sender.seen.before, sender.seen.after)
        )
        received = receiver.seen.increase("etcd_network_peer_received_bytes_total", From=f"{sender.member.id:x}")
        rate = received / facts.seconds if facts.seconds else 0.0
        if rate and min(first, last) >= max(FULL_BYTES, rate * FULL_SECONDS):
            summary = f"The link from {sender.name} to {receiver.name} is full."
            # A message counts only once it is complete, so a few bytes are heartbeats, and no measure of the link.
            delivered = f"It delivered {size(rate)}/s." if received >= FULL_BYTES else "No large entry arrived in full."
            evidence = [
                f"{size(first)} of entries waited for it, and {size(last)} after {facts.seconds:g} s.",
                delivered,
            ]
            yield Finding("warning", "full-link", [receiver.name], summary, evidence, advise(Remedy.MORE_BANDWIDTH))


def _peer_seconds(seen: Observation) -> float:
    """Return how long the fastest read waited for other members; 0 if too few reads succeeded to tell."""
    reads = [read.seconds for read in seen.reads if not read.error]
    if len(reads) < MIN_READS or not seen.samples:
        return 0.0
    return max(0.0, min(reads) - min(one.seconds for one in seen.samples))


def _load_seconds(facts: Facts) -> float:
    """Estimate the part of a round trip that is due to CPU load, which delays Status as much as a Raft message."""
    typical = [
        median(sample.seconds for sample in one.seen.samples)
        for one in facts.members
        if one.seen.serves and one.seen.samples
    ]
    return 2 * max(typical, default=0.0)


def _waits_for_a_round(follower: MemberFacts, facts: Facts) -> bool:
    """Return whether its reads include the leader's round of heartbeats (docs/design.md#reads)."""
    voters = sum(not one.member.is_learner for one in facts.members)
    return voters > 3 or follower.member.is_learner or not follower.seen.is_raftkv


def slow_links(facts: Facts) -> Iterator[Finding]:
    """Report slow links. If the leader is far from a majority, only followers that are much further are reported."""
    if (leader := facts.leader) is None:
        return
    behind_full_link = {name for found in full_links(facts) for name in found.members}
    # Accept a round trip up to the configured heartbeat interval. etcd does not report its interval, so the default is
    # assumed.
    limit = max(SLOW_SECONDS, leader.seen.after.total("raftkv_heartbeat_interval_seconds")) + _load_seconds(facts)
    round_seconds = _peer_seconds(leader.seen)
    for one in facts.members:
        seconds = _peer_seconds(one.seen)
        if one is not leader and _waits_for_a_round(one, facts):
            seconds -= round_seconds
        if one is not leader and round_seconds >= limit and seconds < round_seconds + limit:
            continue
        involved = facts.members if one is leader else [one, leader]
        if seconds < limit or any(waits_for_disk(other.seen, leader.seen) for other in involved):
            continue
        if any(other.name in behind_full_link for other in involved):
            continue
        other = "a majority" if one is leader else f"the leader, {leader.name},"
        evidence = [f"Even its fastest linearizable read waited {duration(seconds)} for that round trip."]
        # Suggest 1.25 round trips, rounded up to 100 ms, so that jitter does not bring the finding back.
        heartbeat = min(100 * math.ceil(12.5 * seconds), MAX_HEARTBEAT_MS)
        # The timeout is raised first, because followers with the old one would not wait for the rarer heartbeats.
        advice = advise(Remedy.FASTER_LINK, Remedy.FIT_TIMERS, election=10 * heartbeat, heartbeat=heartbeat)
        summary = f"The link between {one.name} and {other} is slow."
        yield Finding(
            "warning", "slow-link", [one.name], summary, evidence, advice, ["raftctl endpoint health --cluster"]
        )


def _ping_seconds(one: MemberFacts, other: MemberFacts) -> float:
    """Return an upper bound of the median ping since the start of `one`; infinite if there was none."""
    buckets = one.seen.after.samples(f"{PINGS}_bucket")
    counts = {float(labels["le"]): count for labels, count in buckets if labels["To"] == f"{other.member.id:x}"}
    half = counts.get(math.inf, 0) / 2
    return min((bound for bound, count in counts.items() if count >= half > 0), default=math.inf)


def _majority_seconds(one: MemberFacts, voters: list[MemberFacts]) -> float:
    """Return an upper bound of the round trip from a voter to the nearest majority that serves."""
    pings = [_ping_seconds(one, other) if other.seen.serves else math.inf for other in voters if other is not one]
    return sorted([0.0, *pings])[len(voters) // 2]


def distant_leader(facts: Facts) -> Iterator[Finding]:
    """Note a leader that is much further from a majority than another voter. That may be intended."""
    if (leader := facts.leader) is None or waits_for_disk(leader.seen, leader.seen) or any(full_links(facts)):
        return
    voters = [one for one in facts.members if not one.member.is_learner]
    candidates = [one for one in voters if one.seen.serves and not waits_for_disk(one.seen, leader.seen)]
    best = min(candidates, key=lambda one: _majority_seconds(one, voters), default=leader)
    seconds, best_seconds = _peer_seconds(leader.seen), _majority_seconds(best, voters)
    if best is not leader and seconds - _load_seconds(facts) >= max(DISTANT_SECONDS, DISTANT_FACTOR * best_seconds):
        yield Finding(
            "note",
            "distant-leader",
            [leader.name],
            f"The leader, {leader.name}, is far from the other members. That delays writes and linearizable reads.",
            [
                f"Even its fastest linearizable read waited {duration(seconds)} for a majority.",
                f"{best.name} usually reaches a majority within {duration(best_seconds)}.",
            ],
            advise(Remedy.CLOSER_LEADER, name=best.name),
            [suggestions.at(leader.seen.endpoint, "move-leader", f"{best.member.id:x}")],
        )
