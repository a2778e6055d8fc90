"""The address of a member, and the configuration file that follows from it."""

import itertools
import re
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address

import yaml

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftkv.client._core.credentials import CA, CERTIFICATE, KEY

CONFIG = "raftkv.yaml"
REVOKED = "crl.pem"
_FIRST_PORT = 2379
_PORT_STEP = 10
"""Distance between the default ports of members that share a host."""
_MEMBER = re.compile(r"(?P<name>[^=]*)=(?:\[(?P<ipv6>.+)\]|(?P<host>[^:*]+))(?::(?P<port>[0-9]{1,5}))?")
_HEADER = """\
# Start this member with `raftkv --config-file raftkv.yaml`. You may edit this file: raftctl never changes it.
# The TLS files are beside it. A relative data-dir is in the working directory.
"""


@dataclass(frozen=True)
class Address:
    """The host of a member and its client port. The peer port is the next one."""

    host: str
    port: int

    @property
    def client_url(self) -> str:
        """The URL for clients."""
        return self._url(self.port)

    @property
    def peer_url(self) -> str:
        """The URL for other members."""
        return self._url(self.port + 1)

    @property
    def bound(self) -> "Address":
        """The address to listen on. A member cannot bind a host name, so that means all addresses."""
        return self if self.host == "localhost" or _is_address(self.host) else Address("0.0.0.0", self.port)

    def _url(self, port: int) -> str:
        return f"https://[{self.host}]:{port}" if ":" in self.host else f"https://{self.host}:{port}"


def parse_members(text: str, known: Mapping[str, Address]) -> dict[str, Address]:
    """Parse NAME=HOST[:PORT],… for a cluster that has the members `known`, which the text may repeat.

    Raises:
        Failure: the text is malformed, or a name or a port is taken.
    """
    found: dict[str, Address] = {}
    for item in text.split(","):
        parts = _MEMBER.fullmatch(item.strip())
        if parts is None:
            raise Failure(f"{item!r} is not of the form NAME=HOST or NAME=HOST:PORT, as in a=10.0.0.1", BAD_ARGUMENTS)
        name, host = parts["name"], checked_host(parts["ipv6"] or parts["host"])
        others = [one for other, one in {**known, **found}.items() if other != name and one.host == host]
        taken = {one.port + offset for one in others for offset in (-1, 0, 1)}
        free = next(port for port in itertools.count(_FIRST_PORT, _PORT_STEP) if port not in taken)
        port = int(parts["port"] or (known[name].port if name in known else free))
        if port in taken or not 0 < port < 65535:
            raise Failure(f"{item} cannot have the ports {port} and {port + 1}: choose another port", BAD_ARGUMENTS)
        address = Address(host, port)
        if name in found or known.get(name, address) != address:
            raise Failure(f"there is already a member {name}: choose another name", BAD_ARGUMENTS)
        found[name] = address
    return found


def checked_host(host: str) -> str:
    """Return a host name, wildcard or IP address in lower case.

    Raises:
        Failure: it is none of these.
    """
    if _is_address(host):
        valid = not ip_address(host).is_unspecified
    else:
        valid = bool(re.fullmatch(r"(\*\.)?([\w-]{1,63}\.)*(?!\d+$)[\w-]{1,63}", host, re.ASCII))
    if not valid:
        raise Failure(f"{host!r} is not a host: give the name or IP address at which others reach it", BAD_ARGUMENTS)
    return host.lower()


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def configuration(name: str, members: Mapping[str, Address], token: str, *, founder: bool) -> str:
    """Return the configuration file of a member.

    Args:
        name, members: the member, and all members including it.
        token: the cluster's token.
        founder: whether the member may found the cluster, instead of waiting to be added.
    """
    own = members[name]
    settings = {
        "name": name,
        "data-dir": f"{name}.raftkv",
        "listen-client-urls": own.bound.client_url,
        "advertise-client-urls": own.client_url,
        "listen-peer-urls": own.bound.peer_url,
        "initial-advertise-peer-urls": own.peer_url,
        "initial-cluster": ",".join(f"{other}={address.peer_url}" for other, address in members.items()),
        "initial-cluster-token": token,
        "initial-cluster-state": "new" if founder else "existing",
        "auto-rejoin": True,
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention": "1h",
    }
    for port, prefix in (("client", ""), ("peer", "peer-")):
        settings |= {
            f"{prefix}client-cert-auth": True,
            f"{prefix}cert-file": f"{port}/{CERTIFICATE}",
            f"{prefix}key-file": f"{port}/{KEY}",
            f"{prefix}trusted-ca-file": f"{port}/{CA}",
            f"{port}-crl-file": f"{port}/{REVOKED}",
        }
    return _HEADER + yaml.safe_dump(settings, sort_keys=False)
