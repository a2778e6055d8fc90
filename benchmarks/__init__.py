"""Benchmarks that compare raftkv with etcd, or two commits of raftkv. README.md has a map of the packages."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
"""The root directory of the repository."""
