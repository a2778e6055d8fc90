"""The settings of a member, each defined once.

The flag, environment variable, key in the configuration file, default and help text follow from the field of `Config`.
`raftkv.server.config.flags` reads them.
"""

import os
import re
from dataclasses import dataclass, field
from ipaddress import ip_address

from raftkv.protocol.duration import parse_duration
from raftkv.protocol.urls import listen_address
from raftkv.server.config import flag_types as kinds

MAX_ELECTION_TIMEOUT_MS = 50_000
MAX_RETENTION_HOURS = 2_562_047
"""The longest duration in Go, about 292 years."""
RECOMMENDED_REQUEST_BYTES = 10 << 20
RECOMMENDED_QUOTA_BYTES = 8 << 30

DEFAULT_CLIENT_URLS = ("http://localhost:2379",)
DEFAULT_PEER_URLS = ("http://localhost:2380",)
DEFAULT_TOKEN = "etcd-cluster"


class StartError(Exception):
    """The member cannot start. The message is one line that says what is wrong and what to do."""


class ConfigError(StartError):
    """A setting is refused."""


def _setting[T](default: T, help: str, kind: kinds.FlagType | None = None, *, shown: str = "", group: str = "") -> T:
    """Define a field of `Config`.

    Args:
        default: the value if the setting is not given.
        help: the description in the help text; empty: the setting is internal.
        kind: the format of the value, if the type of the field does not determine it.
        shown: replaces the default in the help text and in the documentation.
        group: the title of a group of settings that begins with this one.
    """
    made: T = field(default=default, metadata={"help": help, "kind": kind, "shown": shown, "group": group})
    return made


@dataclass(repr=False, frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of one member, checked and complete.

    URLs have the form `http://host:port`; port 0 lets the system choose one, in listen URLs only.
    docs/configuration.md describes some settings in more detail.
    """

    name: str = _setting(
        "default",
        "Name of this member; --initial-cluster lists its peer URLs under this name.",
        kinds.NAME,
        group="Member",
    )
    data_dir: str = _setting(
        "default.raftkv", "Directory of the log and the store.", kinds.DIRECTORY, shown="${name}.raftkv"
    )
    listen_client_urls: tuple[str, ...] = _setting(
        DEFAULT_CLIENT_URLS, "URLs to serve clients on: an IP address or localhost, or unix://PATH.", kinds.LISTEN_URLS
    )
    listen_peer_urls: tuple[str, ...] = _setting(
        DEFAULT_PEER_URLS,
        "URLs to serve other members on, with an IP address or localhost; none: no port, for a sole member.",
        kinds.PEER_LISTEN_URLS,
    )
    heartbeat_interval_ms: int = _setting(
        100,
        "Milliseconds between heartbeats of the leader: about one round trip between members.",
        kinds.MILLISECONDS,
    )
    election_timeout_ms: int = _setting(
        1000,
        "Milliseconds without a leader before an election; at least 5 heartbeats, at most 50,000.",
        kinds.MILLISECONDS,
    )
    snapshot_count: int = _setting(10_000, "Number of new log entries after which the log is compacted.")
    snapshot_catchup_entries: int = _setting(
        5_000,
        "Number of log entries kept in memory for slow followers. Below 5000, none are kept on disk.",
        kinds.COUNT,
    )
    snapshot_send_bytes_per_second: int = _setting(
        64 << 20, "Maximum rate at which the store is sent to a follower, after compression.", kinds.BYTES
    )
    feature_gates: tuple[tuple[str, bool], ...] = _setting(
        (), "etcd's feature gates: NAME=true or NAME=false, separated by commas.", kinds.GATES
    )
    advertise_client_urls: tuple[str, ...] = _setting(
        DEFAULT_CLIENT_URLS, "URLs at which clients reach this member.", kinds.ADVERTISED_URLS, group="Clustering"
    )
    initial_advertise_peer_urls: tuple[str, ...] = _setting(
        DEFAULT_PEER_URLS,
        "URLs at which other members reach this one, as listed in --initial-cluster.",
        kinds.PEER_ADVERTISED_URLS,
    )
    initial_cluster: tuple[tuple[str, tuple[str, ...]], ...] = _setting(
        (("default", DEFAULT_PEER_URLS),),
        "All initial members: NAME=URL,…; repeat the name of a member with several URLs.",
        kinds.INITIAL_CLUSTER,
        shown="${name}=${initial-advertise-peer-urls}",
    )
    initial_cluster_state: str = _setting(
        "new",
        "new for a new cluster, existing to join a running one after `raftctl member add`.",
        kinds.choice("new", "existing"),
    )
    initial_cluster_token: str = _setting(
        DEFAULT_TOKEN, "Part of the cluster's ID; distinguishes clusters with the same URLs."
    )
    strict_reconfig_check: bool = _setting(True, "Refuse membership changes that could cost the quorum.")
    max_learners: int = _setting(1, "Maximum number of learners.", kinds.COUNT)
    auto_rejoin: bool = _setting(
        False,
        "Rejoin with a new ID if the data is lost, and wait to be added while the cluster does not list this member.",
    )
    force_new_cluster: bool = _setting(
        False,
        "Recover from the permanent loss of the majority: remove all other members, and skip a billion revisions. It "
        "works for one start.",
    )
    quota_backend_bytes: int = _setting(
        0,
        "Size of the data in use at which writes are refused (alarm NOSPACE); 0: 2 GiB, below 0: no limit.",
        kinds.integer(-(2**63), 2**63 - 1, "BYTES"),
        group="Limits",
    )
    max_request_bytes: int = _setting(1_572_864, "Maximum size of a client's request.", kinds.BYTES)
    max_txn_ops: int = _setting(128, "Maximum number of operations in one branch of a transaction.")
    corrupt_check_time_seconds: float = _setting(
        3600.0, "Interval at which the leader compares the members' states; 0s: never.", shown="1h"
    )
    initial_corrupt_check: bool = _setting(True, "Compare this member's state with the others' after its start.")
    scrub_interval_seconds: float = _setting(
        3600.0, "Pause between two scrubs, which check the store for damage; 0s: never scrub.", shown="1h"
    )
    scrub_bytes_per_second: int = _setting(4 << 20, "Maximum rate at which a background scrub reads.", kinds.BYTES)
    auto_compaction_mode: str = _setting(
        "periodic",
        "Whether --auto-compaction-retention is a time or a number of revisions.",
        kinds.choice("periodic", "revision"),
    )
    auto_compaction_retention: str = _setting(
        "0", "History to keep: hours (8), a duration (30m) or a number of revisions; 0: all of it.", kinds.RETENTION
    )
    resume_timers: bool = _setting(False, "")
    """Whether leases and automatic compaction continue across starts, even after short runs."""
    max_concurrent_streams: int = _setting(
        2**32 - 1, "Maximum number of concurrent calls on one client connection.", kinds.integer(1, 2**32 - 1)
    )
    memory_limit_bytes: int = _setting(
        0,
        "Memory of this member, within which it keeps itself; 0: the limit of its cgroup, below 0: no limit.",
        kinds.integer(-(2**63), 2**62 - 1, "BYTES"),
    )
    grpc_keepalive_min_time_seconds: float = _setting(
        5.0,
        "Disconnect clients that send keepalive pings more often than this; 0s: no limit.",
        kinds.duration("1ms"),
        shown="5s",
    )
    enable_grpc_gateway: bool = _setting(True, "Serve the API as JSON under /v3/.")
    cors: tuple[str, ...] = _setting(
        (),
        "Web origins that may use the client port from a browser, such as https://app.example; *: all.",
        kinds.ORIGINS,
    )
    watch_progress_notify_interval_seconds: float = _setting(
        600.0,
        "Interval of progress notifications for idle watchers that ask for them; at least 100ms.",
        kinds.duration("10ms"),
        shown="10m",
    )
    backup_url: str = _setting(
        "",
        "Archive every change continuously, to file:///PATH or s3://BUCKET/PREFIX. Use the same on all members. "
        "The value none ends an earlier backup on purpose.",
        group="Backup",
    )
    backup_interval_seconds: float = _setting(
        0.5,
        "Time between two uploads of changes. A longer one costs less, and loses more with the cluster.",
        shown="500ms",
    )
    backup_check_interval_seconds: float = _setting(
        24 * 3600.0, "Time after which the leader checks the whole archive again.", shown="24h"
    )
    backup_verify: bool = _setting(
        True, "Let the leader verify an unencrypted archive, by restoring it in its data directory."
    )
    backup_retention_seconds: float = _setting(
        7 * 24 * 3600.0, "How far back the archive can be restored.", kinds.duration("1m"), shown="168h"
    )
    backup_recipient: tuple[str, ...] = _setting((), "Public keys (age1…) for which the archive is encrypted.")
    restore_from: str = _setting(
        "",
        "If all initial members are empty, found the cluster from this archive (URL) or snapshot file (path).",
        group="Restore",
    )
    restore_time: str = _setting("", "Time to restore, such as 2026-03-01T14:05:00Z.", shown="newest")
    restore_rev: int = _setting(0, "Revision to restore.", kinds.integer(1, 2**63 - 1), shown="newest")
    restore_timeline: str = _setting("", "Timeline to restore, as `raftctl backup list` prints it.")
    restore_identity: str = _setting("", "Private keys of an encrypted archive, as age-keygen writes them.", kinds.FILE)
    restore_start_revision: int = _setting(
        0,
        "First revision of the new cluster, below 10^14. A snapshot file needs it.",
        kinds.integer(1, 2**63 - 1),
        shown="10^9 above the archive",
    )
    restore_token: tuple[str, ...] = _setting((), "Token that a refused restore has printed; it allows one restore.")
    auth_token: str = _setting(
        "simple",
        "Tokens for logged-in users: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.",
        kinds.OPTIONS,
        group="Security",
    )
    fail_closed: bool = _setting(
        False, "Serve only root, members and Unix sockets while authentication is off. `raftctl cluster` sets this."
    )
    auth_token_ttl_seconds: int = _setting(
        300, "Seconds after which an unused simple token expires.", kinds.integer(metavar="SECONDS")
    )
    bcrypt_cost: int = _setting(10, "Cost of hashing a password, 4 to 31; each step doubles it.", kinds.COUNT)
    cert_file: str = _setting("", "Certificate for https client URLs (PEM).", kinds.FILE)
    key_file: str = _setting("", "Key of --cert-file, without a password (PEM).", kinds.FILE)
    trusted_ca_file: str = _setting(
        "", "CA bundle (PEM) to verify client certificates; makes them mandatory.", kinds.FILE
    )
    client_cert_auth: bool = _setting(
        False, "Require client certificates from --trusted-ca-file; the common name identifies the user."
    )
    client_crl_file: str = _setting("", "Certificate revocation list for clients (PEM or DER).", kinds.FILE)
    client_cert_allowed_cn: tuple[str, ...] = _setting(
        (), "Accepted common names in client certificates.", kinds.COMMON_NAMES, shown="all"
    )
    client_cert_allowed_hostname: tuple[str, ...] = _setting(
        (), "Accepted host names in client certificates.", shown="all"
    )
    auto_tls: bool = _setting(False, "Create a certificate for client URLs; clients cannot verify it.")
    peer_cert_file: str = _setting("", "Certificate for https peer URLs (PEM).", kinds.FILE)
    peer_key_file: str = _setting("", "Key of --peer-cert-file, without a password (PEM).", kinds.FILE)
    peer_client_cert_file: str = _setting(
        "", "Certificate presented to other members (PEM).", kinds.FILE, shown="--peer-cert-file"
    )
    peer_client_key_file: str = _setting(
        "", "Key of --peer-client-cert-file (PEM).", kinds.FILE, shown="--peer-key-file"
    )
    peer_trusted_ca_file: str = _setting(
        "", "CA bundle (PEM) to verify other members, for incoming and outgoing connections.", kinds.FILE
    )
    peer_client_cert_auth: bool = _setting(False, "Require certificates from --peer-trusted-ca-file of other members.")
    peer_crl_file: str = _setting("", "Certificate revocation list for members (PEM or DER).", kinds.FILE)
    peer_cert_allowed_cn: tuple[str, ...] = _setting(
        (), "Accepted common names in the certificates of other members.", kinds.COMMON_NAMES, shown="all"
    )
    peer_cert_allowed_hostname: tuple[str, ...] = _setting(
        (), "Accepted host names in the certificates of other members.", shown="all"
    )
    peer_auto_tls: bool = _setting(False, "Create a certificate for peer URLs; members cannot verify it.")
    self_signed_cert_validity: int = _setting(
        1, "Validity of created certificates, in years.", kinds.integer(metavar="YEARS")
    )
    tls_min_version: str = _setting("TLS1.2", "Lowest accepted TLS version.", kinds.choice("TLS1.2", "TLS1.3"))
    tls_max_version: str = _setting(
        "", "Highest accepted TLS version.", kinds.choice("TLS1.2", "TLS1.3"), shown="newest"
    )
    cipher_suites: tuple[str, ...] = _setting((), "Cipher suites for TLS 1.2, by etcd's names.", shown="OpenSSL's")
    listen_metrics_urls: tuple[str, ...] = _setting(
        (),
        "Additional URLs that only serve /metrics, /health, /livez and /readyz.",
        kinds.LISTEN_URLS,
        group="Monitoring",
    )
    metrics: str = _setting(
        "basic",
        "Metrics to serve: extensive adds the durations of calls (grpc_server_handling_seconds).",
        kinds.choice("basic", "extensive"),
    )
    enable_pprof: bool = _setting(False, "Serve the stacks of all threads and tasks at /debug/stacks.")
    warning_apply_duration_seconds: float = _setting(
        0.1,
        "Log requests that take longer than this, with a breakdown of the time.",
        kinds.duration("1ms"),
        shown="100ms",
        group="Logging",
    )
    log_level: str = _setting(
        "info",
        "Lowest level that is logged.",
        kinds.choice("debug", "info", "warn", "error", dpanic="error", panic="error", fatal="error"),
    )
    log_format: str = _setting(
        "text",
        "Format of log lines: text for people, or json for programs.",
        kinds.choice("text", "json", console="text"),
    )
    log_outputs: tuple[str, ...] = _setting(
        ("stderr",),
        "Where to log: stderr, stdout or files, separated by commas. A blocked output delays the others, but not the "
        "member. Up to 2048 lines are queued; further ones are dropped and counted.",
    )
    audit_log: str = _setting("", "File that records every call of the API.", kinds.FILE)
    audit_log_max_bytes: int = _setting(100 << 20, "Size at which the audit log is rotated to FILE.1.", kinds.BYTES)
    audit_log_backups: int = _setting(10, "Number of rotated audit logs to keep.", kinds.COUNT)
    ignored_flags: tuple[str, ...] = ()
    """Given flags of etcd that have no effect here."""
    corrections: tuple[str, ...] = ()
    """Warnings about an edited generated file, and about values out of range, which were replaced as in etcd."""
    first_start_problems: tuple[str, ...] = ()
    """Errors in settings that only the first start uses. As in etcd, they do not prevent later starts."""
    sources: dict[str, str] = field(default_factory=dict, compare=False)
    """The variable, or the file and line, of each flag that was not given on the command line."""

    @property
    def warnings(self) -> tuple[str, ...]:
        """Settings that are allowed but probably not intended, one line each."""
        found = list(self.corrections)
        if self.ignored_flags:
            found.append(f"these flags of etcd have no effect here: {', '.join(self.ignored_flags)}")
        members = len(self.initial_cluster)
        if members % 2 == 0:
            found.append(
                f"the cluster has {members} members, an even number: it survives the loss of {(members - 1) // 2}, as "
                f"{members - 1} members would, but each write needs one more acknowledgement; use {members - 1} or "
                f"{members + 1} members"
            )
        if self.max_request_bytes > RECOMMENDED_REQUEST_BYTES:
            found.append(
                f"--max-request-bytes {self.max_request_bytes} is above the recommended limit of "
                f"{RECOMMENDED_REQUEST_BYTES}: large requests delay heartbeats"
            )
        if self.quota_backend_bytes > RECOMMENDED_QUOTA_BYTES:
            found.append(
                f"--quota-backend-bytes {self.quota_backend_bytes} is above the recommended limit of "
                f"{RECOMMENDED_QUOTA_BYTES}: backups and snapshots for other members will be slow"
            )
        return tuple(found)


def check(config: Config) -> None:
    """Raise ConfigError if two settings contradict each other, or a value is invalid."""
    for flag, value in (("name", config.name), ("data-dir", config.data_dir)):
        if not value.strip():
            raise ConfigError(f"--{flag} must not be empty")
    if re.search(r"[,=]", config.name):
        raise ConfigError(f"--name {config.name!r} must not contain ',' or '=': --initial-cluster could not name it")
    heartbeat, election = config.heartbeat_interval_ms, config.election_timeout_ms
    if 5 * heartbeat > election:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        )
    if election > MAX_ELECTION_TIMEOUT_MS:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_TIMEOUT_MS}ms"
        )
    if config.backup_retention_seconds < 1:
        raise ConfigError("--backup-retention must be at least 1s; a week is 168h")
    if not 0.1 <= config.backup_interval_seconds <= 3600:
        raise ConfigError("--backup-interval must be between 100ms and 1h")
    if config.backup_check_interval_seconds < 1:
        raise ConfigError("--backup-check-interval must be at least 1s; a day is 24h")
    if config.backup_recipient and config.backup_url in ("", "none"):
        raise ConfigError("--backup-recipient needs --backup-url")
    retention = config.auto_compaction_retention
    if not (retention.isascii() and retention.isdigit()):
        if config.auto_compaction_mode == "revision":
            raise ConfigError(f"--auto-compaction-retention: {retention!r} is not a number of revisions")
        try:
            parse_duration(retention)
        except ValueError as error:
            raise ConfigError(f"--auto-compaction-retention: {error}, nor a number of hours") from error
    elif config.auto_compaction_mode == "periodic" and float(retention) > MAX_RETENTION_HOURS:
        raise ConfigError(
            f"--auto-compaction-retention: {retention} has no unit, so it means hours, which is more than 292 years: "
            "add a unit, as in 30m, or set --auto-compaction-mode to revision"
        )
    _check_addresses(config)


def _check_addresses(config: Config) -> None:
    """Raise ConfigError if two listen URLs overlap. The system would report that another program has the address."""
    taken: dict[int | str, dict[str, str]] = {}
    for flag, urls in (
        ("--listen-client-urls", config.listen_client_urls),
        ("--listen-peer-urls", config.listen_peer_urls),
        ("--listen-metrics-urls", config.listen_metrics_urls),
    ):
        for url in urls:
            host, port = _endpoint(url)
            hosts = taken.setdefault(port, {})
            other = (hosts.get(host) or hosts.get("")) if host else next(iter(hosts.values()), None)
            if other and port:
                what = f"port {port}" if isinstance(port, int) else "socket"
                raise ConfigError(
                    f"{other} and {flag} {url} both need the same {what}, which can serve only one URL: remove one "
                    f"of them, or give it another {what.split()[0]}"
                )
            hosts[host] = f"{flag} {url}"


def _endpoint(url: str) -> tuple[str, int | str]:
    """Return the host, and the port or the socket's path, in a form that is the same for all spellings."""
    if path := kinds.socket_path(url):
        return "", os.path.realpath(path)
    host, port = listen_address(url)
    if not host:
        return "", port
    address = ip_address("127.0.0.1" if host == "localhost" else host)
    return str(getattr(address, "ipv4_mapped", None) or address), port


def check_first_start(config: Config) -> None:
    """Raise ConfigError if the initial cluster is malformed, does not contain this member, or lists other URLs for it.

    Later starts read the members from the data directory.
    """
    if config.first_start_problems:
        raise ConfigError(config.first_start_problems[0])
    selects = config.restore_time or config.restore_rev or config.restore_timeline or config.restore_start_revision
    if selects and not config.restore_from and config.initial_cluster_state == "new":
        raise ConfigError("the other --restore flags need --restore-from: add it, or remove them to start empty")
    members = dict(config.initial_cluster)
    if config.name not in members:
        raise ConfigError(
            f'couldn\'t find local name "{config.name}" in the initial cluster configuration '
            f"({', '.join(members)}): set --name to one of these, or add {config.name} to --initial-cluster"
        )
    if len(members) > 1 and not config.listen_peer_urls:
        raise ConfigError("--listen-peer-urls is none, so the other members could not reach this one: give it a URL")
    advertised = ",".join(config.initial_advertise_peer_urls)
    listed, own = set(members[config.name]), set(config.initial_advertise_peer_urls)
    for url in members[config.name]:
        if url not in own:
            raise ConfigError(
                f"--initial-cluster has {config.name}={url} but missing from --initial-advertise-peer-urls={advertised}"
            )
    for url in config.initial_advertise_peer_urls:
        if url not in listed:
            raise ConfigError(
                f"--initial-advertise-peer-urls has {url} but missing from "
                f"--initial-cluster={config.name}={','.join(members[config.name])}"
            )
