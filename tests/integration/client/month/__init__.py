"""A nightly job and a queue during a simulated month."""
