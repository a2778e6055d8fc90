"""Founds a new cluster from a backup.

`new_data_dir` writes a member's data, for `raftctl snapshot restore` and for --restore-from. The other modules let
empty members agree on one backup, with --restore-from (docs/design.md#restores):

- `restorer`: the protocol by which the initial members agree on one restore.
- `offers`: what the answers of the other members mean for a restore.
- `source`: reads the flags, and rebuilds the store.
- `history`: the records of earlier restores and the growth of timelines, which may call for a token.
- `prepared`: the rebuilt store on disk, until it becomes the member's data.
"""
