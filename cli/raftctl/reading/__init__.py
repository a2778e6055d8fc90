"""Reads keys and their changes from a cluster, a snapshot file or an archive.

ranges          fetches a large range with little memory
changes         the retained changes of keys
files           reads a snapshot file without a server
archives        opens the archive of a continuous backup
current_member  chooses the member whose whole store a command reads
read_ahead      keeps the events that a slow reader has not taken yet
blocking        iterates over an asynchronous generator
"""
