"""Builds the data that tests start from: stores, files, archives and requests."""
