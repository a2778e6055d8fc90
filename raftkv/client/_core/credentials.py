"""A folder of credentials, as `raftctl cluster` writes it. The files have the names of a Kubernetes TLS Secret."""

import os
from pathlib import Path

from raftkv.client._core.endpoints import split_endpoints
from raftkv.client._core.tls import ClientTls, File
from raftkv.system import text

CA = "ca.crt"
CERTIFICATE = "tls.crt"
KEY = "tls.key"
ENDPOINTS = "endpoints"
"""Optional file with the client URLs of the members, separated by commas or line breaks."""
MAX_ENDPOINTS_BYTES = 1 << 20


def read_credentials(folder: File) -> tuple[str, ClientTls]:
    """Return the endpoints in a folder, separated by commas or empty, and its TLS settings.

    Raises:
        ValueError: it is not a folder of credentials, or its list of endpoints is malformed.
        OSError: it cannot be read.
    """
    path = Path(folder)
    for name in (CA, CERTIFICATE, KEY):
        if not os.fspath(folder) or not (path / name).exists():
            raise ValueError(
                f"{os.fspath(folder)!r} has no {name}: name a folder of credentials, such as raftkv-cluster/users/root"
            )
    endpoints = _read_endpoints(path / ENDPOINTS) if (path / ENDPOINTS).exists() else ""
    return endpoints, ClientTls(ca=path / CA, certificate=path / CERTIFICATE, key=path / KEY)


def _read_endpoints(path: Path) -> str:
    source = repr(str(path))
    with path.open("rb") as file:
        listed = text.decode(text.read_bytes(file, source, MAX_ENDPOINTS_BYTES), source)
    try:
        return ",".join(split_endpoints(listed))
    except ValueError as error:
        raise ValueError(f"{source}: {error}") from None
