"""Applies all rules to the facts. Rules use neither I/O nor a clock, so equal facts give equal reports."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from raftkv.tools.doctor import availability, backups, data, histories, network, repairs, speed
from raftkv.tools.doctor.facts import CA_CERTIFICATE, Facts, MemberFacts
from raftkv.tools.doctor.remedies import Remedy, advise
from raftkv.tools.doctor.report import SEVERITIES, Finding, MemberReport, Report
from raftkv.tools.doctor.wording import duration, listed, plural

EXPIRY_SECONDS = 30 * 86400
"""Time before its expiry from which a certificate is reported."""
EXPIRY_SHARE = 0.2
"""Cap on `EXPIRY_SECONDS`, as a share of a certificate's lifetime. Short-lived ones are renewed late by design."""


def certificates(facts: Facts) -> Iterator[Finding]:
    """Report certificates that have expired or will soon."""
    owned = [([one.name], found) for one in facts.members for found in one.seen.certificates]
    for names, found in [*owned, *(([], found) for found in facts.certificates)]:
        left = found.ends - facts.now
        if left < min(EXPIRY_SECONDS, EXPIRY_SHARE * (found.ends - found.begins)):
            when = f"expires in {duration(left)}" if left > 0 else f"expired {duration(-left)} ago"
            own = Remedy.RENEW_CA if found.use == CA_CERTIFICATE else Remedy.RENEW_CLIENT
            source = f"openssl s_client -connect {found.place.partition('://')[2]} </dev/null | openssl x509"
            yield Finding(
                "warning" if left > 0 else "critical",
                "certificate",
                names,
                f"The {found.use} of {names[0] if names else 'this client'} {when}.",
                [f"{found.place}: valid until {datetime.fromtimestamp(found.ends, UTC):%Y-%m-%d %H:%M} UTC."],
                advise(Remedy.RENEW_MEMBER if names else own),
                [f"{source if names else f'openssl x509 -in {found.place}'} -noout -enddate"],
            )


def shared_ca(facts: Facts) -> Iterator[Finding]:
    """Report members whose peer port accepts the certificates of users."""
    if names := [one.name for one in facts.members if one.seen.after.total("raftkv_shared_ca")]:
        summary = f"Every user with a certificate can bypass all permissions at the peer port of {listed(names)}."
        evidence = ["Authentication is enabled, but the peer port trusts the CA of the clients, and allows all names."]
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
    histories.yielded_histories,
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
    certificates,
    repairs.damaged_stores,
    availability.membership,
    shared_ca,
    blind_spots,
)
"""All rules. Causes come before their effects, because the first of a member's worst problems becomes its state."""


def judge(facts: Facts) -> Report:
    """Apply all rules."""
    findings = sorted(
        (found for rule in RULES for found in rule(facts)), key=lambda one: SEVERITIES.index(one.severity)
    )
    problems = [one for one in findings if one.severity != "note"]
    voters = availability.voters(facts)
    working = sum(availability.works(facts, one) for one in voters)
    tolerated = None
    summary = f"Found {plural(len(problems), 'problem')}." if problems else "Found no problem."
    if any(one.seen.yields_to for one in facts.members):
        summary += " The cluster has yielded to another history."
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
    if worst is None and not availability.has_quorum(facts):
        worst = problems[0]
    role = "leader" if one is facts.leader else "follower" if seen.responds and seen.knows_leader else ""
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
