"""The etcd services. A handler decodes and checks a request, calls the replica, and encodes the response.

- `services`: builds the methods of the client port, with their checks.
- `kv`, `range_stream`, `watch`, `lease`, `cluster`, `maintenance`, `auth`: the services of `etcdserverpb`.
- `watch_sender`, `watch_progress`: send the responses of all watch streams, and time their progress notifications.
- `keep_alive`: starts the renewals of one stream, and orders their responses.
- `lock`, `election`: the concurrency services, both built on `lock_queue`.
- `backup`: raftkv's own service, which names the cluster's timeline.
- `members`, `relay`: raftkv's own service, which reconciles the members, and passes the calls of tools to them.
- `call_ends`: samples each call as it ends, and logs slow ones. `request_keys` finds their keys.
- `samples`, `top`: keep the samples of the last hour, and report them with the watchers.
- `messages`: request limits and response encoding.
- `audit`, `call_checks`: the interceptors, in the order in which a call passes them.
- `access`: what each RPC requires of its caller.
- `fail_closed`: refuses all but root while authentication is off.
- `peer_audit`: the audit log's hook in the peer port.
- `audit_fields`, `audit_log`: what the audit log records, and its file.
- `drain`, `local_calls`: move clients to other members, except for the calls that need no quorum.
"""
