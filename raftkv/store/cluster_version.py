"""Protocol levels: which log operations and formats a cluster may use (docs/decisions/0032).

A release that adds an operation or a format raises `SUPPORTED_LEVEL`. The level in force is part of the replicated
state (`raftkv.replica.state.versions`), and rises only when all members support the new one.
"""

from typing import Final

BASE_LEVEL: Final = 1
"""Level of every new cluster. Messages and stores leave it out."""
SUPPORTED_LEVEL = 1
"""Highest level of this version, which also supports all lower ones."""

_BASE_OPERATIONS = (
    "put delete_range txn compaction alarm lease_grant lease_revoke lease_expiry lease_checkpoints "
    "auth_enable auth_disable log_in user_add user_delete user_change_password user_grant_role user_revoke_role "
    "role_add role_delete role_grant_permission role_revoke_permission "
    "member_attributes level_confirmation state_check archive_mark add remove promote update sole replace"
)
OPERATION_LEVELS: Final = dict.fromkeys(_BASE_OPERATIONS.split(), BASE_LEVEL)
"""Level that each operation of `raftkvpb.Proposal` and each change of `raftkvpb.ConfChange` needs."""

LEVEL_KEY: Final = b"protocol_level"
"""Name of the level in force in a store's metadata. No version may change this name or the encoding."""


def encode_level(level: int) -> bytes:
    """Return the value of `LEVEL_KEY`."""
    return level.to_bytes(4, "big")


def decode_level(value: bytes | None) -> int:
    """Return the level in a value of `LEVEL_KEY`, which may be missing."""
    return int.from_bytes(value, "big") if value else BASE_LEVEL


def too_new(what: str, level: int) -> str | None:
    """Return cause and remedy if this version cannot use `what`, which has this level; otherwise None."""
    if level <= SUPPORTED_LEVEL:
        return None
    return (
        f"{what} has protocol level {level}, but this version of raftkv supports only levels up to {SUPPORTED_LEVEL}. "
        "Nothing is damaged: upgrade raftkv"
    )
