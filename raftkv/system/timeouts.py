"""The timeouts that depend on those of other modules. Any other timeout is defined where it is used."""

# A member's stop must end before a supervisor kills it. Compose allows 20 s, and the chart 30 s.

TRANSFER_TIMEOUT_SECONDS = 1.0
"""Longest wait for a successor before a leader stops."""
MAX_HAND_OVER_SECONDS = 10.0
"""Longest time over which a stopping member spreads the GOAWAY frames to its clients."""
CHILD_EXIT_SECONDS = 1.0
"""Longest wait for a cancelled verification of the archive. A hung mount can keep its process from dying."""
AUDIT_CLOSE_SECONDS = 5.0
"""Longest wait for the last lines of the audit log."""
STOP_SECONDS = 30.0
"""Time that an embedded member has to stop after SIGTERM, before it is killed."""
assert TRANSFER_TIMEOUT_SECONDS + MAX_HAND_OVER_SECONDS + CHILD_EXIT_SECONDS + AUDIT_CLOSE_SECONDS < STOP_SECONDS

# A call to a peer must outlast the waits of its handler.

DURABLE_SECONDS = 5.0
"""Longest wait for a candidate's own vote to become durable. It may not ask for other votes before."""
VOTE_CALL_SECONDS = 2 * DURABLE_SECONDS
BEHIND_SECONDS = 5.0
"""Longest wait for an entry that a member has not applied yet, when it is asked for its hash."""
HASH_CALL_SECONDS = BEHIND_SECONDS + 25.0
SEND_STORE_CALL_SECONDS = 2 * HASH_CALL_SECONDS
"""Timeout of a repair's request for a store. The sender first compares its hash with the other members."""

# The receiver of a snapshot must outlast the pauses of its sender.

VALUE_CALL_SECONDS = 5.0
"""Time in which one member must supply a value that is damaged in the sender's store."""
SILENCE_SECONDS = 30.0
"""Time after which both sides abandon a transfer that makes no progress, because one of them is suspended or cut off.
Until then, they keep its files."""
assert VALUE_CALL_SECONDS < SILENCE_SECONDS
