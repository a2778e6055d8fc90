"""One member of a cluster: its data directory, its identity, how it starts, and how its parts are assembled.

member                  `Member`: start, stop, and one replica after another
run                     what is closed together when a replica, a repair or a rejoin ends
launcher                starts a replica on real sockets, disks and threads; the simulation shares `assembly`
peer_port, client_port  what the ports serve; `listeners` binds them, and `away` sends clients elsewhere
first_start, join       create the data, or check it; `rejoin_check` keeps a member without data from voting
repair, rejoin          replace a damaged store, or a member whose data is lost; `kept` holds the old files
backup                  runs the continuous backup beside each replica
restore, offline        commands for the data of a stopped member
"""

from raftkv.member.member import Member

__all__ = ["Member"]
