"""The fault types, and the plan of a run."""
