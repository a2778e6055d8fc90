"""Upgrades of running clusters, and the data that released versions have written (docs/decisions/0032)."""
