"""The renewal and the expiry of leases, which only the leader decides.

Modules:
    leases              routes renewals to the leader, and expires leases there
    renewals            batches renewals, and separates those that need the log
    renewal_access      lets the leader check the credentials of a renewal
"""
