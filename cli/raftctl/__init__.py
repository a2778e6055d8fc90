"""raftctl: etcdctl's commands, flags, output and exit codes, for raftkv and etcd alike.

`main` runs a command line. The commands are in `commands/`, and what they share lies beside that folder:

flags           click commands that parse flags as etcdctl does; `completion` completes keys in the shell
session         the global flags, and the client and printer that they configure; `discovery` finds endpoints in DNS
passwords       reads a password from the terminal or from standard input
startup         waits for a cluster that is starting
failure         exit statuses; `client_errors` maps the client's errors to them
reading/        reads keys and their changes from a cluster, a snapshot file or an archive
printers/       the formats of --write-out; `golang` has Go's text forms, and `progress` the progress bars
kubernetes/     stored Kubernetes objects, to and from YAML; `edit` writes one back, and `doctor_objects` checks all
revert/         plans and writes changes of many keys
transfer/       the file format of export and import, and the leases of copied keys
cluster/        the certificates and settings of a secure cluster
signals         cleanup on termination; `supervisor` runs the child processes of lock, elect and watch
"""
