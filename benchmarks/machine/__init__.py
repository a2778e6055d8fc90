"""The machine that runs the benchmarks: its description, and control of what would distort the results."""
