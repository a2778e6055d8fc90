"""One member of a cluster: its data directory, its identity, how it starts, and how its parts are assembled.

member                  `MemberServer`: a real member, with its ports and its lock
lifecycle, states       the state machine that real members and the simulation run
host                    what it needs from its machine; `system_host` and `peer_network` provide that for a real member
resource_scope          what is closed together when a replica, a repair or a rejoin ends
launcher, assembly      open the data, and start a replica
peer_port, client_port  what the ports serve; `listeners` binds them, and `drain` sends clients elsewhere
first_start, join       create the data, or check it; `rejoin_check` keeps a member without data from voting
witnesses               makes a new member known to a majority, on which `rejoin_check` relies
markers                 keep a later start from using data that has turned out to be wrong
repair, rejoin          replace a damaged store, or a member whose data is lost; `quarantine` holds the old files
backup                  runs the continuous backup beside each replica
restore, offline        commands for the data of a stopped member
"""

from raftkv.server.member.member import MemberServer

__all__ = ["MemberServer"]
