"""Cluster versions: which log operations and formats a cluster may use.

A cluster version is an integer. It is neither the version of a release, such as 1.0.0, nor the version of etcd's API
that members report to etcd's tools, for example as `clusterVersion` in a snapshot file.

A release that adds an operation or a format raises `SUPPORTED_VERSION`. The cluster version in force is part of the
replicated state (`raftkv.replica.state.versions`), and rises only when all members support the new one.

A release supports all cluster versions from 2 up to its own. Release numbers are only shown, and never compared. The
version in force never falls, and waits for learners and for members that have not started yet. So an upgrade needs no
final command, but has no rollback after the last member. A restore or a forced start sets it at once, because all
members then come from one release. A member that meets data that is too new exits, and neither repairs nor replaces
itself. CONTRIBUTING.md has the rules for a new version.
"""

from typing import Final

BASE_VERSION: Final = 2
"""Cluster version of every new cluster. It is implied when a log entry or a store names no version."""
GAPS_VERSION: Final = 3
"""Cluster version of a store with gaps. Earlier releases would answer reads and watches of the skipped revisions."""
SUPPORTED_VERSION = 3
"""Highest cluster version of this release, which supports all from `BASE_VERSION` on."""

_BASE_OPERATIONS = (
    "put delete_range txn compaction alarm lease_grant lease_revoke lease_expiry lease_checkpoints "
    "auth_enable auth_disable log_in user_add user_delete user_change_password user_grant_role user_revoke_role "
    "role_add role_delete role_grant_permission role_revoke_permission "
    "member_attributes cluster_version_confirmation state_check timeline_marker add remove promote update sole replace"
)
OPERATION_VERSIONS: Final = dict.fromkeys(_BASE_OPERATIONS.split(), BASE_VERSION) | {"force": GAPS_VERSION}
"""Cluster version that each operation of `raftkvpb.Proposal` and each change of `raftkvpb.ConfChange` needs."""

META_KEY: Final = b"cluster_version"
"""Name of the cluster version in force in a store's metadata. No release may change this name or the encoding."""


def encode(number: int) -> bytes:
    """Encode a cluster version as the value of `META_KEY`."""
    return number.to_bytes(4, "big")


def decode(value: bytes | None) -> int:
    """Return the cluster version in a value of `META_KEY`, which may be missing."""
    return int.from_bytes(value, "big") if value else BASE_VERSION


def too_new(what: str, number: int) -> str | None:
    """Return an error message if this release does not support cluster version `number`, otherwise None.

    `what` names the thing that has this version, such as a file. The message includes the remedy.
    """
    if number <= SUPPORTED_VERSION:
        return None
    return (
        f"{what} has cluster version {number}, but this release of raftkv supports only cluster versions up to "
        f"{SUPPORTED_VERSION}. Nothing is damaged: upgrade raftkv"
    )
