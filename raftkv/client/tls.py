"""TLS settings of the client."""

from dataclasses import dataclass
from pathlib import Path

import grpc.aio

from raftkv.client.requests import CHANNEL_OPTIONS


def is_encrypted(key: bytes) -> bool:
    """Return whether a private key in PEM is encrypted. gRPC cannot ask for a password and would fail to connect."""
    return b"-----BEGIN ENCRYPTED PRIVATE KEY-----" in key or b"Proc-Type: 4,ENCRYPTED" in key


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The certificates to trust and to present. Files are in PEM, and are read again for each new connection."""

    ca: Path | None = None
    """CA bundle used to verify servers; None: gRPC's default."""
    certificate: Path | None = None
    key: Path | None = None
    server_name: str = ""
    """Name expected in the servers' certificates, instead of the host of the endpoint."""
    verify: bool = True
    """False: accept any certificate. An attacker on the network can then read and change everything."""

    async def channel(self, address: str) -> grpc.aio.Channel:
        """Create a channel to host:port.

        Raises:
            OSError: a file cannot be read, or the key is encrypted; with `verify=False`, also if the server cannot be
                reached.
        """
        files = (self.ca, self.key, self.certificate)
        roots, key, chain = (path.read_bytes() if path else None for path in files)
        if key and is_encrypted(key):
            raise OSError(f"the key {self.key} is encrypted; remove its password")
        name = self.server_name
        if not self.verify:
            # Imported here because it is slow, and rarely needed.
            from raftkv.http.tls import DialTls, fetch_certificate

            host, _, port = address.rpartition(":")
            # gRPC cannot skip the verification, so trust the certificate that the server presents now.
            try:
                context = DialTls(certificate=self.certificate, key=self.key, verify=False).context()
            except ValueError as error:
                raise OSError(str(error)) from error
            roots, name = await fetch_certificate(host.strip("[]"), int(port), context)
        options: list[tuple[str, int | str]] = [*CHANNEL_OPTIONS]
        if name:
            options.append(("grpc.ssl_target_name_override", name))
        return grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(roots, key, chain), options=options)
