"""Coordination built on keys, leases and watches: locks, elections, mirrors and registrations.

- `lock`, `election`: mutual exclusion and leader election.
- `mirror`: a local copy of a prefix.
- `registration`: a key that exists while a program runs.
- `follower`: lists and then watches a prefix, for mirrors and elections.
- `keeper`: the background task of a mirror or a registration.
"""
