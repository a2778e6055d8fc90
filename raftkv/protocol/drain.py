"""Constants for draining, in which a member that cannot serve its clients sends them to other members.

Other clients get an HTTP/2 GOAWAY. raftkv's own client fails over by itself, so it gets an error (docs/decisions/0030).
"""

FAILOVER_HEADER_BYTES = 0x4B56
"""The value of SETTINGS_MAX_HEADER_LIST_SIZE that identifies raftkv's client: "KV" in ASCII.

grpcio cannot send a custom HTTP/2 setting, so an unusual value of a standard one serves as the marker.
"""
DRAIN_MESSAGE = "raftkv: use another member"
"""The beginning of the error message for raftkv's client during a drain. The call was not processed."""
