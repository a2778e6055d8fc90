"""Asks a member for the certificates, CAs and revocations that it uses."""

import contextlib
from dataclasses import replace
from typing import NamedTuple

from cryptography import x509

from raftkv.admin.doctor import pages
from raftkv.client import AsyncClient, ClientTls
from raftkv.client.internal import HTTPS, RELAY_MARK
from raftkv.protocol.tls_report import PATH, CertificateInfo, TlsReport


class Answer(NamedTuple):
    """What could be learned of a member."""

    report: TlsReport | None = None
    """None: it is down, refuses the client's certificate, or is not raftkv."""
    verified: bool = False
    """Whether the report came from a server that the client trusts. Otherwise anyone may have sent it."""
    presented: CertificateInfo | None = None
    """Its certificate, which is not verified. It shows that even to clients that it refuses."""


async def ask(url: str, tls: ClientTls | None, seconds: float, client: AsyncClient | None = None) -> Answer:
    """Return what the member at a URL reports. That needs neither a quorum nor a login, and none is sent.

    Args:
        url: a client URL, or an endpoint that leads through another member. A peer URL yields only `presented`.
        tls: the client's TLS settings.
        seconds: the time limit of each of up to three connections.
        client: calls the other member; only such endpoints need it.
    """
    if client is not None and RELAY_MARK in url:
        report = _decoded(await pages.fetch(client, url, PATH, tls, seconds))
        return Answer(report, verified=report is not None)
    shown = await presented(url, tls or ClientTls(), seconds)
    if url.startswith(HTTPS) and shown is None:
        return Answer()
    page = await pages.get(url, PATH, tls, seconds)
    if report := _decoded(page):
        return Answer(report, verified=True, presented=shown)
    if shown is not None and page == "":
        report = _decoded(await pages.get(url, PATH, replace(tls or ClientTls(), verify=False), seconds))
    return Answer(report, verified=False, presented=shown)


async def presented(url: str, tls: ClientTls, seconds: float) -> CertificateInfo | None:
    """Return the certificate at an https:// URL without verifying it; None if there is none within `seconds`."""
    if url.startswith(HTTPS) and (data := await pages.certificate(url, tls, seconds)):
        with contextlib.suppress(ValueError, x509.InvalidVersion):
            return CertificateInfo.of(x509.load_der_x509_certificate(data))
    return None


def _decoded(page: str | None) -> TlsReport | None:
    try:
        return TlsReport.decode(page or "")
    except ValueError:
        return None
