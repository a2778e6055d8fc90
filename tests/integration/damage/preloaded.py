"""The zygote imports this module before it starts members. Nothing else may import it."""

from raftkv.store.wal import log

# With segments of the usual size, a log would never have more than one. The member's modules copy this value.
log.SEGMENT_BYTES = 32 << 10
