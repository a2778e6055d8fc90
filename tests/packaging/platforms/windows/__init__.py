"""Tests that run on Windows, or under Wine. They need only raftkv and pytest."""
