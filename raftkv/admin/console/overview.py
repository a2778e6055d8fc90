"""The members of a cluster: their health, alarms, size, certificates, backup and request counters."""

import asyncio
import re
import time
from collections import Counter

from raftkv.admin.console.site import Json
from raftkv.admin.doctor import backups, pages
from raftkv.admin.doctor.certificates import is_due
from raftkv.admin.doctor.facts import published_release
from raftkv.admin.relays import list_members, protected_urls, relayed_endpoints
from raftkv.client import AsyncClient, ClientError, ClientTls, Member, Status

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
_ALARM = re.compile(r"alarm:\s*(\w+)")


class Overview:
    """Collects the status of every member for the Overview page.

    It prefers `endpoints` to the members' advertised URLs, which often do not work through a tunnel.
    """

    def __init__(self, client: AsyncClient, endpoints: list[str], tls: ClientTls | None) -> None:
        self._client = client
        self._endpoints = endpoints
        self._tls = tls

    async def overview(self) -> list[Json]:
        """Return the status of each member, sorted by name.

        Raises:
            ClientError: no member responds.
        """
        listed = await list_members(self._client)
        relayed = await relayed_endpoints(self._client, listed)
        probes = await asyncio.gather(*map(self._probe, self._endpoints))
        by_id = {probe.get("id"): probe for probe in probes}

        async def describe(member: Member) -> Json:
            identity = {"id": f"{member.id:x}", "name": member.name, "learner": member.is_learner}
            if not member.client_urls:
                return identity | {"problem": "not started", "endpoint": ""}
            urls = [relayed[member.id]] if member.id in relayed else protected_urls(self._client, member)
            if identity["id"] not in by_id and not urls:
                return identity | {"problem": "it advertises no URL with TLS", "endpoint": member.client_urls[0]}
            probe = by_id.get(identity["id"]) or await self._probe(urls[0])
            if probe.get("id") not in (None, identity["id"]):
                probe = {"endpoint": probe["endpoint"], "problem": "another member responds at this URL"}
            return probe | identity

        return await asyncio.gather(*map(describe, sorted(listed, key=lambda member: member.name)))

    async def _probe(self, endpoint: str) -> Json:
        found: Json = {"endpoint": endpoint}
        try:
            status = await self._client.admin.status(endpoint, timeout=PROBE_SECONDS)
            page = await pages.fetch(self._client, endpoint, "/metrics", self._tls, PROBE_SECONDS)
            found |= _status(status) | _measured(pages.MetricsPage(page or ""), status) | {"time": time.monotonic()}
            if not status.is_learner:
                found["readSeconds"] = await self._client.admin.health(endpoint, timeout=PROBE_SECONDS)
        except (ClientError, ValueError) as error:
            found["problem"] = str(error)
        return found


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
        "id": f"{status.member_id:x}",
        "leader": status.is_leader,
        "version": status.version,
        "term": status.raft_term,
        "commit": status.raft_index,
        "revision": status.revision,
        "size": status.db_size,
        "inUse": status.db_size_in_use,
        "quota": status.db_size_quota,
        # Parse the alarms from Status, because each Alarm RPC would append an entry to the Raft log.
        "alarms": _ALARM.findall(" ".join(status.errors)),
    }
