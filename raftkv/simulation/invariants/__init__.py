"""The invariants that the cluster checks after every event.

safety        the safety properties of Raft
durability    what members do with entries that their disks lack; `copies` finds the members that hold an entry
replacements  when a leader may replace a member
repairs       what a repair must preserve

Together with `raftkv.simulation.checks` and `raftkv.testing.checkers`, they compare the members with each other and
with an independent model. A violation begins with one of these numbers, except that I12 is reported as I5 or I11.

I1   A term has at most one leader.
I2   A leader only appends to its log.
I3   Entries with the same index and term are equal, and so are the entries before them.
I4   A leader has all committed entries.
I5   All members apply the same command at each index, and have the same state afterwards.
I6   Terms and votes are durable before they are sent.
I7   Acknowledged operations are durable.
I8   No response shows uncommitted data.
I9   The commit index of a running member never decreases. Applied entries are committed, and committed ones were
     durable on a majority. A member's own log on disk holds all that it has flushed, each membership change and term
     that it has applied, and all other applied entries except a limited size.
I10  A member uses the configuration that it has applied, and members that have applied the same index have the same
     one. An ID is never reused. A learner that never started is not promoted. Nobody campaigns before its snapshot is
     durable. A removed member stops.
I11  Puts, gets, ranges, transactions, deletions, compactions and leases are strictly serializable.
I11  Each key is linearizable, even if revisions are ignored.
I12  Each revision is created by exactly one entry.
I13  A read at an old revision returns the state at that revision, and is refused only if the revision is compacted.
I14  A watcher receives exactly the requested events over all its streams: in order, once, each revision in one
     response, with previous values and filters. A compaction is reported. While it keeps up, each new revision has
     its own response, with that revision in the header.
I16  A lease does not expire early, and cannot be renewed after its end.
I17  Every lease expires.
I18  A lock has one owner.
I19  All members have the same history.
I21  An operation takes effect at most once, even if etcd's Go client repeats it. As with etcd, that client may grant or
     revoke a lease twice.
I22  All members know the same members.
I23  The cluster recovers.
I24  A member stops by itself only after a fault of its disk, for a repair, or after its removal.
I26  A refused operation has no effect.
I27  While the leader's disk is stalled, leases are renewed through healthy members, and writes succeed if these are a
     quorum. Slow disks on all members cause no election. A renewal that waits for the log delays no other.
I28  Damage to a store causes at most a refusal to start, DATA_LOSS, a cancelled watcher or a stop of that member.
I29  No file is left over.
I31  A leader whose process dies is replaced at once. A minority that takes it for dead causes no election.
I32  A member that votes normally holds every committed entry that it has acknowledged.
I33  A leader replaces only a silent member, one at a time, and only while a majority of the others responds.
I34  A repair installs a store that a majority has, and that is at least as far applied as the old one. It forgets no
     term or vote. A store that differed is never deleted, and a second one stops the member.
I35  No healthy member is declared different, and CORRUPT is raised only if no majority agrees.
I36  A member that could keep serving leaves for a repair only if the remaining voters are a majority.
I37  A member remembers every current member whose messages it has accepted.
I38  A restore from the archive gives the state at that restore point, also inside an entry. One history has one
     timeline, unless a copy of the cluster writes to it.
I39  Merging and retention remove no restore point of the retention period, whatever the clocks show. They never remove
     the last checked base backup.
I40  The backup resumes by itself.
I41  Elections and restarts leave no gap.
I42  Only a torn or damaged log begins a recovery. A crash of processes alone never does, nor does a power failure that
     interrupts no write.
I43  One small disk does not stop the puts of the cluster, and neither does a defragmentation. Deleting everything
     brings back every member and every put, even beside a stalled backup.
I44  A member that has noticed a rollback of its data never uses that data again.
I45  Whenever a member reports a restore point as verified, a restore to it equals the model, unless the archive was
     damaged afterwards.
I46  A restore point that is reported as intact was intact at the reported time.
I47  A restore by time is exact or refused, and is not always refused.
I48  Clusters that share an archive stay apart.
I49  Damaged objects and other writers are reported, and nothing else is reported as such.
I50  No mistake in a deployment loses an acknowledged write.
I51  Members of different histories stay apart, and empty members found no cluster beside known data.
I52  A member of another history stops no other member, and keeps its data.
I53  A healthy majority keeps serving, and the cluster becomes whole.
I54  A cluster that was replaced by a restore says so.
I56  After a start or a repair, serializable reads and new watches reflect everything that was committed before it.
I57  If old members meet a forced one, wiped ones meet a forced one that has a leader, or a cluster meets its wiped
     founder, only one side serves, even after a restart.
I58  On a full member, a quiet connection's renewals, deletions and pages succeed beside floods of small calls, unread
     responses and idle streams.
I59  Once all clients have left, a member keeps no memory, loan, waiting call, overdraft or holder for them. Beside
     greedy clients, its count for clients equals the sum of all allocations, connections, watches and proposals after
     every iteration.
I60  A slow reader's ranges, renewals and watches neither hang nor lose data. A stalled stream does not close a
     connection that has healthy ones. A full member never refuses the large response to an applied write.
I61  Every response, over gRPC or JSON, has valid headers and a status, stays within its flow-control window, and
     answers its request: a unary call has one response, only the last part of a RangeStream has a header, and a renewal
     names its lease.
I62  No client sees a revision twice after one restore or one forced start.
"""
