"""The environment variables that name a cluster, and whether they agree with a folder of credentials."""

import contextlib
import os
from collections.abc import Collection, Mapping
from ipaddress import ip_address

from raftkv.client._core.credentials import read_credentials
from raftkv.client._core.endpoints import HTTPS, have_credentials, targets
from raftkv.client._core.tls import File
from raftkv.protocol.tls_report import describe_pem
from raftkv.system import pem
from raftkv.system.quoting import command

_PREFIXES = ("RAFTCTL_", "ETCDCTL_")
_NAMING = ("ENDPOINTS", "CACERT", "CERT")
"""Variables by which a cluster can be recognized."""
_ACCOMPANYING = ("KEY", "TLS_SERVER_NAME", "DISCOVERY_SRV", "USER", "PASSWORD", "AUTH_JWT_TOKEN")
"""Variables that belong to the cluster that the others name."""


def naming_variables(overridden: Collection[str] = ()) -> dict[str, str]:
    """Return the variables that name a cluster, except for the `overridden` ones, which are given without a prefix."""
    names = (prefix + name for prefix in _PREFIXES for name in _NAMING if name not in overridden)
    return {name: os.environ[name] for name in names if os.environ.get(name)}


def check_same_cluster(folder: File, source: str, variables: Mapping[str, str]) -> None:
    """Check that variables agree with a folder, which the argument, flag or variable `source` has named.

    Raises:
        ValueError: they name another cluster, or it is not a folder of credentials. The message has no password.
        OSError: the folder cannot be read.
    """
    listed, tls = read_credentials(folder)

    def agrees(name: str, value: str) -> bool:
        if name.endswith("CERT"):
            return _has_same_issuer(value, str(tls.ca), str(tls.certificate), is_ca=name.endswith("CACERT"))
        # Unlike a leftover of etcdctl, raftctl's own variable may name a forwarded port.
        return _leads_to_members(value, listed, any_with_tls=not listed or name.startswith("RAFTCTL_"))

    if not (foreign := {name: value for name, value in variables.items() if not agrees(name, value)}):
        return
    shown = (f"{name} names {_without_login(name, value)!r}" for name, value in foreign.items())
    prefixes = [prefix for prefix in _PREFIXES if any(name.startswith(prefix) for name in foreign)]
    related = (prefix + name for prefix in prefixes for name in (*_NAMING, *_ACCOMPANYING))
    raise ValueError(
        f"{source} names {os.fspath(folder)!r}{listed and f' for {listed}'}, but {' and '.join(shown)}, of another "
        f"cluster: to use the folder, run `{command('unset', *filter(os.environ.get, related))}`"
    )


def _without_login(name: str, value: str) -> str:
    return "…@" + value.rpartition("@")[2] if name.endswith("ENDPOINTS") and have_credentials([value]) else value


def _leads_to_members(endpoints: str, listed: str, *, any_with_tls: bool) -> bool:
    """Return whether all endpoints are listed. With `any_with_tls`, the folder's CA may verify the others instead."""
    members = {*map(_canonical, targets(listed, tls=True))} if listed else set()
    try:
        found = targets(endpoints, tls=True)
    except ValueError:
        return False
    return all(_canonical(one) in members or (any_with_tls and one.startswith(HTTPS)) for one in found)


def _canonical(target: str) -> str:
    """Return the same text for all spellings of a target.

    >>> _canonical("https://127.0.0.1:2379"), _canonical("https://DB1.:02379"), _canonical("[FD00:0::1]:1")
    ('https://localhost:2379', 'https://db1:2379', 'fd00::1:1')
    """
    if target.startswith("unix:"):
        return target
    host, _, port = target.removeprefix(HTTPS).rpartition(":")
    host = host.lower().strip("[]").removesuffix(".")
    with contextlib.suppress(ValueError):
        host = str(ip_address(host))
    return f"{HTTPS * target.startswith(HTTPS)}{'localhost' if host in ('127.0.0.1', '::1') else host}:{int(port)}"


def _has_same_issuer(path: str, ca: str, certificate: str, *, is_ca: bool) -> bool:
    """Return whether a CA bundle or a client's certificate fits those of a folder.

    A file that cannot be read names no cluster. It is reported when it is used.
    """
    try:
        data = pem.contents(path) if os.path.isfile(path) else b""
    except OSError, ValueError:
        return True
    own = pem.contents(ca if is_ca else certificate)
    if data == own or not (found := describe_pem(data)):
        return True
    known = (*describe_pem(pem.contents(ca)), *(() if is_ca else describe_pem(own)))
    # One of the two may be from before `rotate-ca`.
    if {one.cluster for one in found if one.cluster} & {one.cluster for one in known}:
        return True
    if is_ca:
        return not {one.fingerprint for one in found}.isdisjoint(one.fingerprint for one in known)
    return not {one.issuer for one in found}.isdisjoint(name for one in known for name in (one.subject, one.issuer))
