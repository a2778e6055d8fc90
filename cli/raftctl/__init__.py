"""raftctl: etcdctl's commands, flags, output and exit codes, for raftkv and etcd alike.

main            runs a command line, and has the table that names the module of each command
flags           click commands that parse flags as etcdctl does
session         the global flags, and the client and printer that they configure
failure         exit statuses; `client_errors` maps the client's errors to them
kv              put, get, del and compaction, which show how a command is written
printers        the formats of --write-out; `messages` converts the client's results for them
kubernetes      stored Kubernetes objects, to and from YAML

The other commands are in `txn`, `watch`, `lease`, `concurrency`, `member`, `endpoint`, `maintenance`, `access`,
`snapshot`, `backup`, `revert`, `transfer`, `make_mirror`, `check`, `doctor`, `ls`, `history`, `du`, `top` and
`console`. They share these helpers:

backup_listing  describes the timelines of an archive
mirror_leases   copies and renews the leases of a mirror
ranges          fetches large ranges
startup         waits for a cluster that is starting
blocking        iterates over an asynchronous generator
completion      completes keys in the shell
discovery       finds endpoints in DNS
golang          Go's text forms of numbers and strings
progress        progress bars for slow calls
signals         cleanup on termination
supervisor      the signals and child processes of lock, elect and watch
read_ahead      keeps the events that a slow reader has not taken yet
"""
