"""Snapshots and archives of a running cluster."""
