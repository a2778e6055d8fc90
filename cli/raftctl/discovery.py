"""Endpoints from DNS SRV records, for --discovery-srv."""

from typing import Any

import dns.resolver
from dns.exception import DNSException

from raftctl.failure import Failure


def discover(domain: str, suffix: str, *, secure: bool, seconds: float) -> list[str]:
    """Return the client URLs of a domain, https:// first, each scheme in the order of its records' priorities.

    The records are those of etcd: _etcd-client-ssl._tcp for https:// and _etcd-client._tcp for http://.

    Args:
        domain: DNS domain that has the SRV records.
        suffix: appended to the service name after a dash, unless empty.
        secure: look up only https:// URLs.
        seconds: time limit of each lookup.

    Raises:
        Failure: no lookup returned a record.
    """
    found, problems = [], []
    for scheme, service in (("https", "etcd-client-ssl"), ("http", "etcd-client"))[: 1 if secure else 2]:
        name = f"_{service}{suffix and '-' + suffix}._tcp.{domain}"
        try:
            records: Any = dns.resolver.resolve(name, "SRV", lifetime=seconds).rrset
        except DNSException as error:
            problems.append(str(error))
        else:
            found += [f"{scheme}://{str(one.target).rstrip('.')}:{one.port}" for one in records.processing_order()]
    if not found:
        raise Failure(f"--discovery-srv {domain}: {' '.join(problems)}")
    return found
