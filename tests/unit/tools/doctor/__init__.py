"""Tests of `raftkv.tools.doctor`."""
