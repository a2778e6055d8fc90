"""Embedded members, with real processes and real web servers."""
