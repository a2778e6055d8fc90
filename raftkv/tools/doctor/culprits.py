"""Names the client behind a finding, if a single one causes most of the load that the finding is about."""

from dataclasses import replace

from raftkv.tools.doctor.facts import Facts
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.top import MAX_SECONDS, amount_text, period

RECENT_SECONDS = 60
CAUSES = {
    "full": (MAX_SECONDS, ["written"]),
    "quota": (MAX_SECONDS, ["written"]),
    "compaction": (MAX_SECONDS, ["writes"]),
    "full-link": (RECENT_SECONDS, ["written"]),
    "slow-disk": (RECENT_SECONDS, ["written", "writes"]),
    "stalled-disk": (RECENT_SECONDS, ["written", "writes"]),
    "lagging": (RECENT_SECONDS, ["written", "writes", "read"]),
}
"""The period and the measures that can explain a finding, by its code."""
_LOADS = {"writes": ("writes", 10), "written": ("bytes written", 10 << 10), "read": ("bytes read", 1 << 20)}
"""The noun of each measure, and the lowest rate that is blamed. The only client of a calm cluster is no culprit."""


def with_culprits(facts: Facts, finding: Finding) -> Finding:
    """Return the finding with a line of evidence for each load of which one client causes more than half."""
    seconds, measures = CAUSES.get(finding.code, (0, []))
    if (top := facts.clients.get(seconds)) is None:
        return finding
    evidence = []
    for measure in measures:
        noun, lowest = _LOADS[measure]
        for one in top.measures[measure]:
            if one.share > 0.5 and one.amount >= lowest:
                client = one.host + (f" (user {one.user})" if one.user else "")
                load = amount_text(measure, one.amount) + (f", mostly at {one.prefix}" if one.prefix else "")
                when = f"in the last {period(top.seconds)}"
                evidence.append(f"The client {client} caused {one.share:.0%} of the {noun} {when}: {load}.")
    if not evidence:
        return finding
    evidence += top.gaps()
    evidence.append(f"`raftctl top --since {seconds // 60}m` lists the other clients.")
    return replace(finding, evidence=[*finding.evidence, *evidence])
