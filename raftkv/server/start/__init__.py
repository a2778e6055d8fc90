"""The one way into a cluster: look, ask, decide, act.

- `directory`: `look` reads the data directory into a record.
- `survey`: asks the peers, and groups their answers by cluster.
- `archive_check`: lists the archive of a member that may found a cluster.
- `decision`: `decide`, a pure function, chooses one of the `cases`.

`raftkv.server.member.starter` acts on the decision.

`registration` then makes a new member known to a majority, so that a later loss of its data is noticed.
"""
