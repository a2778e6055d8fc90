"""Constants for draining, in which a member that cannot serve sends its clients to others (docs/design.md#draining)."""

USER_AGENT = "raftkv-client"
"""The beginning of the user agent of raftkv's client."""
OWN_HEADER_LIST_BYTES = (16 << 10) + 2379
"""The SETTINGS_MAX_HEADER_LIST_SIZE by which a member recognises raftkv's client before its first request."""
DRAIN_MESSAGE = "raftkv: use another member"
"""The beginning of the error message of a drained call. The call was not processed."""
GO_RETRY_MESSAGE = "there is no connection available"
"""The error message after which etcd's Go client repeats even a write (`isSafeRetryMutableRPC` in its retry.go)."""
