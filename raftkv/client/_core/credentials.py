"""A folder of credentials, as `raftctl cluster` writes it. The files have the names of a Kubernetes TLS Secret."""

import os
from pathlib import Path

from raftkv.client._core.tls import ClientTls, File

CA = "ca.crt"
CERTIFICATE = "tls.crt"
KEY = "tls.key"
ENDPOINTS = "endpoints"
"""Optional file with the client URLs of the members, separated by commas."""


def read_credentials(folder: File) -> tuple[str, ClientTls]:
    """Return the endpoints in a folder, which may be empty, and its TLS settings.

    Raises:
        ValueError: it is not a folder of credentials.
        OSError: it cannot be read.
    """
    path = Path(folder)
    for name in (CA, CERTIFICATE, KEY):
        if not os.fspath(folder) or not (path / name).exists():
            raise ValueError(
                f"{os.fspath(folder)!r} has no {name}: name a folder of credentials, such as raftkv-cluster/users/root"
            )
    endpoints = (path / ENDPOINTS).read_text().strip() if (path / ENDPOINTS).exists() else ""
    return endpoints, ClientTls(ca=path / CA, certificate=path / CERTIFICATE, key=path / KEY)
