"""The invariants that the cluster checks after every event."""
