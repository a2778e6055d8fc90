"""Rules about what a member of raftkv does by itself: repair, rejoin, and recovery of its log."""

from collections.abc import Iterator

from raftkv.diagnosis.availability import has_quorum, voters, works
from raftkv.diagnosis.facts import Facts
from raftkv.diagnosis.report import Finding, Severity
from raftkv.diagnosis.wording import listed, plural


def absent_members(facts: Facts) -> Iterator[Finding]:
    """Report members that run without their data, because they start, join, are repaired or rejoin."""
    severity: Severity = "warning" if has_quorum(facts) else "critical"
    for one in facts.members:
        name, seen = one.name, one.seen
        if not (seen.absent or (seen.joining and seen.knows_leader)) or seen.waits_for_space:
            continue
        code, summary, advice = "starting", f"{name} is still starting.", "Its log shows the progress."
        if seen.joining:
            code, summary = "joining", f"{name} is catching up for the first time, and serves no data until then."
        elif seen.after.total("raftkv_member_state", state="rejoining"):
            code, summary = "rejoining", f"{name} has lost its data, and is rejoining with a new ID."
        elif seen.after.total("raftkv_member_state", state="repairing"):
            code, summary = "repairing", f"{name} is replacing its store with that of another member."
        if code != "starting":
            advice = (
                "It returns by itself if a majority is healthy. Until then, stop no other member and delete nothing."
            )
        evidence = [f"/readyz: {reason.rpartition('raftkv: ')[2].rstrip('.')}." for reason in seen.unready]
        check = f"raftctl endpoint health --endpoints {seen.endpoint}"
        yield Finding(severity, code, [name], summary, evidence, advice, [check])


def shortened_logs(facts: Facts) -> Iterator[Finding]:
    """Report members that may have lost acknowledged entries, and the election that waits because of them."""
    missing = [one for one in voters(facts) if one.seen.absent or not (one.seen.responds or works(facts, one))]
    present = [one for one in voters(facts) if one not in missing]
    # Accepting a loss is dangerous, so it is suggested only where it leads to a leader.
    majority = len(voters(facts)) // 2 + 1
    waits = not has_quorum(facts) and sum(not one.seen.recovering for one in present) < majority <= len(present)
    learners = [one.name for one in facts.members if one.member.is_learner and not one.seen.responds]
    for one in facts.members:
        if not one.seen.recovering:
            continue
        problem = f"{one.name} dropped a damaged end of its log, and may have lost acknowledged entries."
        evidence = [
            "A power failure during a write can cause this, and so can a failing disk.",
            "Until a leader has sent the entries again, its vote counts only if all voters agree.",
        ]
        if waits and learners:
            evidence.append(f"That includes a learner whose promotion had begun, so also start {listed(learners)}.")
        if waits and missing and one in present:
            names = listed([other.name for other in missing])
            advice = (
                f"Bring back {names}, which loses nothing. Only if that is impossible, stop {one.name}, accept the "
                "loss on its machine, and start it again. Acknowledged writes that the new leader lacks are then gone."
            )
            commands = ["raftkv wal accept-loss DATA_DIR"]
            if silent := [other for other in missing if not other.seen.responds]:
                advice += f" Once there is a leader, remove {listed([other.name for other in silent])} for good."
                commands += [f"raftctl member remove {other.member.id:x}" for other in silent]
            summary = f"No leader can be elected without {names}: {problem}"
            yield Finding("critical", "recovering", [one.name], summary, evidence, advice, commands)
        else:
            advice = "It recovers by itself once it has caught up with a leader. Until then, stop no other member."
            yield Finding("warning", "recovering", [one.name], problem, evidence, advice, ["raftctl doctor"])


def damaged_stores(facts: Facts) -> Iterator[Finding]:
    """Report damage that has not been repaired, and the files that repairs have left."""
    show = ["cat DATA_DIR/member/kept/*/reason.txt"]
    for one in facts.members:
        name, metrics = one.name, one.seen.after
        if metrics.total("raftkv_store_damaged"):
            evidence = ["A file cannot be read or fails its checksum. The member's log names it."]
            advice = (
                "It fetches a store as soon as a majority can confirm one. A sole member cannot: follow the advice in "
                "its log, or stop it and salvage what is intact."
            )
            summary = f"The store of {name} is damaged, and has not been repaired yet."
            yield Finding("critical", "damaged", [name], summary, evidence, advice, ["raftctl snapshot salvage --help"])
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
