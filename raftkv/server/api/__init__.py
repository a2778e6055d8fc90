"""The etcd services. A handler decodes and checks a request, calls the replica, and encodes the response.

- `services`: builds the methods of the client port, with their checks.
- `kv`, `range_stream`, `watch`, `lease`, `cluster`, `maintenance`, `auth`: the services of `etcdserverpb`.
- `watch_sender`, `watch_progress`: send the responses of all watch streams, and time their progress notifications.
- `watch_access`: ends the watchers whose users have lost their permission.
- `keep_alive`: starts the renewals of one stream, and orders their responses.
- `lock`, `election`: the concurrency services, both built on `lock_queue`.
- `backup`: raftkv's own service, which names the cluster's timeline.
- `members`, `relay`: raftkv's own service, which reconciles the members, and passes the calls of tools to them.
- `top`: reports the samples of calls, and counts the watchers.
- `messages`: request limits and response encoding.
"""
