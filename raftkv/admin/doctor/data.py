"""Rules about the stores: space, compaction, and members whose data differs."""

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.availability import has_quorum
from raftkv.admin.doctor.facts import NEEDS_ROOT, Facts, MemberFacts, Observation
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import listed, plural, size
from raftkv.client import Status
from raftkv.system.files import INODE_BYTES
from raftkv.system.quoting import Operand

NEARLY_FULL = 0.8
"""Share of the quota from which a store is reported."""
FREE_BYTES = 128 << 20
"""Unused space in a store that is worth a defragmentation, if it is also more than half of the store."""
NEVER_COMPACTED, NOT_COMPACTED = 100_000, 1_000_000
"""Retained revisions that cause a warning: for a store that was never compacted, and for any other store."""
KEPT_REVISIONS = 1000
"""Number of revisions that a suggested compaction leaves for watchers."""
_SHRINK_OR_RAISE = (Remedy.COMPACT, Remedy.DELETE_KEYS, Remedy.RAISE_QUOTA)
_RESOURCES = {
    "bytes": ("is full", Remedy.FREE_DISK, "df -h DATA_DIR"),
    "inodes": ("is out of inodes", Remedy.FREE_INODES, "df -i DATA_DIR"),
    "quota": ("has reached the quota of its file system", Remedy.RAISE_DISK_QUOTA, "df -h DATA_DIR"),
}
"""For each resource that a disk can lack: the problem, the remedy, and a command that shows the file system."""


def quota_bytes(seen: Observation) -> int | None:
    """Return the quota of a member; None if it has none, or it is unknown. Status has it only since etcd 3.6."""
    quota = int(seen.after.total("etcd_server_quota_backend_bytes")) or (
        seen.status.db_size_quota if seen.status else 0
    )
    return quota if quota > 0 else None


def size_bytes(seen: Observation) -> int | None:
    """Return the size that counts towards the quota: the data in use for raftkv, and the whole file for etcd."""
    if seen.status is None:
        return None
    return seen.status.db_size_in_use if seen.is_raftkv else seen.status.db_size


def _alarmed(facts: Facts, kind: str) -> set[int]:
    """Return the IDs of the members that have an alarm of this kind.

    If there is a leader, only its list counts, because a member that is cut off may still list cleared alarms.
    """
    asked = [facts.leader] if facts.leader else facts.members
    return {member for one in asked for member, found in one.seen.alarms if found == kind}


def _compacted(seen: Observation) -> int:
    return max(0, int(seen.after.total("etcd_debugging_mvcc_compact_revision")))


def _retained(seen: Observation, status: Status) -> int:
    """Return the number of revisions since the last compaction. Only raftkv can have skipped some of them."""
    if "raftkv_retained_revisions" in seen.after:
        return int(seen.after.total("raftkv_retained_revisions"))
    return max(0, status.revision - _compacted(seen))


def _compact(seen: Observation, status: Status) -> str:
    return f"raftctl compaction {status.revision - min(KEPT_REVISIONS, _retained(seen, status) // 10)}"


def space(facts: Facts) -> Iterator[Finding]:
    """Report NOSPACE alarms, stores near their quota, and stores that are mostly unused space."""
    alarmed = _alarmed(facts, "NOSPACE")
    nearly_full: list[tuple[str, str]] = []
    commands: list[str] = []
    for one in facts.members:
        name, seen, status = one.name, one.seen, one.seen.status
        used, quota = size_bytes(seen), quota_bytes(seen)
        if status is None or used is None:
            continue
        compact, defragment = _compact(seen, status), suggestions.at(seen.endpoint, "defrag")
        usage = f"{name} uses {size(used)}" + (f", {used / quota:.0%} of its quota of {size(quota)}." if quota else ".")
        near = quota is not None and used >= NEARLY_FULL * quota
        if "flush" in seen.missing_bytes:
            alarmed.discard(one.member.id)
            yield _unwritable(one)
        elif one.member.id in alarmed:
            alarmed.remove(one.member.id)
            yield _full(one, usage, near=near, commands=["raftctl du", compact, defragment])
        elif seen.after.total("raftkv_disk_refuses_puts") and not seen.waits_for_space:
            yield _full_disk(one, "it refuses puts", [usage], ["raftctl du", compact])
        elif near:
            nearly_full.append((name, usage))
            commands = [
                *(commands or ["raftctl du", compact]),
                *([] if seen.is_raftkv else [defragment]),
            ]
        elif (unused := status.db_size - status.db_size_in_use) > max(FREE_BYTES, status.db_size_in_use):
            evidence = [f"{size(unused)} of its {size(status.db_size)} are unused."]
            advice = advise(Remedy.DEFRAGMENT)
            yield Finding(
                "note", "fragmented", [name], f"The store of {name} is mostly empty.", evidence, advice, [defragment]
            )
    for member in sorted(alarmed):
        name = next((one.name for one in facts.members if one.member.id == member), f"{member:x}")
        summary = f"{name} ran out of space, so the whole cluster refuses puts."
        evidence = ["Its NOSPACE alarm is active, and it did not report its size."]
        advice = advise(Remedy.MAKE_ROOM, *([Remedy.REMOVE_FULL] if has_quorum(facts) else []))
        yield Finding("critical", "full", [name], summary, evidence, advice, ["raftctl alarm disarm"])
    if nearly_full:
        names, evidence = map(list, zip(*nearly_full, strict=True))
        summary = f"The quota is nearly used up on {listed(names)}. Once it is, the cluster refuses puts."
        yield Finding("warning", "quota", names, summary, evidence, advise(*_SHRINK_OR_RAISE), commands)


def missing_space(facts: Facts) -> Iterator[Finding]:
    """Report members that accept no data, because it does not fit on their disk."""
    severity: Severity = "warning" if has_quorum(facts) else "critical"
    purposes = {"snapshot": "a snapshot", "repair": "a repair", "entries": "more entries"}
    for one in facts.members:
        if not (missing := one.seen.missing_bytes) or "flush" in missing:
            continue
        purpose = max(missing, key=missing.__getitem__)
        summary = f"The disk of {one.name} has no room for {purposes.get(purpose, purpose)}."
        evidence = ["It accepts no data that does not fit, and raises no alarm."]
        if one.member.is_learner:
            evidence.append("It is a learner, and is not promoted meanwhile.")
        evidence += _holders(one.seen)
        # Rounded up with a margin, because the store may grow until the next attempt.
        mib = math.ceil(missing[purpose] / 2**20) + 1
        quota = max(filter(None, (quota_bytes(other.seen) for other in facts.members)), default=0)
        plan = [Remedy.PLAN_DISK] if quota else []
        advice = advise(Remedy.FREE_MISSING, *plan, mib=mib, size=size(4 * quota + 2**30))
        yield Finding(severity, "no-room", [one.name], summary, evidence, advice, ["df -h DATA_DIR"])


def _shortfall(seen: Observation) -> tuple[str, float]:
    """Return the resource that limits a member's disk, and how much must be freed to end its alarm (bytes)."""
    samples = seen.after.samples("raftkv_disk_shortfall_bytes")
    return next(((labels["resource"], lacking) for labels, lacking in samples), ("bytes", 0))


def _amount(resource: str, size_bytes: float) -> str:
    if resource == "inodes":
        return plural(math.ceil(size_bytes / INODE_BYTES), "inode")
    return f"{math.ceil(size_bytes / 2**20)} MiB"


def _holders(seen: Observation) -> list[str]:
    """Return evidence of what a member keeps on its disk besides its keys and its log."""
    held = seen.after.samples("raftkv_disk_held_bytes")
    lines = [f"A {labels['reader']} holds {size(int(dead))} of compacted data." for labels, dead in held if dead]
    if seen.after.total("raftkv_quarantined_directories"):
        lines.append("It has files in member/quarantine, which take a part of the space.")
    return lines


def _full_disk(one: MemberFacts, effect: str, evidence: list[str], shrink: list[str], *more: Remedy) -> Finding:
    """Report a disk that refuses puts. `shrink` has the commands that make its store smaller, if that can help."""
    seen = one.seen
    resource, shortfall = _shortfall(seen)
    problem, remedy, command = _RESOURCES[resource]
    evidence += [f"Puts need {_amount(resource, shortfall)} more on its disk."] * bool(shortfall) + _holders(seen)
    shrink = shrink if 2 * (size_bytes(seen) or 0) > shortfall > 0 else []
    remedies = [Remedy.END_READER] if seen.after.total("raftkv_disk_held_bytes") else []
    remedies += [remedy, *([Remedy.COMPACT, Remedy.DELETE_KEYS] if shrink else []), *more]
    commands = [command, *shrink, *["raftctl alarm disarm"] * (Remedy.DISARM_BY_HAND in more)]
    summary = f"The disk of {one.name} {problem}, so {effect}."
    return Finding("critical", "full", [one.name], summary, evidence, advise(*remedies), commands)


def _unwritable(one: MemberFacts) -> Finding:
    effect = "this learner receives no data" if one.member.is_learner else "the whole cluster refuses puts"
    amount = _amount(_shortfall(one.seen)[0], one.seen.missing_bytes["flush"])
    evidence = [f"Its store cannot be written until {amount} are freed."]
    return _full_disk(one, effect, evidence, [], Remedy.WAIT_FOR_DISARM)


def _full(one: MemberFacts, usage: str, *, near: bool, commands: list[str]) -> Finding:
    remedies: list[Remedy] = [*_SHRINK_OR_RAISE]
    summary = f"{one.name} has reached its quota, so the whole cluster refuses puts."
    index, index_limit = (one.seen.after.total(f"raftkv_index{name}_bytes") for name in ("", "_limit"))
    if not near and index_limit and index >= NEARLY_FULL * index_limit:
        summary = f"The index of {one.name} has reached its memory limit, so the whole cluster refuses puts."
        usage = f"Its keys, versions and leases take {size(int(index))} of {size(int(index_limit))}."
        remedies, near = [Remedy.COMPACT, Remedy.SHRINK_INDEX, Remedy.RAISE_MEMORY], True
        commands = [command for command in commands if "defrag" not in command]
    elif one.seen.is_raftkv and (not near or one.seen.after.total("raftkv_disk_refuses_puts")):
        evidence, more = ["Its NOSPACE alarm is active.", usage], (Remedy.WAIT_FOR_DISARM, Remedy.DISARM_BY_HAND)
        return _full_disk(one, "the whole cluster refuses puts", evidence, commands[:2], *more)
    elif not near:
        summary = f"{one.name} ran out of space earlier, so the whole cluster still refuses puts."
        remedies, commands = [Remedy.DISARM], []
    if one.seen.is_raftkv:
        remedies.append(Remedy.WAIT_FOR_DISARM)
    advice, commands = advise(*remedies), [*commands, "raftctl alarm disarm"]
    return Finding("critical", "full", [one.name], summary, ["Its NOSPACE alarm is active.", usage], advice, commands)


def fragmented_memory(facts: Facts) -> Iterator[Finding]:
    """Report members that refuse calls, because their process holds much more memory than they count."""
    if names := [one.name for one in facts.members if one.seen.after.total("raftkv_memory_fragmented")]:
        summary = f"Large calls are refused on {listed(names)}, probably because deleted keys have fragmented memory."
        evidence = ["The process holds much more memory than the member counts. A defragmentation does not free it."]
        yield Finding("warning", "fragmented-memory", names, summary, evidence, advise(Remedy.ROLLING_RESTART))


def compaction(facts: Facts) -> Iterator[Finding]:
    """Report a history that grows without limit."""
    seen = facts.leader.seen if facts.leader else None
    if seen is None or seen.status is None or "etcd_debugging_mvcc_compact_revision" not in seen.after:
        return
    compacted, retained = _compacted(seen), _retained(seen, seen.status)
    keys = seen.after.total("etcd_debugging_mvcc_keys_total")
    # Also require two revisions per key, because a compaction cannot remove those that only created keys.
    if retained >= max(NOT_COMPACTED if compacted else NEVER_COMPACTED, 2 * keys):
        yield Finding(
            "warning",
            "compaction",
            [],
            "The history is rarely compacted." if compacted else "The history has never been compacted.",
            [f"The store retains {plural(retained, 'revision')} for {plural(keys, 'key')}."],
            advise(Remedy.COMPACT_REGULARLY),
            [_compact(seen, seen.status)],
        )


def _fingerprints(seen: Observation) -> Iterator[tuple[Hashable, str]]:
    """Yield a position, and a description of the data that must be equal on all members at that position."""
    if seen.status and seen.hash:
        found = seen.hash
        position = (found.revision, max(found.compact_revision, 0), seen.status.version.rpartition(".")[0])
        yield position, f"the hash {found.hash} at revision {found.revision:,}"
    # Status does not read the applied index and the revision atomically, so use the pair only if neither changed during
    # the observation.
    states = {(one.status.raft_applied_index, one.status.revision) for one in seen.samples}
    if len(seen.samples) > 2 and len(states) == 1 and seen.serves:
        index, revision = states.pop()
        yield index, f"revision {revision:,} at applied index {index:,}"


def differences(facts: Facts) -> Iterator[Finding]:
    """Report CORRUPT alarms, and members whose data differs."""
    groups: defaultdict[Hashable, defaultdict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for one in facts.members:
        for position, text in _fingerprints(one.seen):
            groups[position][text].append(one.name)
    alarmed = _alarmed(facts, "CORRUPT")
    evidence = ["The CORRUPT alarm is active, so the cluster refuses requests."] if alarmed else []
    suspects = {one.name for one in facts.members if one.member.id in alarmed}
    for group in groups.values():
        if len(group) > 1:
            evidence += [
                f"{listed(names)} {'has' if len(names) == 1 else 'have'} {text}." for text, names in group.items()
            ]
            if majority := next((names for names in group.values() if len(names) > len(facts.members) / 2), None):
                suspects |= {name for names in group.values() if names is not majority for name in names}
    if evidence:
        found = [one for one in facts.members if one.name in suspects]
        yield _differs(facts, found, evidence, alarmed=bool(alarmed))
    elif facts.unhashed:
        summary = f"The hashes of the members were not compared: {facts.unhashed}."
        advice, command = advise(Remedy.HASH_LATER), "raftctl doctor --hash"
        if facts.unhashed == NEEDS_ROOT:
            advice, command = advise(Remedy.HASH_AS_ROOT), f"{command} --user root"
        yield Finding("note", "not-compared", [], summary, [], advice, [command])


def _differs(facts: Facts, suspects: list[MemberFacts], evidence: list[str], *, alarmed: bool) -> Finding:
    names, quorum = [one.name for one in suspects], has_quorum(facts)
    responding = [one for one in facts.members if one.seen.status]
    if len(suspects) == 1:
        (one,) = suspects
        summary = f"The data of {one.name} differs from that of the other members."
        advice = advise(Remedy.REPLACE_DIFFERING)
        commands = [suggestions.remove(one), suggestions.add(one)]
        if not quorum:
            advice = advise(Remedy.QUORUM_FIRST)
            commands = []
        elif one.seen.is_raftkv and not alarmed:
            advice = advise(Remedy.RESTART_TO_REPAIR, Remedy.REPLACE_UNREPAIRED)
        commands += ["raftctl alarm disarm"] * (alarmed and quorum)
    else:
        # Advise neither replacing members nor disarming the alarm. A replaced member would copy the leader's data,
        # which may be wrong, and without the alarm clients would read that data.
        summary = "The members have different data, and it is not clear which is right."
        advice = advise(Remedy.RESTORE_CHOSEN)
        commands = [
            *(suggestions.at(one.seen.endpoint, "snapshot", "save", _file(one)) for one in responding),
            "raftctl snapshot restore --help",
        ]
    return Finding("critical", "differs", names, summary, evidence, advice, commands)


def _file(one: MemberFacts) -> Operand:
    """Return a file for a member's snapshot. It is in the current directory, whatever the member's name."""
    return Operand(f"{one.name.replace('/', '_')}.db")
