"""Flags of etcd 3.4 to 3.7 that raftkv does not have under the same name.

Command lines, variables and files written for etcd must work unchanged. A flag without a counterpart is accepted and
mentioned once in the log. It is refused if the operator would rely on its effect, as with --host-whitelist.
"""


def _names(text: str) -> tuple[str, ...]:
    return tuple(text.split())


_NO_LONGER_EXPERIMENTAL = _names("""
    corrupt-check-time initial-corrupt-check max-learners snapshot-catchup-entries warning-apply-duration
    watch-progress-notify-interval
""")
RENAMED = {f"experimental-{flag}": flag for flag in _NO_LONGER_EXPERIMENTAL}
"""The current name of a flag, by its former name."""
RENAMED["experimental-snapshot-catch-up-entries"] = "snapshot-catchup-entries"

DEFAULT_IF_EMPTY = _names("""
    auto-compaction-retention listen-client-http-urls listen-metrics-urls log-format log-level metrics tls-max-version
    tls-min-version
""")
DEFAULT_IF_ZERO = _names("""
    auth-token-ttl bcrypt-cost max-concurrent-streams self-signed-cert-validity snapshot-count
    watch-progress-notify-interval
""")
"""Flags for which an empty value, or 0, selects the default. Templates and generated files contain such values."""

IGNORED_SWITCHES = _names("""
    debug discovery-insecure-skip-tls-verify discovery-insecure-transport enable-distributed-tracing enable-log-rotation
    enable-v2 experimental-compact-hash-check-enabled experimental-enable-distributed-tracing
    experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist experimental-memory-mlock
    experimental-peer-skip-client-san-verification experimental-stop-grpc-service-on-defrag
    experimental-txn-mode-write-with-shared-buffer initial-election-tick-advance memory-mlock
    next-cluster-version-compatible peer-skip-client-san-verification pre-vote skip-client-san-verification
    socket-reuse-address socket-reuse-port
""")
"""Boolean flags without a counterpart."""

IGNORED = _names("""
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bootstrap-defrag-threshold-megabytes
    client-cert-file client-key-file compact-hash-check-time compaction-batch-limit compaction-sleep-interval
    discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback discovery-keepalive-time
    discovery-keepalive-timeout discovery-key discovery-password discovery-proxy discovery-request-timeout
    discovery-srv-name discovery-user distributed-tracing-address distributed-tracing-instance-id
    distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time
    experimental-backend-bbolt-freelist-type experimental-bootstrap-defrag-threshold-megabytes
    experimental-compact-hash-check-time experimental-compaction-batch-limit experimental-compaction-sleep-interval
    experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
    experimental-distributed-tracing-sampling-rate experimental-distributed-tracing-service-name
    experimental-downgrade-check-time experimental-enable-v2v3 experimental-wait-cluster-ready-timeout
    experimental-warning-unary-request-duration grpc-keepalive-interval grpc-keepalive-timeout
    log-package-levels log-rotation-config-json logger max-snapshots max-wals proxy-dial-timeout proxy-failure-wait
    proxy-read-timeout proxy-refresh-interval proxy-write-timeout raft-read-timeout raft-write-timeout v2-deprecation
    wal-dir warning-unary-request-duration
""")
"""Flags with a value and without a counterpart."""

_NO_DISCOVERY = "raftkv has no discovery service: list all members in --initial-cluster"
REFUSED = {
    "unsafe-no-fsync": (("false",), "raftkv never acknowledges a write before it is on disk: remove the flag"),
    "discovery": (("",), _NO_DISCOVERY),
    "discovery-endpoints": (("",), _NO_DISCOVERY),
    "discovery-srv": (("",), _NO_DISCOVERY),
    "discovery-token": (("",), _NO_DISCOVERY),
    "host-whitelist": (
        ("", "*"),
        "raftkv cannot restrict host names: remove the flag. Web pages are refused unless --cors names them",
    ),
    "proxy": (("off",), "raftkv has no proxy mode: remove the flag, and connect clients to the members"),
}
"""For each unsupported flag: the values that turn it off and are accepted, and the error for any other value."""

_ADD_ROOT = "unset it, then run `raftctl user add root` and `raftctl auth enable`"
REFUSED_VARIABLES = {
    "ETCD_ROOT_PASSWORD": ("", _ADD_ROOT),
    "ETCD_ROOT_PASSWORD_FILE": ("", _ADD_ROOT),
    "RAFTKV_ROOT_PASSWORD": ("", _ADD_ROOT),
    "ETCD_CA_FILE": ("trusted-ca-file", "set ETCD_TRUSTED_CA_FILE instead"),
    "ETCD_PEER_CA_FILE": ("peer-trusted-ca-file", "set ETCD_PEER_TRUSTED_CA_FILE instead"),
}
"""Variables with which Bitnami's image or etcd 3.3 restrict access. Each has the flag that makes it redundant, if there
is one, and the remedy."""

REFUSED_SWITCHES = ("unsafe-no-fsync",)
"""The boolean flags in `REFUSED`."""

FIRST_START_ONLY = _names("discovery discovery-endpoints discovery-srv discovery-token initial-cluster")
"""Flags that etcd does not even parse if the member has data."""

SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-", "socket-options": "socket-"}
"""Sections of etcd's configuration file, with the prefix of the corresponding flags."""
SECTION_KEYS = {
    "client-transport-security": {
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
        "crl-file": "client-crl-file",
    },
    "peer-transport-security": {
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "peer-client-cert-auth": "peer-client-cert-auth",
    },
}
"""Keys in these sections that are not named like their flags."""

FEATURE_GATES = {
    **dict.fromkeys(_names("AllBeta FastLeaseKeepAlive TxnModeWriteWithSharedBuffer"), "BETA"),
    **dict.fromkeys(
        _names("""
            AllAlpha CompactHashCheck InitialCorruptCheck LeaseCheckpoint LeaseCheckpointPersist PriorityRequest
            SetMemberLocalAddr StopGRPCServiceOnDefrag
        """),
        "ALPHA",
    ),
}
"""Feature gates of etcd 3.7, with their stage. In raftkv, only InitialCorruptCheck has an effect."""
ENABLED_GATES = _names("FastLeaseKeepAlive TxnModeWriteWithSharedBuffer")
"""Feature gates that are on by default in etcd."""
