"""Gets a member without usable data into the cluster: join, repair and rejoin.

- `join`: a newly added member learns its ID from the running cluster.
- `rejoin_check`: tells a first start from a loss of data, after which a member must not vote under its old ID.
- `witnesses`: makes a new member known to a majority, on which `rejoin_check` relies.
- `markers`: files that keep a later start from using data that has turned out to be wrong.
- `repair`: replaces a damaged store with another member's. Meanwhile `contacts` finds the other members, `log_voter`
  votes, and `repair_status` provides the metrics.
- `rejoin`: gets a new ID for a member whose log or votes are lost.
"""
