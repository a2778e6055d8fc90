"""Rules about continuous backup."""

from collections.abc import Iterator

from raftkv.tools.doctor.facts import Facts, MemberFacts
from raftkv.tools.doctor.remedies import Remedy, advise
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.wording import duration, listed, plural, size

OLD_SECONDS = 60
"""Age from which the backup is reported. An archive that keeps up stays within a few seconds."""
_AGE = "raftkv_backup_age_seconds"


def age_seconds(facts: Facts) -> float | None:
    """Return the age of the oldest change that cannot be restored yet; 0 if there is none, None if it is unknown."""
    witness = _witness(facts)
    return witness.seen.after.total(_AGE) if witness else None


def old_backup(facts: Facts) -> Iterator[Finding]:
    """Report an archive that does not keep up."""
    witness = _witness(facts)
    if witness is None or (age := witness.seen.after.total(_AGE)) < OLD_SECONDS:
        return
    metrics = witness.seen.after
    evidence = [f"{witness.name} holds {size(metrics.total('raftkv_backup_backlog_bytes'))} of unarchived changes."]
    if failures := metrics.total("raftkv_backup_failures_total"):
        evidence.append(f"It has counted {plural(failures, 'failure')} of the archive since it started.")
    if metrics.total("raftkv_backup_gaps_total"):
        evidence.append("It has had to drop changes, so the archive has a gap without restore points.")
    yield Finding(
        "warning",
        "backup-old",
        [],
        f"The backup is {duration(age)} old. Later changes would be lost with the cluster.",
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
        summary = f"--backup-url is missing on {listed(others)}."
        advice = advise(Remedy.SAME_BACKUP_FLAGS)
        yield Finding("warning", "backup-partial", others, summary, evidence, advice, ["raftctl doctor"])


def _witness(facts: Facts) -> MemberFacts | None:
    """Return the member whose backup metrics to trust: the leader, or the serving member with the highest age.

    Members that serve no reads are ignored, because they may be cut off and have stale metrics.
    """
    if facts.leader and _AGE in facts.leader.seen.after:
        return facts.leader
    informed = [one for one in facts.members if one.seen.serves and _AGE in one.seen.after]
    return max(informed, key=lambda one: one.seen.after.total(_AGE), default=None)
