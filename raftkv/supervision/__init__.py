"""Members as child processes: starting, watching and restarting them.

`raftkv cluster`, the test clusters and `raftkv.embed` are all built on this package. It imports neither the server nor
the client, so a process that only supervises stays small.

- `program`: what a member runs, and how to start it so that it cannot outlive its parent.
- `process`: one server process with its log file.
- `supervisor`: restarts such a process.
- `run_directory`: the files through which the processes of an application share an embedded member.
- `notifications`: lets those processes and the member's supervisor wake each other.
- `rollout`: restarts an embedded member with new settings, or with the old ones if those fail.
- `daemon`: the process that supervises an embedded member.
"""
