"""The data directory: its lock, its files, and how it is created or restored."""
