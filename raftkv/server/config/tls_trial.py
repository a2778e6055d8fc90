"""Tries a member's own certificates in handshakes in memory, as other members and raftctl would meet them."""

import ssl
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from raftkv.protocol.tls_report import describe_pem
from raftkv.server.config import Config
from raftkv.server.config.tls import dial_tls, listener_tls, needs_own
from raftkv.server.config.tls_settings import Port, is_https, listen_urls
from raftkv.system import pem
from raftkv.system.certificate_flaws import Role, of_authorities, of_files
from raftkv.transport.http.tls import DialTls, Tls, depends_on_caller, handshake_in_memory


class Finding(NamedTuple):
    """A line that names the flag, the file, the property and the remedy."""

    text: str
    is_certain: bool = True
    """False: it depends on the files of others whether a connection fails."""


def try_certificates(config: Config) -> list[Finding]:
    """Return what would keep members or clients from connecting. The files must have passed `check_files`."""
    found: list[Finding] = []
    if client := _listener(config, "client"):
        found += _client_port(client)
    found += _peer_port(config)
    return list(dict.fromkeys(found))


def _listener(config: Config, port: Port) -> Tls | None:
    urls = (url for _, one, url in listen_urls(config) if one == port and is_https(url))
    return None if needs_own(config, port) else listener_tls(config, port, next(urls, ""))


def _client_port(tls: Tls) -> Iterator[Finding]:
    # gRPC shakes hands only on a socket, and the CA with which clients verify this member is unknown. So rules decide.
    flaws = [one.text for one in of_files(tls.certificate, tls.client_ca, "server") if one.grpc]
    error = _failure(replace(tls, client_ca=None), DialTls(verify=False))
    if not all(one.begins <= time.time() < one.ends for one in describe_pem(pem.contents(tls.certificate))[:1]):
        yield Finding(f"--cert-file: {tls.certificate} has expired, or is not valid yet: check the clocks, or renew it")
    for text in flaws or ([f"{tls.certificate}: {tls.explain(error)}"] if error else []):
        yield Finding(f"--cert-file: raftctl and the Python client cannot connect, because {text}")
    if tls.client_ca:
        authorities = [[one for one in flaws if one.openssl] for flaws in of_authorities(tls.client_ca, "client")]
        for flaw in (one for flaws in authorities for one in flaws):
            yield Finding(f"--trusted-ca-file: a CA's clients are refused, because {flaw.text}", all(authorities))


def _peer_port(config: Config) -> Iterator[Finding]:
    listener, dial = _listener(config, "peer"), dial_tls(config)
    if listener is None:
        return
    hosts = [urlsplit(url).hostname for url in config.initial_advertise_peer_urls if is_https(url)]
    for host in hosts:
        if error := _failure(replace(listener, client_ca=None), dial, host):
            lead = "--peer-cert-file: other members cannot connect to this one"
            yield from _explained(lead, error, listener.certificate, dial, "server")
    if listener.client_ca and dial.certificate and dial.key:
        # The client's certificate is at both ends, so that a flaw of the server's does not hide its own. The cipher
        # suites need to fit only the server's key.
        both = replace(listener, certificate=dial.certificate, key=dial.key, ciphers=())
        if error := _failure(both, replace(dial, verify=False, ciphers=())):
            flag = "--peer-client-cert-file" if config.peer_client_cert_file else "--peer-cert-file"
            yield from _explained(f"{flag}: other members refuse this one", error, dial.certificate, dial, "client")


def _explained(lead: str, error: ssl.SSLError, certificate: Path, dial: DialTls, role: Role) -> Iterator[Finding]:
    flaws = [one.text for one in of_files(certificate, dial.ca, role) if one.openssl]
    for text in flaws:
        yield Finding(f"{lead}, because {text}")
    if not flaws:
        # The others may trust a CA that this member does not, and the Helm chart checks under the name of another pod.
        yield Finding(f"{lead}: {certificate}: {dial.explain(error)}", not depends_on_caller(error))


def _failure(server: Tls, client: DialTls, host: str | None = None) -> ssl.SSLError | None:
    try:
        handshake_in_memory(server.context(), client.context(), host)
    except ssl.SSLError as error:
        return error
    return None
