"""Tests of whole clusters under virtual time, with fixed seeds.

They need only Python, except for the formal model in `model`, which needs spin and a C compiler.
"""
