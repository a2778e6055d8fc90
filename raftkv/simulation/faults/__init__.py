"""The fault types. CONTRIBUTING.md says how to add one.

plan      which faults a run has, and when
nemesis   applies a plan to a cluster
group     what the following groups of faults share

machines  simple faults of processes and disks
network   partitions, lost messages and slow links
requests  bursts, mass deletions and maintenance calls
staged    faults with several steps
store     interrupted flushes, full disks, and temporary damage to the store
log       torn writes and lost log tails
rejoin    lost and rolled-back volumes
repair    lasting damage, which the members must repair
archive   a failing archive, wrong clocks, damaged objects and other writers
"""
