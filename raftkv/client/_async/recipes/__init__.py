"""Coordination built on keys, leases and watches: locks, elections, queues, mirrors and registrations."""
