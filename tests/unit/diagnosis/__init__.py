"""Tests of `raftkv.diagnosis`."""
