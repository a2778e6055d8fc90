"""Observability: logs, histograms, progress bars and build information, and the failpoints of tests."""
