"""Requests that need more than one proposal: reads, logins, lease renewals and membership changes.

Requests:
    key_reader          ranges and read-only transactions
    shared_ranges       reads a range once for all clients that request it
    authentication      logs users in, and identifies callers by their tokens
    password_checker    runs bcrypt for clients in turn, and remembers successes
    forwarding          runs a request at the leader
    leases              routes renewals to the leader, and expires leases there
    renewals            batches renewals, and separates those that need the log
    renewal_access      lets the leader check the credentials of a renewal
    member_changes      checks and proposes membership changes
    replacement         the leader's rules for replacing a member that has lost its data
    reconciler          takes the members one step towards a list
    reconcile_plan      chooses that step
    probes              tells a member from a copy of it, and from a stranger

The member's condition:
    status              a read-only view for the services and health checks
    availability        decides when to drain clients to other members
    standing            knows whether this history yields to another one
    rolling_restart     decides when the cluster can spare this member
"""
