"""Reads the client's own credentials and, if they are in the directory of `raftctl cluster`, the members' folders."""

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path

from raftkv.client import ClientTls
from raftkv.client.internal import CA, CERTIFICATE, File
from raftkv.protocol.tls_report import CertificateInfo, PortReport, describe_pem
from raftkv.system import pem
from raftkv.transport.http.revocations import Revocations


@dataclass(frozen=True, slots=True)
class Directory:
    """The operator's directory."""

    path: str
    users: list[str]
    """The names that have a folder of credentials."""
    members: dict[str, dict[str, PortReport]]
    """What each member would report if it had its folder, by the names of the member and of the port."""


@dataclass(frozen=True, slots=True)
class OwnFiles:
    """The client's TLS files. Those that it lacks or cannot read are empty."""

    certificate_file: str = ""
    chain: tuple[CertificateInfo, ...] = ()
    """Its certificate, and any intermediate CAs."""
    ca_file: str = ""
    authorities: tuple[CertificateInfo, ...] = ()
    directory: Directory | None = None
    """The directory that contains these files, as `users/NAME`."""


def read_own_files(tls: ClientTls | None) -> OwnFiles:
    """Read the files of a client. This blocks, and ignores what cannot be read."""
    tls, directory = tls or ClientTls(), None
    if tls.certificate:
        users = Path(os.path.abspath(tls.certificate)).parent.parent
        with contextlib.suppress(OSError):
            if users.name == "users" and (users.parent / "ca/inventory.json").exists():
                directory = _read_directory(users.parent)
    return OwnFiles(str(tls.certificate or ""), _read(tls.certificate), str(tls.ca or ""), _read(tls.ca), directory)


def _read(file: File | None) -> tuple[CertificateInfo, ...]:
    try:
        return describe_pem(pem.contents(file)) if file else ()
    except OSError, ValueError:
        return ()


def _read_directory(path: Path) -> Directory:
    members: dict[str, dict[str, PortReport]] = {}
    for folder in sorted(path.glob("members/*/*/")):
        ports = members.setdefault(folder.parent.name, {})
        with contextlib.suppress(ValueError):
            if chain := _read(folder / CERTIFICATE):
                ports[folder.name] = PortReport(chain[0], _read(folder / CA), Revocations(folder / "crl.pem").serials)
    return Directory(str(path), sorted(one.parent.name for one in path.glob(f"users/*/{CERTIFICATE}")), members)
