"""Asks the members which CAs, revocations and certificates they use. A member that is down only goes unanswered."""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from cryptography import x509

from raftctl.cluster.directory import Directory
from raftctl.cluster.inventory import MEMBER_PREFIX
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.session import session
from raftkv.admin.doctor import pages
from raftkv.admin.doctor.tls_reports import Answer, ask
from raftkv.admin.relays import relayed_endpoints
from raftkv.client import AsyncClient, ClientError, ClientTls, Member
from raftkv.client.internal import HTTPS, target, with_scheme
from raftkv.protocol.tls_report import TlsReport


@dataclass
class Survey:
    """What the members of a directory's cluster have answered."""

    answers: dict[str, Answer] = field(default_factory=dict)
    """By name, each member that has presented a certificate. It may still have refused to report."""
    unreported: dict[str, x509.Certificate] = field(default_factory=dict)
    """By name, the certificates of the members that have refused to report."""
    strangers: list[str] = field(default_factory=list)
    """URLs at which a certificate of another cluster was presented."""
    members: list[Member] | None = None
    """The members of the cluster; None: no quorum has confirmed them."""
    users: list[str] = field(default_factory=list)
    """The users of the cluster, if it has a quorum."""

    @property
    def reports(self) -> dict[str, TlsReport]:
        """The reports, by name."""
        return {name: answer.report for name, answer in self.answers.items() if answer.report}


def survey(directory: Directory, skipped: Sequence[str] = (), credentials: Sequence[ClientTls] = ()) -> Survey:
    """Ask all members but the `skipped` ones, each for up to --command-timeout.

    They are asked at their own addresses, and at --endpoints, which may be forwarded ports. `credentials` are tried
    if they refuse the directory's own.
    """
    with directory.visitors() as visitors:
        return asyncio.run(_Surveyor(directory, [*visitors, *credentials], skipped).run())


class _Surveyor:
    def __init__(self, directory: Directory, visitors: list[ClientTls], skipped: Sequence[str]) -> None:
        self._inventory = directory.inventory
        self._visitors = visitors
        self._skipped = skipped
        self._seconds: float = session()["command-timeout"]
        self._survey = Survey()
        self._asked: set[str] = set()
        self._admitted: dict[str, ClientTls] = {}
        """The credentials that a verified member has accepted, by its URL."""

    async def run(self) -> Survey:
        inventory = self._inventory
        known = (*inventory.members.items(), *inventory.moving.items())
        addresses = [(name, address) for name, address in known if name not in self._skipped]
        await self._ask_all([*(address.client_url for _, address in addresses), *_given_endpoints()])
        for url, tls in self._admitted.items():
            with contextlib.suppress(ClientError):
                async with AsyncClient(url, tls=tls, timeout=self._seconds) as client:
                    if await self._ask_cluster(client):
                        break
        # An embedded member may have no client port. Its peer port shows at least who has issued its certificate.
        await self._ask_all([address.peer_url for name, address in addresses if name not in self._survey.answers])
        return self._survey

    async def _ask_cluster(self, client: AsyncClient) -> bool:
        """List the members and users, and ask the members that have not reported. Return False without a leader."""
        if not (await client.admin.status()).leader_id:
            return False
        self._survey.members = members = await client.admin.members(linearizable=True)
        others = [one for one in members if one.name not in (*self._survey.reports, *self._skipped)]
        await self._ask_all([url for one in others for url in one.client_urls if url.startswith(HTTPS)])
        if others := [one for one in others if one.name not in self._survey.reports]:
            await self._ask_all(list((await relayed_endpoints(client, others)).values()), client)
        self._survey.users = await client.auth.users()
        return True

    async def _ask_all(self, urls: list[str], relay: AsyncClient | None = None) -> None:
        urls = [url for url in dict.fromkeys(urls) if url not in self._asked]
        self._asked.update(urls)
        for url, (answer, tls) in zip(
            urls, await asyncio.gather(*(self._ask(url, relay) for url in urls)), strict=True
        ):
            name = self._record(url, answer)
            if name and answer.verified and relay is None:
                self._admitted[url] = tls
            if name and not answer.report and (data := await pages.certificate(url, tls, self._seconds)):
                with contextlib.suppress(ValueError):
                    self._survey.unreported[name] = x509.load_der_x509_certificate(data)

    async def _ask(self, url: str, relay: AsyncClient | None) -> tuple[Answer, ClientTls]:
        for tls in self._visitors:
            answer = await ask(url, tls, self._seconds, relay)
            if answer.report or answer.presented is None:
                break
        return answer, tls

    def _record(self, url: str, answer: Answer) -> str:
        """Note an answer under the name in its certificate, and return that; empty if it does not count."""
        ports = answer.report.ports if answer.report else []
        shown = answer.presented or next((port.certificate for port in ports), None)
        if shown is None:
            return ""
        if shown.cluster != self._inventory.token[:8]:
            self._survey.strangers.append(url)
            return ""
        name = shown.subject.removeprefix(MEMBER_PREFIX)
        # A former member with a revoked certificate may be stolen. It must neither block commands nor feed them.
        if name in self._skipped or (self._inventory.is_revoked(shown.serial) and name not in self._inventory.current):
            return ""
        if answer.verified or name not in self._survey.reports:
            self._survey.answers[name] = answer
        return name


def _given_endpoints() -> list[str]:
    if not (session().is_given("endpoints") or session().is_given("discovery-srv")):
        return []
    try:
        return [with_scheme(target(one, tls=True)) for one in session().endpoints]
    except ValueError as error:
        raise Failure(f"--endpoints: {error}", BAD_ARGUMENTS) from error
