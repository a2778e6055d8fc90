"""Rules about slow members and frequent elections.

A busy machine delays some syncs, but a slow disk delays all of them. So warnings rest on the majority of the syncs.
"""

from collections.abc import Iterator

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.facts import Facts, MemberFacts, Observation
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import duration, plural

SYNCS = "etcd_disk_wal_fsync_duration_seconds"
SLOW_BUCKET = "0.064"
"""Bound of the histogram above which a sync is slow, in seconds."""
SLOW_SECONDS = 0.1
"""Mean sync or round trip that is a problem: the default heartbeat interval."""
MIN_SYNC_SECONDS = 0.5
"""Minimum time spent in syncs before a disk is judged."""
UNEQUAL_BUCKET = "0.016"
"""Bound above which a sync is slow if those of another member are `UNEQUAL_FACTOR` times faster, in seconds."""
UNEQUAL_FACTOR = 5
PAUSE_BUCKET = "0.512"
"""Bound above which a single sync is noted if another member had no slow one, in seconds."""
LAG_SECONDS = 1.0
"""Time after its commit by which every member should have applied an entry."""
ELECTIONS, ELECTION_SECONDS = 4, 900.0
"""Rate of leader changes that causes a warning: `ELECTIONS` in `ELECTION_SECONDS`."""


def sync_seconds(seen: Observation) -> float | None:
    """Return the mean duration of the syncs during the observation; None if there were none."""
    count = seen.increase(f"{SYNCS}_count")
    return seen.increase(f"{SYNCS}_sum") / count if count else None


def read_seconds(seen: Observation) -> float | None:
    """Return the duration of the fastest linearizable read; None if none succeeded."""
    return min((read.seconds for read in seen.reads if not read.error), default=None)


def _slow_syncs(count: float, fast: float, seconds: float) -> str:
    """Describe the syncs if most were slow. Otherwise return an empty string."""
    slow = count - fast
    if slow < 2 or slow <= fast or seconds < max(MIN_SYNC_SECONDS, count * SLOW_SECONDS):
        return ""
    bound, mean = duration(float(SLOW_BUCKET)), duration(seconds / count)
    return f"{slow:,.0f} of {plural(count, 'sync')} of its log took more than {bound}, and the mean was {mean}."


def _slow_now(seen: Observation) -> str:
    fast = seen.increase(f"{SYNCS}_bucket", le=SLOW_BUCKET)
    return _slow_syncs(seen.increase(f"{SYNCS}_count"), fast, seen.increase(f"{SYNCS}_sum"))


def _transfer_commands(facts: Facts, one: MemberFacts) -> list[str]:
    """Return the command that moves the leadership away from a member, if it leads and another one is better."""
    others = [other for other in facts.members if other is not one and other.seen.serves and not _slow_now(other.seen)]
    if one is not facts.leader or not others:
        return []
    return [suggestions.at(one.seen.endpoint, "move-leader", f"{others[0].member.id:x}")]


def disks(facts: Facts) -> Iterator[Finding]:
    """Report disks that are stalled or slow."""
    for one in facts.members:
        name, seen, total = one.name, one.seen, one.seen.after.total
        transfer = _transfer_commands(facts, one)
        advice = advise(*([Remedy.TRANSFER_LEADERSHIP] if transfer else []), Remedy.FASTER_DISK)
        commands = [*transfer, "iostat -x 1"]
        if seen.stalled:
            evidence = ["A write to its disk has taken longer than an election timeout.", *seen.drain_evidence]
            yield Finding(
                "warning", "stalled-disk", [name], f"The disk of {name} is stalled.", evidence, advice, commands
            )
        elif slow := _slow_now(seen):
            evidence = [f"Within {facts.seconds:g} s, {slow}"]
            yield Finding("warning", "slow-disk", [name], f"The disk of {name} is slow.", evidence, advice, commands)
        elif sync_seconds(seen) is None and (
            slow := _slow_syncs(
                total(f"{SYNCS}_count"), total(f"{SYNCS}_bucket", le=SLOW_BUCKET), total(f"{SYNCS}_sum")
            )
        ):
            summary = f"The disk of {name} has been slow, but there were no writes to show whether it still is."
            advice = advise(Remedy.OBSERVE_WRITES)
            evidence = [f"Since its start, {slow}"]
            yield Finding("note", "slow-disk", [name], summary, evidence, advice, ["raftctl doctor --observe 30s"])


def _syncs_above(seen: Observation, bound: str) -> float:
    return seen.increase(f"{SYNCS}_count") - seen.increase(f"{SYNCS}_bucket", le=bound)


def unequal_disks(facts: Facts) -> Iterator[Finding]:
    """Note a disk that is much slower than another member's. A majority hides it, until one of them fails."""
    means = [(mean, one) for one in facts.members if (mean := sync_seconds(one.seen))]
    if not means:
        return
    best_mean, best = min(means, key=lambda pair: pair[0])
    for mean, one in means:
        seen, count = one.seen, one.seen.increase(f"{SYNCS}_count")
        if seen.stalled or _slow_now(seen) or mean * count < MIN_SYNC_SECONDS:
            continue
        if _syncs_above(seen, UNEQUAL_BUCKET) > count / 2 and mean >= UNEQUAL_FACTOR * best_mean:
            bound = UNEQUAL_BUCKET
        elif _syncs_above(seen, PAUSE_BUCKET) and not _syncs_above(best.seen, SLOW_BUCKET):
            bound = PAUSE_BUCKET
        else:
            continue
        slow = f"{_syncs_above(seen, bound):,.0f} of {plural(count, 'sync')}"
        evidence = [
            f"Within {facts.seconds:g} s, {slow} of its log took more than {duration(float(bound))}.",
            f"The mean was {duration(mean)}, and {duration(best_mean)} on {best.name}.",
        ]
        summary = f"The disk of {one.name} is slower than that of {best.name}."
        yield Finding("note", "slow-disk", [one.name], summary, evidence, advise(Remedy.FASTER_DISK), ["iostat -x 1"])


def _entries_behind(seen: Observation, leader: Observation) -> int:
    """Return how many entries a member has not applied `LAG_SECONDS` after the leader committed them.

    Only a persistent lag counts: the result is 0 unless at least two samples can be judged, and all of them lag.
    """
    behind = []
    for sample in seen.samples:
        due = [one.status.raft_index for one in leader.samples if one.time + one.seconds <= sample.time - LAG_SECONDS]
        if due:
            behind.append(max(due) - sample.status.raft_applied_index)
    return behind[-1] if len(behind) > 1 and min(behind) > 0 else 0


def lag(facts: Facts) -> Iterator[Finding]:
    """Report members that apply entries late. A member without a leader is reported as cut off instead."""
    if (leader := facts.leader) is None:
        return
    for one in facts.members:
        status = None if one.seen.waits_for_space else one.seen.status
        if status and one.seen.responds and status.leader_id and (entries := _entries_behind(one.seen, leader.seen)):
            applied = status.raft_applied_index - one.seen.samples[0].status.raft_applied_index
            evidence = [
                f"It lacks {entries:,} of the entries that were committed over {LAG_SECONDS:g} s before.",
                f"Its applied index rose by {applied:,} in {facts.seconds:g} s, to {status.raft_applied_index:,}.",
            ]
            advice = advise(Remedy.WAIT_FOR_CATCH_UP, Remedy.FIND_BOTTLENECK)
            commands = ["raftctl endpoint status --cluster -w table"]
            effect = "wait" if one.seen.catching_up else "are stale"
            summary = f"{one.name} lags behind: its watches and serializable reads {effect}."
            yield Finding("warning", "lagging", [one.name], summary, evidence, advice, commands)


def waits_for_disk(seen: Observation, leader: Observation) -> bool:
    """Return whether a member's reads may be slow for another reason than its links."""
    return bool(seen.stalled or _slow_now(seen) or _entries_behind(seen, leader))


def elections(facts: Facts) -> Iterator[Finding]:
    """Report frequent leader changes. Their count is judged against uptime, so an old burst stops counting."""
    name = "etcd_server_leader_changes_seen_total"
    found: list[tuple[Severity, str]] = []
    for one in facts.members:
        metrics = one.seen.after
        started = metrics.total("process_start_time_seconds")
        # Subtract 1, because the metric also counts the first leader that a member sees.
        changes, uptime = metrics.total(name) - 1, max(0.0, facts.now - started)
        if (recent := one.seen.increase(name)) >= max(2, ELECTIONS * facts.seconds / ELECTION_SECONDS):
            found.append(("warning", f"{one.name} saw {recent:.0f} new leaders within {facts.seconds:g} s."))
        elif started and changes >= max(ELECTIONS, uptime / 3600):
            severity: Severity = "warning" if changes >= ELECTIONS * uptime / ELECTION_SECONDS else "note"
            found.append(
                (severity, f"{one.name} has seen {changes:,.0f} new leaders in its {duration(uptime)} of uptime.")
            )
    if found:
        yield Finding(
            "warning" if any(severity == "warning" for severity, _ in found) else "note",
            "elections",
            [],
            "The leader has changed often. Each election interrupts writes.",
            [text for _, text in found],
            advise(Remedy.FIND_ELECTION_CAUSE, Remedy.RAISE_ELECTION_TIMEOUT),
            ["raftctl doctor --observe 1m"],
        )
