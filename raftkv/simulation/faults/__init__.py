"""The fault types. CONTRIBUTING.md says how to add one.

plan     the plan of a run, and simple faults of processes, links and disks
staged   faults with several steps
store    interrupted flushes, full disks, and temporary damage to the store
log      torn writes and lost log tails
rejoin   lost and rolled-back volumes
repair   lasting damage, which the members must repair
archive  a failing archive, wrong clocks, damaged objects and other writers
"""
