"""The members of the cluster: adding, replacing and restarting them.

Changes:
    member_changes      checks and proposes membership changes
    replacement         the leader's rules for replacing a member that has lost its data
    reconciler          takes the members one step towards a list
    reconcile_plan      chooses that step
    rolling_restart     decides when the cluster can spare this member

Identity:
    probes              tells a member from a copy of it, and from a stranger
    standing            knows whether another history supersedes this one
"""
