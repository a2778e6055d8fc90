"""The server around a replica: settings, the data directory, the etcd API, and the lifecycle of a member.

Each part imports only parts that are listed before it. To follow a start from the top, begin with `member`.

- `config`: flags, environment variables and the configuration file.
- `ports`: binds the URLs of the settings.
- `rpcs`: the table with the traits of each RPC, such as its access rule.
- `interceptors`: what every call passes: access rules, the audit log, draining and sampling.
- `api`: the gRPC services.
- `origins`, `router`: enforce --cors, and route the HTTP requests that are not gRPC.
- `gateway`: the JSON gateway.
- `monitoring`: health checks, metrics and other pages.
- `datadir`: locks, creates and checks the data directory.
- `assembly`: builds a replica from an open log and store.
- `peer_calls`: the unary calls that a replica answers for other members.
- `repair`: replaces the damaged or lost data of one member with data from the other members.
- `restore`: founds a new cluster from a backup.
- `start`: decides what a member does with its directory.
- `member`: the ports, and the state machine that runs all of the above.
"""
