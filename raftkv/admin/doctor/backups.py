"""Rules about continuous backup. They repeat what the members have checked, and never read the archive."""

from collections.abc import Iterator

from raftkv.admin.doctor.backup_problems import DIAGNOSES
from raftkv.admin.doctor.facts import Facts, MemberFacts
from raftkv.admin.doctor.pages import MetricsPage
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import duration, listed, plural, size
from raftkv.system import quoting

OLD_SECONDS = 60
"""Age beyond --backup-interval from which the backup is reported. An archive that keeps up needs a few seconds."""
OVERDUE_SECONDS = 600
"""Time beyond twice --backup-check-interval after which a check is overdue."""
SKEW_SECONDS = 5
"""How far a member's clock may be ahead of this machine's without being mentioned."""
WRONG_CLOCK_SECONDS = 300
"""Difference between the leader's clock and this machine's that is reported. It allows for a slow examination."""
_AGE, _INFO, _PROBLEM = "raftkv_backup_age_seconds", "raftkv_backup_info", "raftkv_backup_problem"
_OTHER_TIMELINES = {"unrelated", "second_writer", "replaced"}
_UNCHECKED = "raftkv_backup_unchecked_seconds"


def age_seconds(facts: Facts) -> float | None:
    """Return the age of the oldest change that is not uploaded; 0: there is none. None: no backup is known to exist."""
    return _age_seconds(_of_leader(facts))


def _age_seconds(metrics: MetricsPage) -> float | None:
    exists = metrics.total("raftkv_backup_oldest_revision") and not metrics.total(_PROBLEM, kind="missing")
    return metrics.total(_AGE) if exists else None


def summary(facts: Facts) -> str:
    """Return a sentence on what the leader has uploaded and checked; empty if no member has --backup-url."""
    if not any(_AGE in one.seen.after for one in facts.members):
        return ""
    return f"Backup: {_progress(_of_leader(facts), facts.now)}."


def state(metrics: MetricsPage, now: float) -> tuple[str, str]:
    """Return the backup of a leader with these metrics at a Unix time: a word, and a sentence.

    The word is none, stopped, failing, behind or current.
    """
    if _AGE not in metrics:
        is_stopped = metrics.total("raftkv_backup_stopped")
        return "stopped" if is_stopped else "none", "The leader has no --backup-url."
    age, progress = _age_seconds(metrics), _progress(metrics, now)
    is_behind = age is None or age > OLD_SECONDS + metrics.total("raftkv_backup_interval_seconds")
    word = "failing" if metrics.total(_PROBLEM) else "behind" if is_behind else "current"
    return word, f"{progress[0].upper()}{progress[1:]}."


def _progress(metrics: MetricsPage, now: float) -> str:
    if (age := _age_seconds(metrics)) is None:
        return "nothing is known to be restorable"
    intact = _checked(metrics, now, "intact", "checksums intact") or "checksums not checked yet"
    verified = _checked(metrics, now, "verified", "verified (replayed and matched)")
    if metrics.total(_PROBLEM, kind="damaged"):
        intact, verified = "some objects are damaged or lost", verified or "not verified"
    if metrics.total(_PROBLEM, kind="mismatch"):
        verified = "the last verification has failed"
    return f"uploaded up to {f'{duration(age)} ago' if age else 'now'}; {intact}; {verified or 'never verified'}"


def problems(facts: Facts) -> Iterator[Finding]:
    """Report each problem that a member has found, however recently."""
    informed = [one for one in facts.members if one.seen.knows_leader]
    for diagnosis in DIAGNOSES:
        sentences, names = [], set()
        for kind, sentence in diagnosis.sentences.items():
            if reporting := [one.name for one in informed if one.seen.after.total(_PROBLEM, kind=kind)]:
                sentences.append(sentence.format(members=listed(reporting)))
                names.update(reporting)
        if members := [one for one in informed if one.name in names]:
            # Blame no member for the contents of the archive, which the leader only reports.
            blamed = any("{members}" in sentence for sentence in diagnosis.sentences.values())
            if _OTHER_TIMELINES & diagnosis.sentences.keys():
                # The listing cannot tell, because clusters with the same flags have the same ID.
                sentences.append(f"This cluster's own timeline is {_setting(members[0].seen.after, 'timeline')}.")
            yield Finding(
                diagnosis.severity,
                diagnosis.code,
                sorted(names) if blamed else [],
                sentences[0],
                [*sentences[1:], f'Search the log of {members[0].name} for "the backup has a problem".'],
                advise(*diagnosis.remedies),
                [_command(template, members[0].seen.after) for template in diagnosis.commands],
            )


def different_flags(facts: Facts) -> Iterator[Finding]:
    """Report members whose URLs or recipients differ. They notice that themselves only once an archive exists."""
    settings = {one.name: labels for one in facts.members for labels, _ in one.seen.after.samples(_INFO)}
    for label, flag in (("url", "--backup-url"), ("recipients", "--backup-recipient")):
        if len({labels[label] for labels in settings.values()}) > 1:
            evidence = [f"{name}: {labels[label] or 'not set'}" for name, labels in settings.items()]
            text, advice = f"The members differ in {flag}.", advise(Remedy.SAME_BACKUP_FLAGS)
            yield Finding("warning", "backup-flags", [], text, evidence, advice, ["raftctl doctor"])


def wrong_clock(facts: Facts) -> Iterator[Finding]:
    """Report a leader whose clock is far from this machine's. Members cannot notice an error that all of them share."""
    metrics = _of_leader(facts)
    if (
        facts.leader is None
        or not metrics.total("raftkv_backup_intact_revision")
        or metrics.total(_PROBLEM, kind="clock")
    ):
        return
    # The time of a check plus its age is what the leader's clock shows now.
    ahead = (
        metrics.total("raftkv_backup_intact_timestamp_seconds") + metrics.total(_UNCHECKED, check="intact") - facts.now
    )
    if abs(ahead) > WRONG_CLOCK_SECONDS:
        name, direction = facts.leader.name, "ahead of" if ahead > 0 else "behind"
        text = f"The clock of {name} is {duration(abs(ahead))} {direction} this machine's."
        evidence = ["It dates the archived changes. Check this machine's clock first."]
        yield Finding("warning", "backup-clock", [name], text, evidence, advise(Remedy.SET_CLOCKS))


def stopped_backup(facts: Facts) -> Iterator[Finding]:
    """Report a cluster that has had an archive, if no member has --backup-url."""
    found = [labels for one in facts.members for labels, _ in one.seen.after.samples("raftkv_backup_stopped")]
    if found and not any(_AGE in one.seen.after for one in facts.members):
        # Without a timeline, this is a restored copy that has never had a backup of its own, such as a drill.
        yield Finding(
            "warning" if found[0]["timeline"] else "note",
            "backup-stopped",
            [],
            "Nothing is archived, because no member has --backup-url.",
            [f"This data was once archived to {found[0]['url']}."],
            advise(Remedy.RESUME_BACKUP, Remedy.END_BACKUP),
        )


def overdue_checks(facts: Facts) -> Iterator[Finding]:
    """Report checks that have not passed for too long. The leader measures that, so this machine's clock is unused."""
    if age_seconds(facts) is None:
        return
    metrics = _of_leader(facts)
    interval = metrics.total("raftkv_backup_check_interval_seconds")
    limit, evidence = 2 * interval + OVERDUE_SECONDS, [f"--backup-check-interval is {duration(interval)}."]
    if (waited := metrics.total(_UNCHECKED, check="intact")) > limit:
        text = f"The checksums of the backup have not been confirmed for {duration(waited)}."
        yield Finding("warning", "backup-unchecked", [], text, evidence, advise(Remedy.OPEN_ARCHIVE))
    waited, verified = metrics.total(_UNCHECKED, check="verified"), metrics.total("raftkv_backup_verified_revision")
    if manual := not metrics.total("raftkv_backup_verifies"):
        reason = "they have no private key" if _setting(metrics, "recipients") else "of --backup-verify=false"
        evidence = [f"The members do not verify it, because {reason}.", *evidence]
        evidence.append("The leader takes up to a minute to notice a verification.")
    if (waited > limit or (manual and not verified)) and not metrics.total(_PROBLEM, kind="mismatch"):
        severity: Severity = "warning" if waited > limit else "note"
        text = f"The backup has {f'not been verified for {duration(waited)}' if verified else 'never been verified'}."
        commands = [_command("raftctl backup verify {url}", metrics)]
        yield Finding(severity, "backup-unverified", [], text, evidence, advise(Remedy.VERIFY_REGULARLY), commands)


def old_backup(facts: Facts) -> Iterator[Finding]:
    """Report an archive that does not keep up."""
    if (reporter := _reporting_member(facts)) is None:
        return
    metrics = reporter.seen.after
    if (age := metrics.total(_AGE)) < OLD_SECONDS + metrics.total("raftkv_backup_interval_seconds"):
        return
    evidence = [f"{reporter.name} holds {size(metrics.total('raftkv_backup_backlog_bytes'))} of unarchived changes."]
    if failures := metrics.total("raftkv_backup_failures_total"):
        evidence.append(f"It has counted {plural(failures, 'failure')} of the archive since it started.")
    if metrics.total("raftkv_backup_gaps_total"):
        evidence.append("It has had to drop changes, so the archive has a gap without restore points.")
    if not failures:
        evidence.append("No request has failed, so a large base backup may only need more time.")
    yield Finding(
        "warning",
        "backup-old",
        [],
        f"Changes have waited {duration(age)} to be archived. They would be lost with the cluster.",
        evidence,
        advise(Remedy.OPEN_ARCHIVE, Remedy.SAVE_SNAPSHOT),
        ["raftctl snapshot save backup.db"],
    )


def members_without_backup(facts: Facts) -> Iterator[Finding]:
    """Report members that lack --backup-url although others have it. Archiving stops while such a member leads."""
    started = [one for one in facts.members if one.seen.is_raftkv and not one.seen.absent]
    archiving = [one.name for one in started if _AGE in one.seen.after]
    others = [one.name for one in started if _AGE not in one.seen.after]
    if archiving and others:
        evidence = [f"The flag is set only on {listed(archiving)}, and only the leader archives."]
        if facts.leader and facts.leader.name in others:
            evidence.append(f"{facts.leader.name} is the leader, so nothing is being archived.")
        text = f"--backup-url is missing on {listed(others)}."
        advice = advise(Remedy.SAME_BACKUP_FLAGS)
        yield Finding("warning", "backup-partial", others, text, evidence, advice, ["raftctl doctor"])


def _reporting_member(facts: Facts) -> MemberFacts | None:
    """Return the member whose backup metrics to trust: the leader, or the serving member with the highest age.

    Members that serve no reads are ignored, because they may be cut off and have stale metrics.
    """
    if facts.leader and _AGE in facts.leader.seen.after:
        return facts.leader
    informed = [one for one in facts.members if one.seen.serves and _AGE in one.seen.after]
    return max(informed, key=lambda one: one.seen.after.total(_AGE), default=None)


def _of_leader(facts: Facts) -> MetricsPage:
    return facts.leader.seen.after if facts.leader else MetricsPage()


def _setting(metrics: MetricsPage, label: str) -> str:
    return next((labels[label] for labels, _ in metrics.samples(_INFO)), "")


def _checked(metrics: MetricsPage, now: float, check: str, result: str) -> str:
    """Return `result` with the revision and the time of a check; empty if none has passed."""
    if not (revision := metrics.total(f"raftkv_backup_{check}_revision")):
        return ""
    seconds = now - metrics.total(f"raftkv_backup_{check}_timestamp_seconds")
    when = f"{duration(max(seconds, 1))} ago" if seconds > -SKEW_SECONDS else "at an unknown time (the clocks differ)"
    return f"{result} up to revision {revision:.0f}, {when}"


def _command(template: str, metrics: MetricsPage) -> str:
    """Return a command for the archive of the member that has these metrics."""
    recipients = _setting(metrics, "recipients")
    command = template.format(
        url=quoting.command(_setting(metrics, "url")),
        recipients=recipients and f" {quoting.command('--recipient', recipients)}",
    )
    if template.startswith("raftctl backup verify"):
        if any(metrics.total(_PROBLEM, kind=kind) for kind in _OTHER_TIMELINES):
            command += f" {quoting.command('--timeline', _setting(metrics, 'timeline'))}"
        if recipients:
            command += " --identity KEY_FILE"
    return command
