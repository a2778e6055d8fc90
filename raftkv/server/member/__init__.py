"""One running member of a cluster: its ports, and the states that it goes through from start to stop.

- `member`: `MemberServer`, a real member, which binds the ports and locks the data directory.
- `states`, `lifecycle`: the state machine that real members and the simulation run.
- `host`: what the lifecycle needs from its machine. `system_host` and `peer_network` provide it for a real member.
- `resource_scope`: the resources that are closed together when a replica, a repair or a rejoin ends.
- `starter`: acts on the decisions of `raftkv.server.start` until the data is open.
- `launcher`: starts a replica with it. `first_election` speeds up the start of a new cluster.
- `publishing`: proposes the member's name, URLs and cluster version.
- `peer_port`, `client_port`: what the ports serve. `listeners` binds them, and `member_tls` has their certificates.
- `other_members`: tells whether a member is alone, and so serves nobody at its peer port.
- `peer_certificates`: keeps users out of a peer port that trusts their CA.
- `gate`: lets the calls of clients wait until the member can serve them.
- `activity`: one line that says what the member is doing, and its reports to systemd.
- `supersession`: finds out whether another history supersedes this one.
- `timers`: lets leases and automatic compaction continue across starts.
- `backup`: runs the continuous backup beside each replica. `archiving` is the part that needs --backup-url.
"""

from raftkv.server.member.member import MemberServer

__all__ = ["MemberServer"]
