"""Keeps the machine from distorting the results: its CPUs stay awake, and runs wait for other processes."""
