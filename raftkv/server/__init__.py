"""The server around a replica: settings, the data directory, the etcd API, and the lifecycle of a member.

Each part imports only parts that are listed before it. To follow a start from the top, begin with `member`.

- `config`: flags, environment variables and the configuration file.
- `ports`: binds the URLs of the settings.
- `api`: the gRPC services and their interceptors.
- `gateway`: the JSON gateway, health checks and metrics.
- `datadir`: locks, creates, checks and restores the data directory.
- `assembly`: builds a replica from an open log and store.
- `peer_calls`: the unary calls that a replica answers for other members.
- `recovery`: gets a member without usable data into the cluster.
- `restore`: founds a cluster from a backup, with --restore-from.
- `start`: decides what a member does with its directory.
- `member`: the ports, and the state machine that runs all of the above.
"""
