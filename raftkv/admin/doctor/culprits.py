"""Names the client behind a finding, if a single one causes most of the load that the finding is about."""

import asyncio
from dataclasses import replace

from raftkv.admin.doctor.facts import Facts, MemberFacts
from raftkv.admin.doctor.report import Finding, Report
from raftkv.admin.top import MAX_SECONDS, Top, amount_text, ask, merge, period
from raftkv.client import AsyncClient, ClientError, Refused
from raftkv.client.internal import with_scheme
from raftkv.pb.members_pb2 import TopRequest, TopResponse
from raftkv.protocol.status import Code

RECENT_SECONDS = 60
CAUSES = {
    "full": (MAX_SECONDS, ["written", "writes", "grants"]),
    "quota": (MAX_SECONDS, ["written"]),
    "compaction": (MAX_SECONDS, ["writes"]),
    "full-link": (RECENT_SECONDS, ["written"]),
    "slow-disk": (RECENT_SECONDS, ["written", "writes"]),
    "stalled-disk": (RECENT_SECONDS, ["written", "writes"]),
    "lagging": (RECENT_SECONDS, ["written", "writes", "read", "calls"]),
}
"""The period and the measures that can explain a finding, by its code."""
_LOADS = {
    "calls": ("calls", 100),
    "writes": ("writes", 10),
    "written": ("bytes written", 10 << 10),
    "read": ("bytes read", 1 << 20),
    "grants": ("grants of leases", 1),
}
"""The noun of each measure, and the lowest rate that is blamed. The only client of a calm cluster is no culprit."""


async def name_culprits(client: AsyncClient, facts: Facts, report: Report) -> Report:
    """Return the report with the client behind each finding. The members are asked only if a finding is about load."""

    async def answer(one: MemberFacts, seconds: int) -> TopResponse | ClientError:
        if one.seen.is_raftkv and one.seen.status:
            return await ask(client, one.member, [with_scheme(one.seen.endpoint)], TopRequest(seconds=seconds))
        return Refused(
            Code.UNAVAILABLE, "it does not run raftkv" if one.seen.status else "it did not report its status"
        )

    tops, started = {}, [one for one in facts.members if one.member.name]
    for seconds in {CAUSES[one.code][0] for one in report.findings if one.code in CAUSES}:
        answers = await asyncio.gather(*(answer(one, seconds) for one in started))
        tops[seconds] = merge(zip((one.member for one in started), answers, strict=True), None)
    return replace(report, findings=[with_culprits(tops, one) for one in report.findings])


def with_culprits(tops: dict[int, Top], finding: Finding) -> Finding:
    """Return the finding with a line of evidence for each load of which one client causes more than half."""
    seconds, measures = CAUSES.get(finding.code, (0, []))
    if (top := tops.get(seconds)) is None:
        return finding
    evidence = []
    for measure in measures:
        noun, lowest = _LOADS[measure]
        # The first row belongs to the heaviest client.
        loads = top.measures[measure]
        rows = [one for one in loads if (one.host, one.user) == (loads[0].host, loads[0].user)]
        share, amount = sum(one.share for one in rows), sum(one.amount for one in rows)
        if share > 0.5 and amount >= lowest:
            client = rows[0].host + (f" (user {rows[0].user})" if rows[0].user else "")
            mostly = "".join(f", mostly at {one.prefix}" for one in rows if one.prefix and one.amount > amount / 2)
            load = f"{noun} in the last {period(top.seconds)}: {amount_text(measure, amount)}{mostly}"
            evidence.append(f"The client {client} caused {share:.0%} of the {load}.")
    if not evidence:
        return finding
    evidence += top.gaps()
    evidence.append(f"`raftctl top --since {seconds // 60}m` lists the other clients.")
    return replace(finding, evidence=[*finding.evidence, *evidence])
