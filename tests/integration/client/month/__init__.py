"""A nightly task with an election and a fence, during a simulated month."""
