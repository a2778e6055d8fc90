"""Reads of keys. `driver.reads` makes them linearizable, and `runtime.read_scheduler` runs the large ones.

Modules:
    key_reader          ranges and read-only transactions
    shared_ranges       reads a range once for all clients that request it
"""
