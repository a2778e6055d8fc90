"""Applies all rules to the facts. Rules use neither I/O nor a clock, so equal facts give equal reports."""

from collections.abc import Iterator, Sequence

from raftkv.admin.doctor import availability, backups, certificates, data, histories, network, repairs, speed
from raftkv.admin.doctor.facts import Facts, MemberFacts
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import SEVERITIES, Finding, MemberReport, Report
from raftkv.admin.wording import listed, plural


def shared_ca(facts: Facts) -> Iterator[Finding]:
    """Report members whose peer port accepts the certificates of users."""
    if names := [one.name for one in facts.members if one.seen.after.total("raftkv_shared_ca")]:
        summary = f"Every user with a certificate can bypass all permissions at the peer port of {listed(names)}."
        evidence = [
            "The peer port trusts the CA of the clients, and allows all names.",
            "Another member cannot name its certificate, because a proxy replaces certificates.",
        ]
        yield Finding("warning", "shared-ca", names, summary, evidence, advise(Remedy.NAME_PEERS))


def blind_spots(facts: Facts) -> Iterator[Finding]:
    """Report what could not be examined, so that silence is not taken for health."""
    if names := [one.name for one in facts.members if one.seen.responds and not one.seen.after]:
        summary = f"Disks, elections and compaction were not examined on {listed(names)}."
        advice = advise(Remedy.BYPASS_PROXY, Remedy.ONE_CLIENT_PORT)
        yield Finding("note", "no-metrics", names, summary, ["There was no response to /metrics."], advice)
    for one in facts.members:
        if one.seen.serves and not one.seen.status:
            summary = f"The size, alarms and progress of {one.name} were not examined."
            advice, commands = advise(Remedy.STATUS_AS_ROOT), ["raftctl doctor --user root"]
            yield Finding("note", "no-status", [one.name], summary, [f"Status: {one.seen.error}."], advice, commands)


RULES = (
    histories.superseded_histories,
    *certificates.RULES,
    availability.blocked_audit_logs,
    availability.quorum,
    histories.other_histories,
    data.missing_space,
    repairs.absent_members,
    repairs.shortened_logs,
    data.differences,
    data.space,
    availability.silent_members,
    availability.shared_urls,
    speed.disks,
    speed.unequal_disks,
    network.full_links,
    availability.members_that_do_not_serve,
    data.fragmented_memory,
    speed.lag,
    network.slow_links,
    network.distant_leader,
    speed.elections,
    data.compaction,
    backups.members_without_backup,
    backups.stopped_backup,
    backups.different_flags,
    backups.problems,
    backups.wrong_clock,
    backups.old_backup,
    backups.overdue_checks,
    repairs.damaged_stores,
    availability.membership,
    shared_ca,
    blind_spots,
)
"""All rules. Causes come before their effects, because the first of a member's worst problems becomes its state."""


def judge(facts: Facts) -> Report:
    """Apply all rules or, if the cluster refuses the client, those that can explain that."""
    findings = [found for rule in (certificates.RULES if facts.refused else RULES) for found in rule(facts)]
    findings = [histories.without_splitting(facts, one) for one in findings]
    findings = sorted(certificates.without_effects(facts, findings), key=lambda one: SEVERITIES.index(one.severity))
    problems = [one for one in findings if one.severity != "note"]
    voters = availability.voters(facts)
    working = sum(availability.works(facts, one) for one in voters)
    tolerated = None
    summary = f"Found {plural(len(problems), 'problem')}." if problems else "Found no problem."
    if facts.refused:
        summary += " Nothing else was examined, because no member serves this client."
    elif any(one.seen.superseded_by for one in facts.members):
        summary += " The cluster's history is superseded."
    elif not availability.has_quorum(facts):
        summary += " No given endpoint has a quorum." if facts.unlisted else " The cluster has no quorum."
    elif not facts.unlisted:
        # A recovering member cannot help to replace a leader that has failed.
        electors = sum(availability.works(facts, one) and not one.seen.recovering for one in voters)
        # Clamp at 0: a read has proved that there is a quorum, even if fewer voters are known to work.
        tolerated = max(0, electors - (len(voters) // 2 + 1))
        more = "more " if working < len(voters) else ""
        failures = plural(tolerated, f"{more}failure") if tolerated else f"no {more}failures"
        verb = "works" if working == 1 else "work"
        summary += f" {working} of {plural(len(voters), 'voter')} {verb}, and the cluster tolerates {failures}."
    if backup := backups.summary(facts):
        summary += f" {backup}"
    return Report(
        "healthy" if not problems else "critical" if problems[0].severity == "critical" else "warning",
        summary,
        len(voters),
        working,
        tolerated,
        backups.age_seconds(facts),
        facts.seconds,
        [_member(facts, one, problems) for one in facts.members],
        findings,
    )


def _member(facts: Facts, one: MemberFacts, problems: Sequence[Finding]) -> MemberReport:
    seen = one.seen
    worst = next((problem for problem in problems if one.name in problem.members), None)
    if worst is None and problems and (facts.refused or not seen.responds):
        # A member that refuses this client is not known to be healthy. Prefer a problem that names no other member.
        worst = next((problem for problem in problems if not problem.members), problems[0])
    if worst is None and not availability.has_quorum(facts):
        worst = problems[0]
    leads = one is facts.leader or (seen.audit_log_blocked and seen.after.total("etcd_server_is_leader"))
    role = "leader" if leads else "follower" if seen.responds and seen.knows_leader else ""
    return MemberReport(
        one.name,
        f"{one.member.id:x}",
        seen.endpoint,
        "learner" if one.member.is_learner else role,
        worst.severity if worst else None,
        worst.code if worst else "healthy",
        speed.read_seconds(seen),
        speed.sync_seconds(seen),
        data.size_bytes(seen),
        data.quota_bytes(seen),
    )
