"""What a member without usable data needs in order to take part. `raftkv.server.start` decides which of these apply.

- `registration`: makes a new member known to a majority, so that a later loss of its data is noticed.
- `markers`: files that keep a later start from using data that has turned out to be wrong.
- `repair`: replaces a damaged store with another member's. Meanwhile `log_voter` votes, and `repair_status` provides
  the metrics.
- `rejoin`: gets a new ID for a member whose log or votes are lost.
"""
