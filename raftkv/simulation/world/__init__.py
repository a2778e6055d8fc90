"""The simulated world: time, disks, the network, and machines that run the production code.

scheduler   the heap of events, and an event loop for each process; a fault can wait for a `trigger`
disk        a disk that loses unsynced data in a power failure; `observed_wal` tells which entries are durable
network     links between members and clients
sockets     connections over these links, which the real HTTP/2 server reads
calls       calls over these connections, as gRPC or JSON (`codecs`); `answers` matches responses with requests
transport   the Raft messages, calls and snapshots of one member
hardware    the volumes of one machine, their speed and their faults
host        the event loop, `threads` and ports of one process
machine     one member: assembled from the production code, killed and restarted
archivers   the continuous backup, with its `bucket`, the `wall_clocks` and `foreign_writers`
"""
