"""Searches through hundreds of seeds. They take minutes, so they belong to `make test SUITE=slow`."""
