"""Replaces the damaged or lost data of one member with data from the other members. No backup is involved.

- `store_repair`: replaces a damaged store. Meanwhile `log_voter` votes, and `status` provides the metrics.
- `rejoin`: gets a new ID for a member whose log or votes are lost.
"""
