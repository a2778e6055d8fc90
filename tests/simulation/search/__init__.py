"""Searches through hundreds of seeds. They take minutes, so they are all marked `slow`."""
