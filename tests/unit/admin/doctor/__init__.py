"""Tests of `raftkv.admin.doctor`."""
