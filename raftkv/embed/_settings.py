"""The arguments of `EmbeddedMember`, checked and turned into the flags of `raftkv`."""

import math
import os
import re
import sysconfig
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from raftkv import __version__
from raftkv.protocol.literals import without_controls
from raftkv.protocol.urls import is_loopback
from raftkv.server.config import Config, ConfigError, flag_types
from raftkv.server.config.flags import FLAGS, SETTINGS, HelpRequested, VersionRequested, named_flags, parse
from raftkv.server.config.generated import local_file
from raftkv.server.config.settings import check_first_start
from raftkv.supervision.run_directory import Launch, RunDirectory
from raftkv.system import processes

type File = str | os.PathLike[str]

_PACKAGES = Path(__file__).resolve().parents[2]
"""Directory from which raftkv was imported."""
_RETENTION = "1h"
"""History that an embedded member keeps by default."""
_PATH_SETTINGS = ("data-dir", "listen-client-urls", "advertise-client-urls")
"""Settings that contain the data directory, which processes may reach by different paths."""
NAME = ("--name",)
"""The part of `IDENTITY` that every process states."""
IDENTITY = (*NAME, "--initial-cluster-token")
"""Settings that say which member is meant."""
_PROTECTIONS = (
    *("backup-", "audit-log", "auto-compaction-", "quota-"),
    *("client-cert-allowed-", "peer-cert-allowed-", "tls-", "cipher-", "auth-"),
)
"""Prefixes of the settings that protect data, and that a folder does not give to an embedded member."""
_NO_ADDRESS = "127.0.0.1:0"
"""Address of a member without `peers`. No copy that is added later can have it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerTls:
    """The files, in PEM, with which members authenticate each other. Replaced files apply without a restart."""

    ca: File
    """CA bundle used to verify other members. Everyone with a certificate from it can read and change all data."""
    certificate: File
    """This member's certificate, for its host in `peers`. It must allow server and client authentication."""
    key: File
    """The key of that certificate, without a password."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteClients:
    """A client port for machines without a member. Each client needs a certificate. The files are in PEM."""

    address: str
    """The `host:port` at which clients reach this member. With a host name, the member binds all addresses."""
    ca: File
    """CA bundle used to verify clients. Do not use that of the peers, or each client could pose as a member."""
    certificate: File
    """This member's certificate, for the host in `address`."""
    key: File
    """The key of that certificate, without a password."""


def read_folder(
    folder: File, *, remote_clients: bool
) -> tuple[str, dict[str, str], PeerTls, RemoteClients | None, list[str]]:
    """Return the name, peers, certificates, client port and flags of the member in a folder from `raftctl cluster`.

    The folder's token is left out, because the cluster may be older than the folder. Its CA keeps other clusters away.

    Raises:
        ValueError: its configuration file is missing or invalid, or its local file has one of `_PROTECTIONS`.
    """
    path = str(Path(folder, "raftkv.yaml"))
    config, local = _parse([f"--config-file={path}"]), local_file(path)
    in_local = rf"--config-file {re.escape(local)}(, line \d+)?"
    own = {flag for flag, source in config.sources.items() if re.fullmatch(in_local, source)}
    if unread := sorted(flag for flag in own if flag.startswith(_PROTECTIONS)):
        raise ValueError(
            f"{local} sets {', '.join(unread)}, which an embedded member does not take from a folder: remove that "
            "from the file, and pass it in `flags` or as an argument"
        )
    tls = PeerTls(ca=config.peer_trusted_ca_file, certificate=config.peer_cert_file, key=config.peer_key_file)
    if not tls.ca:
        raise ValueError(f"raftkv.yaml in {folder} has no peer-trusted-ca-file: use a folder from `raftctl cluster`")
    flags = {flag: _text(config, flag) for flag in ("initial-cluster-state", "peer-crl-file", "fail-closed")}
    if len(config.initial_cluster) > 1:
        flags["listen-peer-urls"] = _text(config, "listen-peer-urls")
    remote = None
    if remote_clients:
        address, ca = config.advertise_client_urls[0], config.trusted_ca_file
        remote = RemoteClients(address=address, ca=ca, certificate=config.cert_file, key=config.key_file)
        flags["client-crl-file"] = config.client_crl_file
    return config.name, {name: urls[0] for name, urls in config.initial_cluster}, tls, remote, _words(flags)


def plan(
    name: str,
    data_dir: Path,
    peers: Mapping[str, str] | str | None,
    *,
    tls: PeerTls | None,
    insecure_peers: bool,
    client_port: int | None,
    flags: Sequence[str] | None,
    grace: float,
    remote_clients: RemoteClients | None = None,
) -> Launch:
    """Check the arguments of `EmbeddedMember`, which describes them and their errors, and return what to run.

    Args:
        name, data_dir, peers: the member, the absolute path of its data, and its cluster.
        tls, insecure_peers: the protection of the peer port.
        client_port, flags, grace: an additional client port, additional flags, and the grace period in seconds.
        remote_clients: a client port for other machines.
    """
    if isinstance(flags, str):
        raise ValueError(f"flags={flags!r}: pass a list, such as {flags.split()}")
    is_plain = all(one is None for one in (tls, client_port, remote_clients, flags))
    flags = flags or ()
    if not isinstance(tls, PeerTls | None):
        raise TypeError(f"tls must be a PeerTls, not {tls!r}")
    if not isinstance(remote_clients, RemoteClients | None):
        raise TypeError(f"remote_clients must be a RemoteClients, not {remote_clients!r}; or use from_folder")
    if not 0 <= grace < math.inf:
        raise ValueError(f"grace={grace}: pass a finite number of seconds, at least 0")
    schemes = ("http",) if tls is None else ("https", "http") if insecure_peers else ("https",)
    urls = _peer_urls(name, {name: _NO_ADDRESS} if peers is None else peers, schemes)
    client_urls = _client_urls(data_dir, client_port)
    defaults = {
        "auto-compaction-retention": _RETENTION,
        "listen-peer-urls": _listen_url(urls[name]) if len(urls) > 1 else "none",
        # A client sees only its own member, so it would not notice that the other copies are another cluster.
        # With this flag, they found one only if all of them are empty.
        "auto-rejoin": "true" if len(urls) > 1 else "false",
    }
    fixed = {
        "name": name,
        "data-dir": str(data_dir),
        "listen-client-urls": ",".join(client_urls),
        "advertise-client-urls": ",".join(client_urls),
        "resume-timers": "true",
        "log-format": "json",
        "log-outputs": "stderr",
        "config-file": os.devnull,
        "initial-advertise-peer-urls": urls[name],
        "initial-cluster": ",".join(f"{peer}={url}" for peer, url in urls.items()),
    }
    certificates = _mutual_tls("peer-", tls) if tls else {}
    remote_url = ""
    if remote_clients:
        remote_url = _remote_url(remote_clients.address)
        fixed["listen-client-urls"] += f",{_listen_url(remote_url)}"
        fixed["advertise-client-urls"] += f",{remote_url}"
        certificates |= _mutual_tls("", remote_clients)
    fixed |= certificates
    _check_not_overridden(fixed, flags)
    arguments = [*_words(defaults | fixed), *flags]
    # The process that restarts the member may have another working directory.
    arguments += _words(_absolute_files(_parse(arguments)))
    config = _parse(arguments)
    if config.force_new_cluster:
        raise ValueError(
            "flags has --force-new-cluster, which every copy would carry out: remove it, and start `raftkv` "
            "with it once instead"
        )
    if not insecure_peers:
        _check_peers_are_protected(config, mutual_tls=tls is not None)
    settings = {f"--{flag}": _text(config, flag) for flag in SETTINGS if flag not in _PATH_SETTINGS}
    # Resolve a link such as `current`, which each deployment points elsewhere, but not that of a virtualenv's Python.
    python = Path(processes.interpreter())
    python = python.parent.resolve() / python.name
    ports = {"client_port": str(client_port or ""), "remote_clients": remote_url}
    settings |= ports | {"raftkv": f"{__version__} in {_PACKAGES}", "python": str(python.parent)}
    stated = {f"--{flag}" for flag in (*certificates, *named_flags(flags))} | {name for name in ports if ports[name]}
    return Launch(arguments, grace, settings, str(python), _python_path(), sorted(stated & settings.keys()), is_plain)


def _mutual_tls(prefix: str, tls: PeerTls | RemoteClients) -> dict[str, str]:
    files = {"trusted-ca": tls.ca, "cert": tls.certificate, "key": tls.key}
    flags = {f"{prefix}{flag}-file": os.fspath(file) for flag, file in files.items()}
    return flags | {f"{prefix}client-cert-auth": "true"}


def _remote_url(address: str) -> str:
    host_and_port = address.removeprefix("https://")
    if not re.fullmatch(r"[^,/]+:\d+", host_and_port):
        raise ValueError(f"remote_clients has the address {address!r}: write HOST:PORT")
    return f"https://{host_and_port}"


def _python_path() -> str:
    """Return the PYTHONPATH with which the interpreter finds this raftkv, however the application has found it."""
    entries = [os.path.abspath(entry) for entry in os.getenv("PYTHONPATH", "").split(os.pathsep) if entry]
    if _PACKAGES not in (Path(sysconfig.get_path(kind)).resolve() for kind in ("purelib", "platlib")):
        entries.append(str(_PACKAGES))
    return os.pathsep.join(entries)


def peer_urls(launch: Launch) -> dict[str, str]:
    """Return the peer URL of each member that a launch lists, by name."""
    return dict(item.split("=", 1) for item in launch.settings["--initial-cluster"].split(","))


def _words(flags: Mapping[str, str]) -> list[str]:
    return [f"--{flag}={value}" for flag, value in flags.items()]


def _parse(arguments: Sequence[str]) -> Config:
    try:
        config = parse(arguments, {})
        check_first_start(config)
    except ConfigError as error:
        raise ValueError(str(error)) from None
    except HelpRequested, VersionRequested:
        raise ValueError("flags must be settings of a member: remove --help and --version") from None
    return config


def _text(config: Config, flag: str) -> str:
    value = getattr(config, SETTINGS[flag].name)
    if flag == "initial-cluster":
        return ",".join(f"{name}={urls[0]}" for name, urls in value)
    return ",".join(map(str, value)) if isinstance(value, tuple) else str(value)


def _peer_urls(name: str, peers: Mapping[str, str] | str, schemes: Sequence[str]) -> dict[str, str]:
    """Return the peer URL of each member, sorted by name. The first of the allowed `schemes` is the default."""
    if isinstance(peers, str):
        pairs = [(peer.strip(), rest.strip()) for peer, _, rest in (item.partition("=") for item in peers.split(","))]
    elif isinstance(peers, Mapping):
        pairs = list(peers.items())
    else:
        raise TypeError(f'peers must map names to addresses, such as {{"a": "127.0.0.1:2380"}}, not {peers!r}')
    urls: dict[str, str] = {}
    for peer, address in sorted(pairs):
        if not peer or not address or peer in urls:
            raise ValueError(f"peers={peers!r}: list each member once, as NAME=HOST:PORT")
        try:
            without_controls(f"{peer}={address}")
        except ValueError as error:
            raise ValueError(f"peers={peers!r}: {error}") from None
        urls[peer] = address if "://" in address else f"{schemes[0]}://{address}"
        if urls[peer].partition("://")[0] not in schemes:
            raise ValueError(f"peers has {peer}={address}: write HOST:PORT, because `tls` decides the scheme")
        try:
            flag_types.PEER_ADVERTISED_URLS.parse(urls[peer])
        except ValueError as error:
            raise ValueError(f"peers has {peer}={address}: {error}") from None
    if name not in urls:
        raise ValueError(f"peers has no member {name!r}: add it, or choose one of {list(urls)} as the name")
    return urls


def _listen_url(own_url: str) -> str:
    """Return the URL to bind for other machines. A member cannot bind a host name, so that means all addresses."""
    parts = urlsplit(own_url)
    try:
        flag_types.PEER_LISTEN_URLS.parse(own_url)
    except ValueError:
        return f"{parts.scheme}://0.0.0.0:{parts.port}"
    return own_url


def _client_urls(data_dir: Path, port: int | None) -> list[str]:
    socket = RunDirectory.of(data_dir).socket
    if "," in str(socket):
        raise ValueError(
            f"data_dir {data_dir} has a comma, which would split the URL of its socket: pass another path, such as "
            "that of a symbolic link to it"
        )
    if port is not None and not 0 < port < 1 << 16:
        raise ValueError(f"client_port={port}: pass a port from 1 to 65535, or None")
    return [f"unix://{socket}", *([f"http://127.0.0.1:{port}"] if port else [])]


def _check_not_overridden(fixed: Mapping[str, str], flags: Sequence[str]) -> None:
    reserved = {*fixed, "listen-client-http-urls"}
    for word in flags:
        if word.startswith("-") and word.lstrip("-").partition("=")[0] in reserved:
            raise ValueError(f"flags has {word}, which EmbeddedMember sets from its other arguments: remove it")


def _absolute_files(config: Config) -> dict[str, str]:
    files = {flag: _text(config, flag) for flag in SETTINGS if FLAGS[flag] is flag_types.FILE}
    return {flag: os.path.abspath(path) for flag, path in files.items() if path}


def _check_peers_are_protected(config: Config, *, mutual_tls: bool) -> None:
    for url in (*(url for _, urls in config.initial_cluster for url in urls), *config.listen_peer_urls):
        if not (mutual_tls and url.startswith("https://")) and not is_loopback(urlsplit(url).hostname or ""):
            raise ValueError(
                f"the peer address {url} is outside loopback, where anyone who reaches it could read and change all "
                "data: use from_folder, pass tls=PeerTls(...), or insecure_peers=True if the network is trusted"
            )
