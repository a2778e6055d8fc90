"""The data directory: its lock, its files, and how it is created.

- `data_dir`: the layout of the directory, and locking it.
- `identity`: the IDs of the member and its cluster. `host_names` matches peer URLs by their addresses.
- `first_start`: creates the log and the store, and checks them at later starts.
- `known_peers`: the record of which other members have taken part.
- `quarantine`, `volume`: files that are kept after a repair or a rejoin, and the free disk space.
- `markers`: files that keep a later start from using data that has turned out to be wrong.
- `clock_stamp`: the time at which a sole member last kept time for leases.
- `offline`: commands that work without a running member.
"""
