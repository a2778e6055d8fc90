"""Faults and limits of disks, networks, clocks and processes."""
