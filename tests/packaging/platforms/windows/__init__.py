"""Tests that run on Windows. They need only raftkv and pytest."""
