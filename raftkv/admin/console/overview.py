"""The members of a cluster: their health, alarms, size, certificates, backup and request counters."""

import time
from collections import Counter

from raftkv.admin.console.site import Json
from raftkv.admin.doctor import backups, pages
from raftkv.admin.doctor.certificates import is_due
from raftkv.admin.doctor.facts import MemberFacts, published_release
from raftkv.admin.doctor.gather import Observer
from raftkv.admin.doctor.report import MemberReport
from raftkv.admin.doctor.rules import judge
from raftkv.client import AsyncClient, ClientTls, Status

PROBE_SECONDS = 2.0
"""Time limit for each request to a member, so that a dead member does not hold up the whole overview."""
_CERTIFICATES = {
    "cert-file": "server certificate",
    "trusted-ca-file": "client CA",
    "peer-cert-file": "peer certificate",
    "peer-client-cert-file": "peer certificate",
    "peer-trusted-ca-file": "peer CA",
}
"""What the file of each flag is called."""


class Overview:
    """Takes a glance at the members for the Overview page, and judges it by the rules of `raftctl doctor`."""

    def __init__(self, client: AsyncClient, tls: ClientTls | None) -> None:
        self._observer = Observer(client, tls, PROBE_SECONDS)

    async def overview(self) -> Json:
        """Return the `health` of the cluster, its `problems`, the most severe first, and its `members` by name.

        Raises:
            ClientError: no member responds.
        """
        facts = await self._observer.observe(0)
        report = judge(facts)
        problems = [
            {"severity": one.severity, "code": one.code, "summary": one.summary}
            for one in report.findings
            if one.severity != "note"
        ]
        members = list(map(_member, facts.members, report.members, strict=True))
        return {"health": report.health, "problems": problems, "members": members, "listed": not facts.unlisted}


def _member(one: MemberFacts, judged: MemberReport) -> Json:
    seen, status = one.seen, one.seen.status
    found: Json = {name: getattr(judged, name) for name in ("name", "id", "endpoint", "role", "severity", "state")}
    found |= {"readSeconds": judged.read_seconds, "alarms": sorted(kind for _, kind in seen.alarms)}
    if status is None:
        return found | {"problem": seen.error}
    return found | _status(status) | _measured(seen.after, status) | {"time": seen.samples[-1].time}


def _measured(metrics: pages.MetricsPage, status: Status) -> Json:
    """Return what only the metrics tell. etcd has just the requests, and a member behind a proxy may have nothing."""
    found: Json = {"requests": _requests(metrics)}
    if release := published_release(metrics, status.member_id):
        found |= {"release": release[0], "certificates": _certificates(metrics)}
        if status.is_leader:
            found["backup"] = dict(zip(("state", "note"), backups.state(metrics, time.time()), strict=True))
    return found


def _requests(metrics: pages.MetricsPage) -> dict[str, int] | None:
    """Return the number of calls by method since the member started; None if it does not serve /metrics."""
    counts: Counter[str] = Counter()
    for labels, count in metrics.samples("grpc_server_started_total"):
        counts[labels["grpc_method"]] += int(count)
    return +counts if counts else None


def _certificates(metrics: pages.MetricsPage) -> list[Json]:
    """Return the use and the expiry, in Unix time, of each certificate and CA, and whether its renewal is due."""
    starts = metrics.samples("raftkv_certificate_start_timestamp_seconds")
    expiries = metrics.samples("raftkv_certificate_expiry_timestamp_seconds")
    return [
        {
            "use": _CERTIFICATES.get(labels["flag"], "certificate"),
            "ends": ends,
            "due": is_due(begins, ends, time.time()),
        }
        for (labels, ends), (_, begins) in zip(expiries, starts, strict=True)
    ]


def _status(status: Status) -> Json:
    return {
        "version": status.version,
        "term": status.raft_term,
        "commit": status.raft_index,
        "revision": status.revision,
        "size": status.db_size,
        "inUse": status.db_size_in_use,
        "quota": status.db_size_quota,
    }
