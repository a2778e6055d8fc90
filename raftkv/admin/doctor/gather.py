"""Collects the facts. Members are observed concurrently, so that a hung member does not hold up the others."""

import asyncio
import math
import time
from collections.abc import Sequence

from raftkv import errors
from raftkv.admin import wording
from raftkv.admin.doctor import certificates, culprits, histories, pages, tls_reports
from raftkv.admin.doctor.facts import (
    MIN_READS,
    NEEDS_ROOT,
    Certificate,
    Facts,
    MemberFacts,
    Observation,
    ReadProbe,
    Sample,
)
from raftkv.admin.doctor.folders import read_own_files
from raftkv.admin.doctor.report import Report
from raftkv.admin.doctor.rules import judge
from raftkv.admin.relays import advertised_endpoint, cause, list_members, relayed_endpoints
from raftkv.client import AsyncClient, ClientError, ClientTls, Member
from raftkv.client.internal import HTTPS, NO_RESPONSE, with_scheme
from raftkv.errors import NotSupportedForLearner
from raftkv.protocol.status import Code

OBSERVE_SECONDS = 3.0
"""Default time for which the doctor samples the status, reads and metrics of each member."""
ROUNDS = 7
"""Number of Status calls and of reads for each member, spread over the observation."""
HASHED_BYTES = 64 << 20
"""Largest store that is hashed without --hash. Hashing is costly, because it reads every value."""
_PASSING = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.DATA_LOSS, Code.UNKNOWN)
"""Codes of errors that come from the state of the cluster, and not from the caller's settings."""
_SERVER_CERTIFICATE = "server certificate"
_PEER_CERTIFICATE = "peer certificate"
_TLS_SECONDS = 10.0
"""Time for which a glance reuses what a member has said about its certificates."""


def may_pass(error: ClientError) -> bool:
    """Return whether an error may come from the state of the cluster, so that a diagnosis can go on after it."""
    passing = error.code in _PASSING or isinstance(error, NotSupportedForLearner | errors.AuthenticationOff)
    return passing and not isinstance(error, errors.AuthFailed)


class Observer:
    """Observes the cluster of a client."""

    def __init__(self, client: AsyncClient, tls: ClientTls | None, timeout: float | None = None) -> None:
        """Prepare the observation.

        Args:
            client, tls: the client, and its TLS settings, which are needed for HTTP requests and certificates.
            timeout: the time limit of each request in seconds; None: that of the client.
        """
        self._client = client
        self._tls = tls
        self._timeout = timeout
        self._seconds = timeout or client.timeout
        self._answers: dict[str, tuple[float, tls_reports.Answer]] = {}

    async def diagnose(self, seconds: float = OBSERVE_SECONDS, *, hash_all: bool = False) -> Report:
        """Observe the members for `seconds`, and judge them. `hash_all` compares stores without a size or time limit.

        Raises:
            ClientError: as `observe`.
        """
        facts = await self.observe(seconds)
        serving = [] if facts.unlisted else [one.seen for one in facts.members if one.seen.serves]
        facts.unhashed = await self._hash(serving, hash_all=hash_all)
        return await culprits.name_culprits(self._client, facts, judge(facts))

    async def observe(self, seconds: float) -> Facts:
        """Observe the members for `seconds`. 0 is a glance: it asks once, and so learns nothing about speed or lag.

        Raises:
            ClientError: no endpoint responds to anything, or the cluster refuses the credentials, and no finding
                explains why.
        """
        members, refusal = await self._members()
        given = self._client.endpoints
        advertised = {member.id: advertised_endpoint(self._client, member) for member in members}
        advertised |= await relayed_endpoints(self._client, members)
        async with asyncio.TaskGroup() as group:
            endpoints = {*given, *filter(None, advertised.values())}
            tasks = {endpoint: group.create_task(self._observe(endpoint, seconds)) for endpoint in endpoints}
            peers = [group.create_task(self._peer_certificates(member, seconds)) for member in members]
            seen = [await tasks[endpoint] for endpoint in given]
            # Prefer the endpoints that the user gave, because advertised URLs often do not work through a tunnel.
            by_id = {one.id: one for one in seen if one.id}
            observed = {one.endpoint: one for one in seen}
            found = []
            for member, presented in zip(members, peers, strict=True):
                endpoint = advertised[member.id]
                one = by_id.get(member.id) or (await tasks[endpoint] if endpoint else _without_endpoint(member))
                observed[one.endpoint] = one
                if one.id not in (0, member.id):
                    one = Observation(endpoint, f"another member, {one.id:x}, responds at this URL")
                one.certificates += await presented
                found.append(MemberFacts(member, one))
            for task in tasks.values():
                task.cancel()
        for one in observed.values():
            one.certificates += _reported_certificates(one)
        facts = Facts(found, seconds, time.time(), own=await asyncio.to_thread(read_own_files, self._tls))
        if refusal is None:
            used = {one.seen.endpoint for one in found}
            facts.stray_endpoints = [one for one in seen if one.endpoint not in used and one.id not in advertised]
        else:
            facts.unlisted, facts.members = cause(refusal), list(map(_unlisted, seen))
            facts.refused = isinstance(refusal, errors.AuthenticationOff) or not any(one.responds for one in seen)
            if facts.refused and not certificates.explains_refusal(facts):
                raise refusal
        histories.separate_strangers(facts, list(observed.values()))
        return facts

    async def _members(self) -> tuple[list[Member], ClientError | None]:
        """Return the members, or an empty list and the error if the cluster is in no state to list them.

        Such an error does not end the diagnosis: logging in needs a quorum, but /metrics works without one.
        """
        try:
            return sorted(await list_members(self._client, self._timeout), key=lambda member: member.name), None
        except ClientError as error:
            if not may_pass(error):
                raise
            return [], error

    async def _observe(self, endpoint: str, seconds: float) -> Observation:
        seen = Observation(endpoint)
        url, began = with_scheme(endpoint), time.monotonic()
        times = [began + seconds * number / (ROUNDS - 1) for number in range(ROUNDS if seconds else 1)]
        async with asyncio.TaskGroup() as group:
            group.create_task(self._sample(seen, url, times))
            group.create_task(self._read(seen, url, times))
            scraping = group.create_task(self._scrape(seen, url, times))
            if seconds or url not in self._answers or began > self._answers[url][0] + _TLS_SECONDS:
                self._answers[url] = began, await tls_reports.ask(url, self._tls, self._seconds, self._client)
            _, seen.tls = self._answers[url]
            if seen.tls.presented:
                seen.certificates.append(Certificate(_SERVER_CERTIFICATE, url, seen.tls.presented))
        if not scraping.result() and not seen.samples:
            # grpcio reports a TLS handshake that has timed out as a closed connection.
            seen.error = NO_RESPONSE
        return seen

    async def _sample(self, seen: Observation, url: str, times: Sequence[float]) -> None:
        for due in times:
            started = await _sleep_until(due)
            try:
                status = await self._client.admin.status(url, timeout=self._timeout)
            except ClientError as error:
                seen.error = cause(error)
            else:
                seen.error = ""
                seen.samples.append(Sample(started, time.monotonic() - started, status))
            if time.monotonic() > times[-1] and (seen.error or len(seen.samples) > 2):
                return

    async def _read(self, seen: Observation, url: str, times: Sequence[float]) -> None:
        for due in times:
            started = await _sleep_until(due)
            try:
                seen.reads.append(ReadProbe(await self._client.admin.health(url, timeout=self._timeout)))
            except ClientError as error:
                seen.reads.append(ReadProbe(time.monotonic() - started, cause(error)))
            if time.monotonic() > times[-1] and (seen.reads[-1].error or len(seen.reads) >= MIN_READS):
                return

    async def _scrape(self, seen: Observation, url: str, times: Sequence[float]) -> bool:
        """Fetch the pages now and at the last time. Return False if the first request has timed out."""

        async def get(path: str) -> str:
            return await pages.fetch(self._client, url, path, self._tls, self._seconds) or ""

        first = await pages.fetch(self._client, url, "/metrics", self._tls, self._seconds)
        if len(times) == 1:
            # In the event loop, parsing would add to the time of the only read.
            seen.after = await asyncio.to_thread(pages.MetricsPage, first or "")
            return first is not None
        if first is None and time.monotonic() > times[-1]:
            return False
        seen.before = pages.MetricsPage(first or "")
        await _sleep_until(times[-1])
        seen.after = pages.MetricsPage(await get("/metrics"))
        # Without a leader, the excluded check waits for the server's own timeout, unless the member is draining.
        is_draining = seen.after.total("raftkv_member_state", state="draining")
        ready = await get("/readyz" if is_draining else "/readyz?exclude=linearizable_read") if seen.after else ""
        reasons = (line.partition(" failed: ")[2] for line in ready.splitlines() if line.startswith("[-]"))
        seen.unready = list(dict.fromkeys(reasons))
        return first is not None or bool(seen.after)

    async def _hash(self, serving: Sequence[Observation], *, hash_all: bool) -> str:
        """Store each member's hash at a revision that all have applied. Return why hashes are missing, if any are."""
        statuses = [one.status for one in serving if one.status]
        if len(statuses) < 2:
            return ""
        if not hash_all and (largest := max(status.db_size_in_use for status in statuses)) > HASHED_BYTES:
            return f"a hash would read {wording.size(largest)} on each member"
        revision = min(status.revision for status in statuses)

        async def ask(seen: Observation) -> str:
            timeout = math.inf if hash_all else None
            try:
                seen.hash = await self._client.admin.hash_keys(
                    with_scheme(seen.endpoint), revision=revision, timeout=timeout
                )
            except errors.PermissionDenied:
                return NEEDS_ROOT
            except ClientError as error:
                return f"{seen.endpoint} returned no hash: {cause(error)}"
            return ""

        return next(filter(None, await asyncio.gather(*map(ask, serving))), "")

    async def _peer_certificates(self, member: Member, seconds: float) -> list[Certificate]:
        # No client certificate is needed: with TLS 1.3, a server sends its own before it refuses the client.
        # A glance does without, because the member logs each refusal.
        for url in [url for url in member.peer_urls if url.startswith(HTTPS) and seconds][:1]:
            if shown := await tls_reports.presented(url, ClientTls(), self._seconds):
                return [Certificate(_PEER_CERTIFICATE, url, shown)]
        return []


def _reported_certificates(seen: Observation) -> list[Certificate]:
    """Return the certificates that a member reports for the ports that were not reached."""
    report, uses = seen.tls.report, {one.use for one in seen.certificates}
    ports = {_SERVER_CERTIFICATE: report.client, _PEER_CERTIFICATE: report.peer} if report else {}
    # Only the commands of `raftctl cluster` can do without the address of a port.
    found = {use: port.certificate for use, port in ports.items() if port and port.certificate.cluster}
    return [Certificate(use, f"the {use} of {one.subject}", one) for use, one in found.items() if use not in uses]


def _unlisted(seen: Observation) -> MemberFacts:
    """Let an endpoint stand for a member. A certificate from `raftctl cluster` has the member's name."""
    names = (one.subject.partition(":")[2] for one in seen.own if one.cluster)
    name = next(filter(None, names), seen.endpoint)
    return MemberFacts(Member(seen.id, name, [], [with_scheme(seen.endpoint)], False), seen)


def _without_endpoint(member: Member) -> Observation:
    return Observation("", "it advertises no client URL that can be used" if member.client_urls else "")


async def _sleep_until(due: float) -> float:
    await asyncio.sleep(due - time.monotonic())
    return time.monotonic()
