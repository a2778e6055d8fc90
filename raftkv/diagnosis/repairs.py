"""Rules about what a member of raftkv does by itself: repair, rejoin, and recovery of its log."""

from collections.abc import Iterator

from raftkv.diagnosis.availability import has_quorum, voters
from raftkv.diagnosis.facts import Facts
from raftkv.diagnosis.report import Finding, Severity
from raftkv.diagnosis.wording import listed, plural


def absent_members(facts: Facts) -> Iterator[Finding]:
    """Report members that run without their data, because they start, are repaired or rejoin."""
    severity: Severity = "warning" if has_quorum(facts) else "critical"
    for one in facts.members:
        name, seen = one.name, one.seen
        if not seen.absent:
            continue
        code, summary, advice = "starting", f"{name} is still starting.", "Its log shows the progress."
        if any("this member is rejoining" in reason for reason in seen.unready):
            code, summary = "rejoining", f"{name} has lost its data, and is rejoining with a new ID."
        elif seen.after.total("raftkv_repair_in_progress"):
            code, summary = "repairing", f"{name} is replacing its store with that of another member."
        if code != "starting":
            advice = (
                "It returns by itself if a majority is healthy. Until then, stop no other member and delete nothing."
            )
        evidence = [f"/readyz: {reason.rpartition('raftkv: ')[2].rstrip('.')}." for reason in seen.unready]
        check = f"raftctl endpoint health --endpoints {seen.endpoint}"
        yield Finding(severity, code, [name], summary, evidence, advice, [check])


def shortened_logs(facts: Facts) -> Iterator[Finding]:
    """Report members that may have lost acknowledged entries."""
    silent = [one.name for one in voters(facts) if not one.seen.responds]
    for one in facts.members:
        if not one.seen.recovering:
            continue
        summary = f"{one.name} dropped a damaged end of its log, and may have lost acknowledged entries."
        evidence = ["Until a leader has sent them again, its vote counts only if all voters agree."]
        if has_quorum(facts) or not silent:
            advice = "It recovers by itself once it has caught up with a leader. Until then, stop no other member."
            yield Finding("warning", "recovering", [one.name], summary, evidence, advice, ["raftctl doctor"])
        else:
            advice = (
                f"Bring back {listed(silent)}. Only if that is impossible, stop {one.name} and accept the loss on its "
                "machine. Acknowledged writes that the new leader lacks are then gone."
            )
            commands = ["raftkv wal accept-loss DATA_DIR"]
            yield Finding("critical", "recovering", [one.name], summary, evidence, advice, commands)


def damaged_stores(facts: Facts) -> Iterator[Finding]:
    """Report damage that has not been repaired, and the files that repairs have left."""
    show = ["cat DATA_DIR/member/kept/*/reason.txt"]
    for one in facts.members:
        name, metrics = one.name, one.seen.after
        if metrics.total("raftkv_store_damaged"):
            evidence = ["A file cannot be read or fails its checksum. The member's log names it."]
            advice = "It fetches a store as soon as a majority can confirm one. A sole member needs a backup instead."
            summary = f"The store of {name} is damaged, and has not been repaired yet."
            yield Finding("critical", "damaged", [name], summary, evidence, advice, ["raftctl snapshot restore --help"])
        if count := metrics.total("raftkv_kept_directories", kind="differed"):
            summary = f"{name} once differed from the majority although its checksums were valid."
            evidence = [f"It keeps {plural(count, 'old store')} in member/kept, and stops if it differs again."]
            advice = "That store may have had the better data. Inspect it on the member's machine, then move it away."
            yield Finding("warning", "kept-store", [name], summary, evidence, advice, show)
        if count := metrics.total("raftkv_kept_directories", kind="damaged") + metrics.total(
            "raftkv_kept_directories", kind="lost"
        ):
            summary = f"{name} has found its data damaged before."
            evidence = [f"It keeps the files of {plural(count, 'incident')} in member/kept."]
            advice = "Check the health of its disk. The kept files may be deleted."
            yield Finding("note", "kept-files", [name], summary, evidence, advice, show)
