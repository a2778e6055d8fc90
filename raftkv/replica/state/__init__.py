"""The replicated state machine: everything that follows from the log alone."""
