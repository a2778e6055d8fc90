"""The interface to the operating system, and the facilities that a whole process shares.

These modules hold everything that differs between Linux, macOS and Windows:

- `platforms`: which parts of raftkv run on this system.
- `files`: syncing, allocating, reading and locking files.
- `memory_files`: files that never reach a disk.
- `directory_lock`: the lock that keeps other processes out of a member's directory.
- `sockets`: socket options, Unix sockets and port reservation.
- `short_paths`: paths that fit into the address of a Unix socket.
- `socket_passing`: a child process that receives sockets.
- `event_loops`: the event loop of a member.
- `signals`: signal numbers and handlers.
- `processes`: fork hooks, child processes and thread names.
- `process_tree`: a command and its descendants.
- `resources`: limits on open files and memory.
- `memory`: the limit of the control group, and the memory that is used and left.
- `terminal`: broken pipes, and whether there is a terminal or a desktop.
- `clocks`: a clock that tests cannot freeze, and the boot clock.
- `windows`: the calls of Windows that Python lacks.

Their functions raise OSError if the system refuses a call. On Windows, those for supervised members raise
`UnsupportedSystem`. The client imports some of these modules, so they defer slow imports.

The other modules are the same on every system:

- `listening`: listening sockets, built on `sockets`.
- `disk`: the file system as an interface, which the simulation replaces.
- `stdio`, `logs`, `log_limit`, `progress_bars`: the output of a process.
- `text`: reading what people type and save.
- `yaml_reader`: reading YAML and JSON as etcd and kubectl do.
- `pem`, `certificate_flaws`: reading certificates and keys, and what TLS libraries refuse in them.
- `quoting`: users' text in suggested commands.
- `systemd`: notifications to the service manager, and priorities for its journal.
- `failpoints`: named places at which tests inject faults.
- `byte_rate`, `token_bucket`: limits on rates.
- `backoff`, `timeouts`: the pauses between retries, and the timeouts that depend on each other.
- `idle`: the periods in which an embedded member was not used.
- `histogram`: bucket counts for metrics.
- `garbage`: tuning of the garbage collector.
- `build_info`: how this installation was built.

Some differences raise no error: on macOS, `fsync` leaves the data in the drive's cache, so `F_FULLFSYNC` is used. There
is no `fsync` after it has failed, because the error may be the only report of lost data. Embedding and fault injection
are built on fork, Unix sockets and SIGSTOP, so Windows lacks them.
"""
