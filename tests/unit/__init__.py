"""Tests of single modules and packages. They need only Python.

The folders mirror `raftkv/`. Beside them, `raftctl`, `scripts` and `support` test the code of those names, and `fuzz`
feeds random input to all parsers. The files at the top check promises of the package as a whole.
"""
