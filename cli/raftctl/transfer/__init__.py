"""`raftctl export` and `raftctl import`, which read and write a cluster with the code of `revert`.

lines      the format of the file
exporting  the command `export`
importing  the command `import`
leases     the new leases of imported keys
"""
