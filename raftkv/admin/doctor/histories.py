"""Tells the members of the cluster from strangers, which belong to another history (docs/design.md#histories)."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from raftkv.admin.doctor import suggestions
from raftkv.admin.doctor.facts import Facts, MemberFacts, Observation
from raftkv.admin.doctor.remedies import Remedy, advise
from raftkv.admin.doctor.report import Finding, Severity
from raftkv.admin.wording import listed


def separate_strangers(facts: Facts, observed: Sequence[Observation]) -> None:
    """Move what strangers reported to `facts.strangers`, so that no rule takes it for the state of a member.

    `observed` has the observations of all endpoints. The cluster's history is that of most listed members; in a tie,
    it is the first in `observed`.
    """
    of_members = [one.seen.history for one in facts.members]
    own = max((seen.history for seen in observed if seen.history), key=of_members.count, default="")
    if own not in of_members:
        return
    facts.strangers = [seen for seen in observed if seen.history not in ("", own)]
    refused = {member for one in facts.members if one.seen.history == own for member in one.seen.refused}
    for place, one in enumerate(facts.members):
        if one.seen.history:
            is_stranger = one.seen.history != own
        else:
            # A refusal alone proves little, because a stranger can have the ID of a member that works.
            is_stranger = one.member.id in refused and not one.seen.responds and not facts.listeners(one)
        if is_stranger:
            facts.members[place] = MemberFacts(one.member, Observation(one.seen.endpoint, is_stranger=True))


def without_splitting(facts: Facts, finding: Finding) -> Finding:
    """Return a finding without its advice to start or restore members, if that could let two histories serve."""
    starts = finding.code in ("no-quorum", "down", "unresponsive", "not-started")
    if starts or (finding.code, finding.severity) == ("recovering", "critical"):
        observed = [one.seen for one in facts.members]
        if facts.strangers or any(seen.superseded_by or seen.refused or seen.displaced for seen in observed):
            return replace(finding, advice=advise(Remedy.CHOOSE_HISTORY), commands=[])
    return finding


def _superseded(facts: Facts) -> list[Observation]:
    return [seen for seen in (*(one.seen for one in facts.members), *facts.strangers) if seen.superseded_by]


def _may_serve(facts: Facts) -> bool:
    """Return whether a history runs that is not known to be superseded."""
    observed = [seen for seen in (*(one.seen for one in facts.members), *facts.strangers) if seen.history]
    unexamined = {member for seen in observed for member in seen.refused} - {seen.id for seen in observed}
    return bool(unexamined or {seen.history for seen in observed} - {seen.history for seen in _superseded(facts)})


def superseded_histories(facts: Facts) -> Iterator[Finding]:
    """Report each superseded history, with the steps to return to it, or to keep another one that serves."""
    observed, superseded = [*(one.seen for one in facts.members), *facts.strangers], _superseded(facts)
    names = {one.seen.endpoint: one.name for one in facts.members}
    keep_other = [Remedy.KEEP_OTHER_HISTORY] if _may_serve(facts) else []
    for history in dict.fromkeys(seen.history for seen in superseded):
        group = [seen for seen in superseded if seen.history == history]
        others = sorted({seen.superseded_by for seen in group})
        evidence = [f"It runs at {listed(names.get(seen.endpoint, seen.endpoint) for seen in group)}."]
        for other in others:
            places = [seen.endpoint for seen in observed if seen.history == other]
            evidence.append(f"{other} runs at {listed(places)}." if places else f"{other} was not examined.")
        if not keep_other:
            evidence.append("No history that serves was found. Each may have writes that the others lack.")
        newest = max(group, key=lambda seen: seen.status.raft_applied_index if seen.status else 0).endpoint
        yield Finding(
            "critical",
            "superseded",
            [names[seen.endpoint] for seen in group if seen.endpoint in names],
            f"The history {history} is superseded by {listed(others)}, and serves no keys or leases.",
            evidence,
            advise(*keep_other, Remedy.KEEP_SUPERSEDED_HISTORY, Remedy.ADD_STRANGERS),
            [suggestions.at(newest, "snapshot", "save", "superseded.db"), "raftctl snapshot salvage DATA_DIR FILE"],
        )


def other_histories(facts: Facts) -> Iterator[Finding]:
    """Report strangers that were observed, or that the members have met."""
    refused = {member for one in facts.members for member in one.seen.refused}
    if not refused and not facts.strangers:
        return
    histories: defaultdict[str, list[Observation]] = defaultdict(list)
    for seen in [*(one.seen for one in facts.members if one.seen.history), *facts.strangers]:
        histories[seen.history].append(seen)
    if superseded := {seen.history for seen in _superseded(facts)}:
        # `superseded_histories` reports these, and they accept no writes.
        for history in superseded:
            histories.pop(history, None)
        if len(histories) <= 1:
            return
    led = [history for history, group in histories.items() if any(seen.knows_leader for seen in group)]
    names = {one.seen.endpoint: one.name for one in facts.members}
    evidence = []
    for history, group in histories.items():
        places = listed(names.get(seen.endpoint, seen.endpoint) for seen in group)
        evidence.append(f"The history {history} runs at {places}, and has {'a' if history in led else 'no'} leader.")
    evidence += [
        f"Member {member:x} has another history. It was not examined, and may be serving clients."
        for member in sorted(refused - {seen.id for seen in facts.strangers})
    ]
    severity: Severity = "warning"
    summary = "Members of different histories are running: the cluster was restored, forced or founded again."
    if len(led) > 1:
        severity, summary = "critical", f"Split brain: {len(led)} histories have a leader, and each accepts writes."
    strangers = [one.name for one in facts.members if one.seen.is_stranger]
    advice = advise(Remedy.STOP_STRANGERS, Remedy.ADD_STRANGERS)
    yield Finding(
        severity, "strangers", strangers, summary, evidence, advice, ["raftctl snapshot salvage DATA_DIR FILE"]
    )
