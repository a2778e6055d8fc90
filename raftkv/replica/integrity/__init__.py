"""Detects damaged or diverged data on a running member, and starts its repair."""
