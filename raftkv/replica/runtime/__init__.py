"""What all components of a replica share: threads, scheduling, timing and fail-stop."""
