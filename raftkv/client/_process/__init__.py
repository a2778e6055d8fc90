"""Keeps clients working across forks, signals and greenlets."""
