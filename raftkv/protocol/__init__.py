"""Encodings and constants that the server and its clients share."""
