"""Changing, copying and reverting keys."""
