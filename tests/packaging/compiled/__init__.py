"""Tests of the compiled form and of the wheels."""
