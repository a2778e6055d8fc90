"""The machine during a run: its CPUs stay awake, runs wait for other processes, and perf takes profiles."""
