"""Detects that the peer port trusts the CA of the clients, so that TLS alone does not keep users out."""

lazy from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
lazy from cryptography.x509 import Certificate

from raftkv.server.config import Config
lazy from raftkv.system import pem


def clients_pass_as_members(config: Config) -> bool:
    """Return whether the peer port trusts a CA of the client port, or its issuer, and allows all names."""
    if config.peer_cert_allowed_cn or config.peer_cert_allowed_hostname or not config.listen_peer_urls:
        return False
    files = config.trusted_ca_file, config.peer_trusted_ca_file
    if not all(files):
        return False
    try:
        clients, peers = (pem.certificates(pem.contents(file)) for file in files)
    except OSError, ValueError:
        clients = peers = []
    if not (clients and peers):
        return files[0] == files[1]
    return any(_vouches_for(peer, client) for peer in peers for client in clients)


def _vouches_for(trusted: Certificate, authority: Certificate) -> bool:
    try:
        if trusted.public_key() != authority.public_key():
            authority.verify_directly_issued_by(trusted)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True
