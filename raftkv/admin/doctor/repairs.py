"""Rules about what a member of raftkv does by itself: repair, rejoin, and recovery of its log."""

from collections.abc import Iterator

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.availability import has_quorum, lacks_data_for_quorum, voters, works
from raftkv.admin.doctor.copies import Copies
from raftkv.admin.doctor.facts import Facts
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import listed, plural


def absent_members(facts: Facts) -> Iterator[Finding]:
    """Report members that run without their data, because they start, join, are repaired or rejoin."""
    severity: Severity = "warning" if has_quorum(facts) else "critical"
    for one in facts.members:
        name, seen = one.name, one.seen
        if not (seen.absent or (seen.joining and seen.knows_leader)) or seen.waits_for_space:
            continue
        code, summary = "starting", f"{name} is still starting."
        remedy = Remedy.WAIT_FOR_START
        if seen.joining:
            code, summary = "joining", f"{name} is catching up for the first time, and serves no data until then."
        elif seen.rejoining:
            code, summary = "rejoining", f"{name} has lost its data, and is rejoining with a new ID."
        elif seen.after.total("raftkv_member_state", state="repairing"):
            code, summary = "repairing", f"{name} is replacing its store with that of another member."
        elif seen.after.total("raftkv_member_state", state="restoring"):
            summary = f"{name} has no data, and is restoring a backup or waiting for the others to do so."
        elif seen.after.total("raftkv_member_state", state="waiting"):
            summary, remedy = f"{name} is waiting to be added to the cluster.", Remedy.FOLLOW_LOG
        advice = advise(remedy if code == "starting" else Remedy.WAIT_FOR_RETURN)
        if seen.rejoining and lacks_data_for_quorum(facts):
            summary, advice = (
                f"{name} has lost its data, and cannot rejoin without a leader.",
                advise(Remedy.FOLLOW_LOG),
            )
        evidence = [f"/readyz: {reason.rpartition('raftkv: ')[2].rstrip('.')}." for reason in seen.unready]
        check = suggestions.at(seen.endpoint, "endpoint", "health")
        yield Finding(severity, code, [name], summary, evidence, advice, [check])


def shortened_logs(facts: Facts) -> Iterator[Finding]:
    """Report members that may have lost acknowledged entries, and the election that waits because of them."""
    missing = [one for one in voters(facts) if one.seen.absent or not (one.seen.responds or works(facts, one))]
    present = [one for one in voters(facts) if one not in missing]
    # Accepting a loss is dangerous, so suggest it only if it would allow an election: a majority is present, but only
    # when the recovering members are counted.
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
        remedies = [Remedy.START_LEARNERS] if waits and learners else []
        values = {"name": one.name, "learners": listed(learners) if learners else ""}
        if waits and missing and one in present:
            values["voters"] = listed(other.name for other in missing)
            remedies += [Remedy.BRING_BACK_VOTERS, Remedy.ACCEPT_LOSS]
            commands = ["raftkv wal accept-loss DATA_DIR"]
            if silent := [other for other in missing if not other.seen.responds]:
                values["silent"] = listed(other.name for other in silent)
                remedies.append(Remedy.REMOVE_SILENT)
                commands += map(suggestions.remove, silent)
                if (copies := Copies(facts)).cluster:
                    remedies.append(Remedy.REVOKE_REMOVED)
                    commands += map(copies.revoke_command, silent)
            summary = f"No leader can be elected without {values['voters']}: {problem}"
            yield Finding(
                "critical", "recovering", [one.name], summary, evidence, advise(*remedies, **values), commands
            )
        else:
            advice = advise(*remedies, Remedy.WAIT_FOR_RECOVERY, **values)
            yield Finding("warning", "recovering", [one.name], problem, evidence, advice, ["raftctl doctor"])


def damaged_stores(facts: Facts) -> Iterator[Finding]:
    """Report damage that has not been repaired, and the files that repairs have left."""
    show = ["cat DATA_DIR/member/quarantine/*/reason.txt"]
    for one in facts.members:
        name, metrics = one.name, one.seen.after
        if metrics.total("raftkv_store_damaged"):
            evidence = ["A file cannot be read or fails its checksum. The member's log names it."]
            advice = advise(Remedy.WAIT_FOR_REPAIR, Remedy.SALVAGE)
            summary = f"The store of {name} is damaged, and has not been repaired yet."
            yield Finding("critical", "damaged", [name], summary, evidence, advice, ["raftctl snapshot salvage --help"])
        if count := metrics.total("raftkv_quarantined_directories", kind="differed"):
            summary = f"{name} once differed from the majority although its checksums were valid."
            evidence = [f"It keeps {plural(count, 'old store')} in member/quarantine, and stops if it differs again."]
            advice = advise(Remedy.MOVE_QUARANTINED_STORE)
            yield Finding("warning", "quarantined-store", [name], summary, evidence, advice, show)
        if count := metrics.total("raftkv_quarantined_directories", kind="damaged") + metrics.total(
            "raftkv_quarantined_directories", kind="lost"
        ):
            summary = f"{name} has set old data aside, after damage or after its removal."
            evidence = [f"It keeps the files of {plural(count, 'incident')} in member/quarantine."]
            advice = advise(Remedy.DELETE_QUARANTINED_FILES)
            yield Finding("note", "quarantined-files", [name], summary, evidence, advice, show)
