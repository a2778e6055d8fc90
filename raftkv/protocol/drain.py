"""What a member that drains its clients and raftkv's own client agree on. See docs/decisions/0030."""

FAILOVER_HEADER_BYTES = 0x4B56
"""The SETTINGS_MAX_HEADER_LIST_SIZE ("KV") by which a client says that it chooses another member by itself after an
error. Such a client gets a status instead of a GOAWAY. grpcio cannot send a setting of our own."""
DRAIN_MESSAGE = "raftkv: use another member"
"""The beginning of that status message. The call was not processed."""
