"""Real servers for the tests of clients: raftkv, and etcd if it is installed."""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.testing import Loopback, MemberGroup, Ports
from tests.support.certificates import Authority
from tests.support.programs.etcd_programs import etcd_cluster, required
from tests.support.programs.processes import cluster

ETCD = pytest.param("etcd", marks=required)
KINDS = [ETCD, "raftkv"]
SLOW_KINDS = [pytest.param("etcd", marks=[required, pytest.mark.soak]), "raftkv"]
"""`KINDS` for slow tests, with etcd only in `make test SUITE=soak`."""


def serve_members(
    kind: str, directory: Path, size: int, *flags: str, **options: Any
) -> contextlib.AbstractContextManager[MemberGroup]:
    """Run a cluster of raftkv or etcd, with the options of `MemberGroup`."""
    return (cluster if kind == "raftkv" else etcd_cluster)(directory, size, *flags, **options)


@contextlib.contextmanager
def serve(kind: str, directory: Path, ports: Sequence[int] | None = None, flags: Sequence[str] = ()) -> Iterator[str]:
    """Run one member with an empty store, and yield its endpoint (host:port).

    The IDs depend only on the client and peer `ports`, so two servers that run one after the other on the same ports
    look the same to clients.
    """
    with serve_members(kind, directory, 1, *flags, network=Loopback([Ports(*ports)] if ports else [])) as running:
        yield running.endpoints


@contextlib.contextmanager
def serve_tls(directory: Path, authority: Authority) -> Iterator[str]:
    """Run a member with TLS that accepts only clients with a certificate of this authority, and yield its endpoint."""
    certificate, key = authority.issue("server")
    files = (*("--cert-file", str(certificate), "--key-file", str(key)), "--trusted-ca-file", str(authority.file))
    tls = ClientTls(ca=authority.file, certificate=certificate, key=key)
    with cluster(directory, 1, *files, "--client-cert-auth", tls=tls) as running:
        yield running.endpoints
