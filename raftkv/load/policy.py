"""The limits of a member, and their derivations (docs/architecture.md#overload).

Other modules compare their counts with these limits. `make lint` refuses a fraction of the budget anywhere else.
Costs and the sizes of objects are estimates. A round number without a calculation is a choice.

    memory limit = the program + the budget + the reserve + the entries on their way through Raft
                   64 MiB        6/8          1/8           1/8 of the rest
"""

from enum import Enum
from typing import Final

from raftkv.system.resources import UNLIMITED

BASE_BYTES: Final = 64 << 20
"""Memory of an idle member, which is not counted."""
MIN_LIMIT_BYTES: Final = 192 << 20
"""Lowest limit that has room for the reserve. A member with less has a budget of half its limit, and may be killed."""
DEFAULT_BYTES: Final = 2 << 30
"""Memory that clients may hold if the member has no limit: as much as etcd's default quota."""

SMALL_BYTES: Final = 64 << 10
"""Size up to which a request may use the budget's reserve. It is meant for typical Kubernetes objects."""
CALL_BYTES: Final = 4 << 10
"""Estimated memory of a unary call that waits, without its messages."""
STREAM_BYTES: Final = 16 << 10
"""Estimated memory of a call or an HTTP request that has a task, without its messages."""
TASK_BYTES: Final = 8 << 10
"""Estimated memory of the task and stream of a large response. It counts as a buffer, so the evictor sees a stall."""
UNRESERVED_BYTES: Final = 16 << 10
"""Size up to which a response needs no allocation. It counts as a buffer if its client does not read it."""
IDLE_BYTES: Final = 4 << 10
"""Size below which the calls or buffers of a connection are not worth an eviction, nor a request a second wait."""
MAX_WAITING_BYTES: Final = 16 << 20
"""Memory of the new calls in one queue of a large member: 1,024 small ones."""
STREAMED_SHARE: Final = 32
"""Divisor of the free memory, above which a response becomes JSON piece by piece. Otherwise it takes four copies."""
MAX_LARGE_READS = 2
"""Maximum number of large responses assembled concurrently. The list of their keys does not count as in flight.
A connection that crowds out others gets no second place, because its reads would wait there."""
MAX_KEPT_BYTES = 32 << 20
"""Maximum size of the shared ranges kept for later calls. A larger one is shared only while calls wait for it."""
SMALL_PROPOSAL_BYTES = 16 << 10
"""Size up to which a proposal is never refused for lack of memory, so that leases and deletions go on."""
MAX_PROPOSED_BYTES: Final = 256 << 20
"""Total size of the proposals that wait for their results, above which a new one is refused."""
MAX_SUBMITTED_BYTES = 8 << 20
"""Upper limit on `Limits.submitted_bytes`, because the leader may have less memory than this member."""

READ_AHEAD_BYTES = 1 << 20
READ_AHEAD_MESSAGES = 1024
"""Requests that wait for the handler of a stream, above which it is not read. One large request may exceed them."""
UNCOUNTED_BYTES = 64 << 10
"""Bytes of complete messages that may wait before they are counted as in flight. Counting them immediately would be
wasted work, because most are processed in the same event-loop iteration."""
MAX_OUTPUT_BYTES: Final = 1 << 20
"""Maximum bytes waiting for a peer that does not read; above it, the peer is not read either. Ping responses and resets
have no flow-control window and would pile up."""
MAX_UNSENT_BYTES: Final = 256 << 10
"""Maximum bytes of a response that wait for the client: 16 full frames. Above it, the application waits."""
TLS_BYTES = 32 << 10
"""Memory of a connection's TLS state, without what the client has sent in the handshake."""
MAX_HANDSHAKES = 1024
"""Maximum handshakes of a listener that have TLS state: 32 MiB."""
SILENT_SECONDS = 4.0
"""Silence after which a handshake is dropped in favour of another. In a storm, honest clients are slow too."""

ALL_UNAUTHENTICATED_BYTES: Final = 256 << 20
"""Memory of the calls and buffers of all unauthenticated connections in a large budget: 16 times the cap of one."""
ONE_UNAUTHENTICATED_BYTES: Final = 16 << 20
"""Memory of one of them. The largest request fits, so that its expired token is reported."""
WAITING_EIGHTHS: Final = 4
"""Share of these caps up to which their calls may wait for a member that does not serve yet."""
ADMITTED_EIGHTHS: Final = 3
"""Share up to which their large requests are admitted. While one arrives, it counts twice: reserved and buffered."""
BUFFERED_EIGHTHS: Final = 5
"""Share up to which their requests are buffered before a call reads them."""
PROBE_BYTES: Final = 4 << 10
"""Size of a request below which it is buffered beyond that share, because it may be a probe or a login."""
CONNECTED_EIGHTHS: Final = 6
"""Share from which a new connection replaces one of them. The rest is for the requests of those that are open."""
CALL_EIGHTHS: Final = 7
"""Share up to which their small calls are admitted. The rest is for buffers: at the caps, connections are closed."""
SHRUNK_EIGHTHS: Final = 4
"""Share that is left after connections have been closed, so that the next search through them is not due at once."""

WAIT_SECONDS = 10.0
"""Longest wait for memory. A call then fails with UNAVAILABLE, so that its client can try another member."""
EVICT_SECONDS: Final = 1.0
"""Interval at which a waiting call starts the evictor: ten attempts within `WAIT_SECONDS`."""
STALLED_SECONDS: Final = 3.0
"""Time for which a client must read nothing during a shortage, before it is evicted; well below `WAIT_SECONDS`."""
READ_SECONDS = 60.0
"""Maximum time in which a client may read nothing of a large or complete response, even without a shortage."""
BODY_SECONDS = 60.0
"""Maximum time to receive a request message, whose memory is reserved meanwhile. 1.5 MiB then need 26 KiB/s."""

# Watch streams

QUEUE_BYTES = 256 << 10
"""Size at which a watch stream's queue is full. One batch can exceed it, because a revision cannot be split."""
RESUME_BYTES = QUEUE_BYTES // 2
"""Size at which a full queue accepts events again."""
DEEP_QUEUE_BYTES = 4 << 20
"""Replaces `QUEUE_BYTES` for the JSON gateway while memory is plentiful. It holds the events of a busy iteration."""
PATIENCE_SECONDS = 5.0
"""Time that a member waits for a client before it may count as slow. gRPC clients read up to several MiB between two
updates of their flow-control window."""
MAX_ABANDONED_STREAMS = 1000
"""Maximum number of a connection's half-closed streams that stay open without a watcher."""

# Renewals

MAX_RENEWALS_IN_ORDER = 1024
"""Number of unsent responses, and of renewals that wait to be answered in order, at which a stream stops reading."""
SPARE_RENEWALS = 10_000
"""Number of renewals that may be queued for the log in addition to one per lease."""

# Logins, and users without write permission

MAX_WAITING_LOGINS = 32_768
"""Maximum number of waiting calls that carry a password."""
RESERVED_LOGINS = 16
"""Number of waiting calls after which a host may fill only half of that maximum, and a connection only a quarter."""
MAX_PROPOSED_LOGINS = 64
"""Maximum number of logins on their way through the log, and therefore ahead of another client's write."""
NO_PERMISSION_LOGINS = 1000
"""Simple tokens that a user without any permission can get at once. Each takes a log entry, and may evict another."""
NO_PERMISSION_LOGINS_PER_SECOND = 10.0
"""Rate at which it can get more, which is enough for health checks."""
READ_ONLY_USER_BYTES = 4 << 20
"""Proposals that a user who may only read can make at once. A lease grant has about 50 bytes."""
NO_PERMISSION_BYTES = 4 << 10
"""The same for a user without any permission."""
REFILL_SECONDS = 60.0
"""Time in which a user regains that allowance."""

# Priorities


class Priority(Enum):
    """The part of the reserve from which a call may borrow. A flood of one priority leaves the other parts alone."""

    URGENT = "urgent"
    """HTTP probes, renewals and calls that free memory, if their requests are small."""
    SMALL = "small"
    """Other calls with one small request, such as a put or a range."""
    LOCK = "lock"
    """Small calls that may never end. Their clients are not to blame, so they are not evicted from their part."""
    PAGE = "page"
    """Responses of up to `Limits.page_bytes`, and the requests that an open stream has read ahead."""
    BULK = "bulk"
    """No part: larger requests and responses, watch streams, watchers and a second snapshot."""


class Limits:
    """The limits of one member, in bytes.

    >>> limits = limits_for(256 << 20)
    >>> limits.max_bytes >> 20, limits.reserve_bytes >> 20, limits.page_bytes >> 20
    (144, 24, 12)
    """

    def __init__(self, budget: int, reserve: int = 0, *, limited: bool = False) -> None:
        """Derive the limits from the sizes of the budget and of the reserve."""
        self.max_bytes = budget
        """The budget: the memory for any use."""
        self.reserve_bytes = reserve
        """Additional memory for essential work."""
        self.ceiling_bytes = budget + reserve
        """Memory at which buffers overflow, and a response that no read has reserved is refused."""
        self.limited = limited
        """Whether the whole member must fit. Otherwise only clients are bounded, and no `Holding` counts."""

        # The member's own needs
        self.max_index_bytes = budget // 2 if limited else UNLIMITED
        """Size at which the index is full. A member that receives a snapshot holds two indexes."""
        self.window_bytes = reserve // 4 if limited else UNLIMITED
        """Bytes that one stage of replication passes on before it waits. Four windows fill Raft's eighth."""
        self.log_bytes = 4 * self.window_bytes
        """Entries that may wait to be committed or applied, and messages that may wait for one peer."""
        self.submitted_bytes = self.window_bytes // 4
        """Proposals that a member submits at a time. Those of all members should fit into the leader's log."""
        self.min_holding_bytes = reserve
        """Size below which a `Holding` need not shrink: the same four windows."""

        # The parts of the reserve
        self.urgent_bytes = reserve // 4
        """The part of the reserve for urgent calls. Calls have half of the reserve, and these have half of that."""
        self.small_bytes = reserve * 3 // 16
        """The part for other small calls: the rest of that half, after the locks."""
        self.lock_bytes = reserve // 16
        """The part for calls that wait for locks and elections. It is small, because they may keep it forever."""
        self.page_bytes = reserve // 2
        """The part for pages, and so their largest size: 500 keys of 24 KiB, with a memory limit of 256 MiB."""

        # Memory that exists before anybody can ask for it
        self.waiting_bytes = min(reserve // 4, MAX_WAITING_BYTES)
        """Memory of the new calls in one queue, with the data that they have sent."""
        self.new_clients_bytes = reserve // 8
        """Memory of the connections that are promoted to clients while the budget is used up."""
        self.excess_bytes = reserve // 2
        """Amount by which uploads may exceed the budget, as may streams and watchers after the index has grown."""
        self.buffers_bytes = reserve // 2
        """Memory of all buffers above which they are to blame for reaching the ceiling."""
        self.quiet_bytes = budget // 8
        """While all clients together hold less, a response that no read has reserved may have any size."""
        self.uncounted_bytes = budget // 4
        """Memory of the process beyond `BASE_BYTES` and the count, from which it counts as fragmented."""

        # Watches
        self.max_event_bytes = max(budget // 4, reserve) if limited else UNLIMITED
        """Size of the events of one revision above which their watcher is canceled. They are copied, and cannot wait,
        because applying would wait with them."""
        self.min_watch_queues_bytes = reserve // 8
        """Memory for the queues of watch streams on a full member."""

        # One client
        self.one_client_bytes = max(budget // 2, reserve)
        """Memory of a connection's requests and buffers, above which its bulk calls wait. Half stays for others."""
        self.others_bytes = budget // 8
        """Free memory that a connection must leave once it holds over half of what the index leaves."""

        # Unauthenticated connections
        self.min_unauthenticated_bytes = reserve // 4
        """Memory of unauthenticated connections on a full member: probes and new clients are among them."""
        self.all_unauthenticated_bytes = max(min(budget // 4, ALL_UNAUTHENTICATED_BYTES), reserve // 4)
        """Memory of their calls and buffers: at most half as much as one client may hold."""
        self.one_unauthenticated_bytes = min(self.all_unauthenticated_bytes // 2, ONE_UNAUTHENTICATED_BYTES)
        """Memory of one of them. Half stays for the others."""
        self.max_unauthenticated_bytes = budget // 2
        """Their memory including the connections themselves: as much as one client may hold."""

        # Calls that wait until the member serves
        self.all_early_bytes = budget // 2
        """Memory of clients, above which no call may wait until the member serves. The rest is for the index."""
        self.one_early_bytes = self.all_early_bytes // 2
        """The same for one connection."""

        assert self.urgent_bytes + self.small_bytes + self.lock_bytes + self.page_bytes <= reserve

    def part_bytes(self, priority: Priority) -> int:
        """Return the size of a priority's part of the reserve."""
        parts = {
            Priority.URGENT: self.urgent_bytes,
            Priority.SMALL: self.small_bytes,
            Priority.LOCK: self.lock_bytes,
            Priority.PAGE: self.page_bytes,
        }
        return parts.get(priority, 0)

    def share_bytes(self, priority: Priority) -> int:
        """Return the loans after which a connection gets no more from a part, and which all streams may keep."""
        return self.part_bytes(priority) // 2

    def cap_bytes(self, priority: Priority) -> int:
        """Return the memory of a connection's requests and buffers, above which its calls of a priority wait."""
        # Bulk calls must not block small calls, and small calls must not block urgent ones.
        extra = {Priority.URGENT: self.reserve_bytes, Priority.SMALL: self.reserve_bytes - self.urgent_bytes}
        return self.one_client_bytes + extra.get(priority, self.part_bytes(priority))

    def dominates(self, size: int, index_bytes: int) -> bool:
        """Return whether `size` bytes of one connection exceed half of what the index leaves."""
        return 2 * size > self.max_bytes - index_bytes > 0

    def max_response_bytes(self, index_bytes: int) -> int:
        """Return the size above which waiting cannot help, because the index and the shortest log leave too little."""
        return max(self.page_bytes, self.max_bytes - index_bytes - self.reserve_bytes) if self.limited else UNLIMITED


def limits_for(limit_bytes: int) -> Limits:
    """Return the limits of a process that may use `limit_bytes` of memory; 0 or less: any amount."""
    if limit_bytes <= 0:
        return Limits(DEFAULT_BYTES, DEFAULT_BYTES // 16)
    usable = max(limit_bytes, MIN_LIMIT_BYTES) - BASE_BYTES
    budget = usable - usable // 4 if limit_bytes >= MIN_LIMIT_BYTES else limit_bytes // 2
    return Limits(budget, usable // 8, limited=True)


def process_bytes(limit_bytes: int) -> int:
    """Return the measured size of a process with this memory limit, at which its budget counts as used up."""
    return BASE_BYTES + limits_for(max(limit_bytes, MIN_LIMIT_BYTES)).max_bytes


# The event loop. Costs have the unit of `tasks`, about a microsecond. Only TLS handshakes are measured with a clock.


class Share:
    """The cost that one group of the scheduler may spend in an iteration.

    A fixed share would fall behind in long iterations. So a share with a `growth` rises, in multiples of `cost` and up
    to that factor, to match the work with which it keeps pace. One that `pauses` skips every second iteration.
    """

    def __init__(self, cost: int, *, growth: float = 1.0, pauses: bool = False) -> None:
        self.cost = cost
        self.growth = growth
        self.pauses = pauses


SLICE_COST: Final = 40_000
"""Cost of all groups in one iteration. The rest of a heartbeat interval is for applying, and for low estimates."""

REQUEST_COST: Final = 10
"""Cost of receiving a small request: one work unit of an HTTP/2 connection. In `INPUT`, it is also the minimum for each
socket read and each DATA frame."""
LONE_COST: Final = 4 * REQUEST_COST
"""Minimum cost of a socket read with a header block or a whole DATA frame, for its system calls and TLS record.
The factor was tuned under a mixed overload."""
MESSAGE_COST = 20
"""Cost of handling a message in `BURSTS`. Splitting it off and queueing it costs one unit."""
TASK_COST: Final = 3 * REQUEST_COST
"""Cost of starting or cancelling the task of a request."""
ACCEPT_COST = 1000
"""Cost of an accept. It includes the connection's first read, which follows in a later iteration."""
PUT_COST: Final = 64
"""Cost of a put, from its proposal to its response. It is a lower bound."""
END_COST: Final = 50
"""Estimated cost of waking or unwinding the task of a call."""
STREAM_COST: Final = 500
"""Cost of starting or ending a streaming call."""
CONFIRM_COST: Final = 2
"""Cost of completing the future of a linearizable read, without the read itself."""
SIGNATURE_COST: Final = 1000
"""Cost of signing a token with RSA, the slowest method."""
SENT_BYTES_PER_UNIT: Final = 420
"""Number of bytes that cost one unit to send with TLS, at an estimated 10 ms for 4 MiB."""
RESPONSES_PER_INPUT: Final = 4
"""Growth of `LARGE_RESPONSES` for each unit of `INPUT`, because a request costs more than receiving it."""
WORK_PER_ARRIVAL: Final = 2
"""Cost of other work for which `HANDSHAKES` and both shares of streams grow by one unit. Their own does not count."""

INPUT: Final = Share(400 * REQUEST_COST)
"""New data of open connections. It is small, because a get can cost five times its estimate."""
FLOODS: Final = Share(32 * REQUEST_COST, growth=16.0, pauses=True)
"""Data that a connection sends in a large burst. It keeps pace with `INPUT`, however many connections flood."""
BURSTS: Final = Share(400 * REQUEST_COST)
"""Several messages that wait on one stream, such as new watchers. In `INPUT`, they would delay all clients."""
HANDSHAKES: Final = Share(4_000, growth=2.5)
"""Accepts and TLS handshakes. A write needs about ten iterations, so a storm delays it by 40 to 100 ms."""
STREAMS: Final = Share(8 * STREAM_COST, growth=2.5)
"""Logins, and the start and end of streaming calls. They follow handshakes, and get the same time."""
URGENT_STREAMS: Final = Share(8 * STREAM_COST, growth=2.5)
"""The same for lease renewals. Unlike a priority, a second group cannot starve the other streams."""
SIGNATURES: Final = Share(8 * SIGNATURE_COST)
"""Signing JSON Web Tokens. It matches the number of logins in the base share of `STREAMS`."""
CONFIRMED_READS: Final = Share(1000 * CONFIRM_COST)
"""Linearizable reads that a quorum has confirmed. Renewals depend on this share, so it is kept too small to be cut."""
ENDINGS: Final = Share(200 * END_COST)
"""Calls that one event ends or wakes, such as a deadline or an election."""
NEW_READS: Final = Share(2_000)
"""The first steps of reads, so that a small read does not wait for large ones."""
CHECKS: Final = Share(2_000)
"""The first steps of the checks of transactions and renewals, which no read may delay."""
LONG_READS: Final = Share(2_000, growth=5.0)
"""The later steps of reads and checks. It keeps pace with applied puts."""
SHARED_RANGES: Final = Share(2_500, growth=4.0)
"""Responses from a shared body: 1 MiB, or 32 small ones. It keeps pace with applied puts."""
JSON_RANGES: Final = Share(10_000)
"""Responses to the gateway's calls that have waited for one conversion: 4 MiB."""
LARGE_RESPONSES: Final = Share(500, growth=9.0)
"""Portions of 512 KiB, of which each response may send at least one. It keeps pace with `INPUT`."""
WATCH_STREAMS: Final = Share(10_000)
"""Writes to 500 watch streams."""
WATCH_BYTES: Final = Share(32 << 10)
"""32 MiB of watch responses. It is a separate group, so that a full queue can be sent while other streams wait."""
JSON_EVENTS: Final = Share(35_000)
"""Conversion of 6 MiB of watch responses. With less, the gateway's watchers would fall behind the writers."""

# The notification of watchers, which the applier waits for, and the pauses in delivery to large groups of them

WATCH_BUDGET: Final = 8_000
"""Cost of notifying watchers in one iteration. It covers the events of the small writes that one iteration applies."""
FAN_OUT_RATE = 500_000
"""Maximum cost that delivery may spend per second on average: 20,000 writes to sockets."""
FAN_OUT_TIME_SHARE: Final = 1 / 3
"""Maximum fraction of the time that the iterations with deliveries may take on average.

These iterations also do the member's other work. So delivery slows down on a slow or crowded machine, and while
thousands of clients reconnect. Their leases depend on their handshakes, whereas events can wait and share a write.
"""
FAN_OUT_STEP_SECONDS: Final = 0.1
"""Longest time that counts for one delivery, so that a single stall does not delay events any further."""
FAN_OUT_SAVED_SECONDS: Final = 0.5
"""Time for which unused cost is saved. An occasional change reaches thousands of streams without a pause."""
EAGER_PROGRESS_RATE: Final = 30_000
"""Replaces `FAN_OUT_RATE` for eager progress notifications: about 1,000 writes to sockets."""
EAGER_PROGRESS_BUDGET: Final = 128
"""Cost after which a step of these notifications ends. It is small, because the pause after a step grows with it."""

# The turn of one connection

ITERATION_WORK: Final = 128
"""Work units that a connection may use in the event-loop iteration that receives its data. A header block costs one
unit, and one more per 64 bytes. The remaining data waits in the scheduler's group of floods."""
BATCH_WORK: Final = FLOODS.cost // REQUEST_COST
"""Work units of one turn in that group."""
FRAMES_PER_WORK = 2.5
"""Number of frames, of any size, that cost one work unit. A small request has two or three."""
SETTINGS_BYTES_PER_WORK: Final = 1 << 10
"""Bytes of a SETTINGS frame that cost one work unit: 170 settings."""
FIRST_READ_WORK: Final = 16
"""Work units for the first data of a connection. They are fewer than `ITERATION_WORK`, because a flooding client could
get a new budget by opening a new connection."""
MAX_PACED_REQUESTS: Final = 8
"""Maximum streaming requests of a connection that wait for their turn. More start at once, within the work budget."""
MAX_PACED_BYTES: Final = 4 << 10
"""Maximum body of a request that waits for its turn. A login or the first message of a stream fits."""
ITERATION_EVENTS = 256
"""Maximum h11 events of an HTTP/1 connection in one iteration: two for each of `ITERATION_WORK` requests."""
ITERATION_BYTES = 512 << 10
"""Response bytes after which an application that never had to wait yields to the event loop; about 0.5 ms of work."""

# The relations on which the promises depend. They are checked at import, so no test passes after a change breaks one.

assert EVICT_SECONDS + STALLED_SECONDS + EVICT_SECONDS < WAIT_SECONDS, "a call must outlast a client that reads nothing"
assert WAIT_SECONDS < BODY_SECONDS, "a request must have time left after it has waited for memory"
assert STALLED_SECONDS < READ_SECONDS, "a shortage must end a stall sooner than its deadline does"
assert SMALL_PROPOSAL_BYTES <= SMALL_BYTES, "a proposal that is never refused must be able to use the reserve"
assert UNRESERVED_BYTES <= SMALL_BYTES, "one response without an allocation must not get its connection evicted"
assert UNCOUNTED_BYTES < READ_AHEAD_BYTES, "the requests of a stream must count before it stops reading"
assert RESUME_BYTES < QUEUE_BYTES <= DEEP_QUEUE_BYTES, "a watch stream that resumes must have room in its queue"
assert MAX_SUBMITTED_BYTES < MAX_PROPOSED_BYTES, "proposals must wait for the leader before they are refused"
assert RESERVED_LOGINS < MAX_WAITING_LOGINS // 4, "a flood of logins must leave places to other hosts"

assert 2 * ADMITTED_EIGHTHS <= CALL_EIGHTHS, "large requests must leave room for logins, although they count twice"
assert WAITING_EIGHTHS < CALL_EIGHTHS, "calls that wait for the member must leave room for probes"
assert ADMITTED_EIGHTHS < BUFFERED_EIGHTHS < CALL_EIGHTHS < 8, "calls must be refused before connections are closed"
assert SHRUNK_EIGHTHS < CONNECTED_EIGHTHS < CALL_EIGHTHS, "closing connections must make room for new ones and calls"

assert ENDINGS.cost >= END_COST, "each round of a wait queue must serve a call"
assert BATCH_WORK > 0, "a connection that floods must make progress in its turn"
assert FIRST_READ_WORK < ITERATION_WORK, "a new connection must not get more work done than an open one"
assert INPUT.cost >= 2 * ITERATION_WORK * REQUEST_COST, "one connection must leave half of the input to others"
assert SIGNATURES.cost // SIGNATURE_COST >= STREAMS.cost // STREAM_COST, "signing must keep pace with logins"


def check_limits(limit_bytes: int) -> None:
    """Assert the relations among the limits for a memory limit of at least `MIN_LIMIT_BYTES`, or for none (0)."""
    limits, small_call = limits_for(limit_bytes), STREAM_BYTES + SMALL_BYTES
    if limits.limited:
        assert BASE_BYTES + limits.ceiling_bytes + limits.log_bytes <= limit_bytes, "the member must fit into its limit"
        assert 2 * limits.max_index_bytes <= limits.max_bytes, "the index of a snapshot must fit beside the old one"
        assert limits.all_early_bytes + limits.max_index_bytes <= limits.max_bytes, "the index must be able to load"
    essential = [priority for priority in Priority if priority is not Priority.BULK]
    assert min([limits.share_bytes(one) for one in essential]) >= small_call, "a connection must get a loan for a call"
    assert limits.waiting_bytes >= small_call, "a small call must fit into an empty queue"
    bulk, small, urgent = [limits.cap_bytes(one) for one in (Priority.BULK, Priority.SMALL, Priority.URGENT)]
    assert bulk + small_call <= small <= urgent - small_call, "a connection's calls must not block more urgent ones"
    assert urgent + limits.others_bytes <= limits.max_bytes, "one connection must leave memory to the others"
    assert limits.min_unauthenticated_bytes * CALL_EIGHTHS // 8 >= small_call, "a full member must answer a login"
    assert 2 * limits.one_unauthenticated_bytes <= limits.all_unauthenticated_bytes, "a probe must fit beside a flood"
    assert 2 * limits.max_unauthenticated_bytes <= limits.max_bytes, "a flood must leave half to clients"


check_limits(0)
check_limits(MIN_LIMIT_BYTES)
