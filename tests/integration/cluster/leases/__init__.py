"""Leases, and the locks and elections that depend on them."""
