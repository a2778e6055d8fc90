"""Replaces a lost directory. A member's folder has everything but the keys of the CAs, so those must be replaced."""

import shutil
from pathlib import Path

from cryptography import x509

from raftctl.cluster.comparison import ahead
from raftctl.cluster.directory import PORTS, Directory, create
from raftctl.cluster.inventory import Inventory
from raftctl.cluster.members import CONFIG, REVOKED, Address
from raftctl.cluster.survey import survey
from raftctl.failure import BAD_ARGUMENTS, Failure, warn
from raftkv.client.internal import CA, CERTIFICATE, KEY, read_credentials
from raftkv.protocol.tls_report import CertificateInfo
from raftkv.system import pem, yaml_reader


def recover(path: Path, folder: Path) -> Directory:
    """Write a directory for the cluster of a member's folder, as after `rotate-ca start`.

    The members report only if the folder has its private key. Otherwise they show just who issued their certificates.

    Raises:
        Failure: `folder` is not a member's current folder, or `path` is not empty or cannot be written.
    """
    try:
        inventory = _inventory(folder)
        lost = {
            (port, CertificateInfo.of(one).generation): one
            for port in PORTS
            for one in x509.load_pem_x509_certificates(pem.read(folder / port / CA, "certificate").text)
        }
    except (OSError, ValueError, KeyError, TypeError, AttributeError, x509.ExtensionNotFound) as error:
        remedy = f"name a copy of a member's folder, with {CONFIG}, client and peer"
        raise Failure(f"cannot use {folder} ({error}): {remedy}", BAD_ARGUMENTS) from error
    inventory.lost = sorted({generation for _, generation in lost})
    inventory.trusted = [*inventory.lost]
    directory, credentials = create(path, inventory, lost), []
    if (folder / "client" / KEY).exists():
        _, tls = read_credentials(folder / "client")
        credentials.append(tls)
    found = survey(directory, credentials=credentials)
    if newer := ahead(directory, found):
        # `create` has made sure that nothing else is in there.
        for entry in path.iterdir():
            (shutil.rmtree if entry.is_dir() else Path.unlink)(entry)
        raise Failure(f"{folder} is older than the folder of {newer[0]}: fetch that one, and repeat this command")
    if silent := [name for name in inventory.members if name not in found.reports]:
        warn(f"no report from {', '.join(silent)}, so {folder} may lack what only they know")
    return directory


def _inventory(folder: Path) -> Inventory:
    settings = yaml_reader.parse(yaml_reader.read_file(folder / CONFIG, CONFIG), CONFIG).plain(typed=False)
    name, data_dir = settings["name"], Path(settings["data-dir"])
    members = {
        member: Address.of_peer_url(url)
        for member, url in (item.split("=") for item in settings["initial-cluster"].split(","))
    }
    certificate = x509.load_pem_x509_certificate(pem.read(folder / "peer" / CERTIFICATE, "certificate").text)
    hosts = (
        str(one.value) for one in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    )
    lists = pem.read(folder / "peer" / REVOKED, "revocation list").blocks
    inventory = Inventory(
        token=settings["initial-cluster-token"],
        joined=list(members),
        data_parent=str(data_dir.parent) if data_dir.name == name else "",
        shared_hosts=[host for host in hosts if host != members[name].host],
        signing=CertificateInfo.of(certificate).generation,
        revoked=sorted({one.serial_number for block in lists for one in x509.load_der_x509_crl(block.der)}),
    )
    inventory.add_members(members)
    return inventory
