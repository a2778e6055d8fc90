"""The members of a cluster: their health, alarms, size and request counters."""

import asyncio
import contextlib
import re
import time
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

from raftkv import system
from raftkv.client import AsyncClient, ClientError, ClientTls, Member, Status
from raftkv.client.endpoints import HTTPS, target
from raftkv.console.site import Json
from raftkv.http.tls import DialTls

PROBE_SECONDS = 2.0
"""Time limit for each question to a member, so that a dead one does not hide the others."""
_STARTED = re.compile(rb'^grpc_server_started_total\{.*grpc_method="(\w+)".*\} (\S+)$', re.MULTILINE)
_ALARM = re.compile(r"alarm:\s*(\w+)")


class Overview:
    """Asks every member, at one of `endpoints` if possible: advertised URLs often do not work through a tunnel."""

    def __init__(self, client: AsyncClient, endpoints: list[str], tls: ClientTls | None) -> None:
        self._client = client
        self._endpoints = endpoints
        self._tls = tls

    async def overview(self) -> list[Json]:
        """Return the members by name.

        Raises:
            ClientError: no member responds.
        """
        listed = await self._client.admin.members()
        probes = await asyncio.gather(*map(self._probe, self._endpoints))
        by_id = {probe.get("id"): probe for probe in probes}

        async def describe(member: Member) -> Json:
            identity = {"id": f"{member.id:x}", "name": member.name, "learner": member.is_learner}
            if not member.client_urls:
                return identity | {"problem": "not started", "endpoint": ""}
            probe = by_id.get(identity["id"]) or await self._probe(member.client_urls[0])
            if probe.get("id") not in (None, identity["id"]):
                probe = {"endpoint": probe["endpoint"], "problem": "another member responds at this URL"}
            return probe | identity

        return await asyncio.gather(*map(describe, sorted(listed, key=lambda member: member.name)))

    async def _probe(self, endpoint: str) -> Json:
        found: Json = {"endpoint": endpoint}
        try:
            status = await self._client.admin.status(endpoint, timeout=PROBE_SECONDS)
            found |= _status(status) | {"requests": await self._requests(endpoint), "time": time.monotonic()}
            if not status.is_learner:
                found["readSeconds"] = await self._client.admin.health(endpoint, timeout=PROBE_SECONDS)
        except (ClientError, ValueError) as error:
            found["problem"] = str(error)
        return found

    async def _requests(self, endpoint: str) -> dict[str, int] | None:
        """Return the number of calls by method since the member started; None if it does not serve /metrics."""
        with contextlib.suppress(OSError, ValueError):
            counts: Counter[str] = Counter()
            for method, count in _STARTED.findall(await asyncio.wait_for(self._metrics(endpoint), PROBE_SECONDS)):
                counts[method.decode()] += int(float(count))
            return +counts or None
        return None

    async def _metrics(self, endpoint: str) -> bytes:
        address = target(endpoint, tls=self._tls is not None)
        url = urlsplit("//" + address.removeprefix(HTTPS))
        if address.startswith("unix:"):
            reader, writer = await system.open_unix_connection(address.removeprefix("unix:"))
        elif address.startswith(HTTPS):
            tls = self._tls or ClientTls()
            certificate, key, ca = (Path(file) if file else None for file in (tls.certificate, tls.key, tls.ca))
            context = DialTls(certificate=certificate, key=key, ca=ca, verify=tls.verify).context()
            context.set_alpn_protocols(["http/1.1"])
            name = tls.server_name or url.hostname
            reader, writer = await asyncio.open_connection(url.hostname, url.port, ssl=context, server_hostname=name)
        else:
            reader, writer = await asyncio.open_connection(url.hostname, url.port)
        with contextlib.closing(writer):
            # A response in HTTP/1.0 has no chunks, and ends with the connection.
            writer.write(f"GET /metrics HTTP/1.0\r\nHost: {url.netloc}\r\n\r\n".encode())
            return await reader.read()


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
        # The Alarm RPC would append an entry to the log each time.
        "alarms": _ALARM.findall(" ".join(status.errors)),
    }
