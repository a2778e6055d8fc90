"""Drives the Raft node: feeds it messages, ticks and proposals, and handles each `Ready`."""
