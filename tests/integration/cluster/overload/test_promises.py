"""What the documentation promises under overload, as one table that real members must satisfy.

The rows use only RPCs and public pages, and their bounds come from the documentation. They must therefore pass with any
memory policy and any scheduler. Change a row only with a written reason, and only if etcd fails it too.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest
from grpc import StatusCode

from tests.integration.cluster.overload import calls, loads
from tests.integration.cluster.overload.calls import each
from tests.integration.cluster.overload.limited_members import MIB
from tests.integration.cluster.overload.outcomes import (
    NO_EFFECT,
    Evicts,
    FindsRoom,
    Outcome,
    Overtakes,
    Refused,
    Served,
    Waits,
    load_is_dropped,
    load_is_refused,
    load_is_served,
    metric_is,
)
from tests.integration.cluster.overload.scenes import Member, Step, running
from tests.support.paths import ROOT
from tests.support.programs.processes import STABLE_LEADER
from tests.support.users import CHEAP


@dataclass(frozen=True, kw_only=True)
class Row:
    """A promise, and a situation that tests it."""

    promise: str
    page: str
    member: Member
    load: Sequence[Step] = ()
    call: Step
    outcome: Outcome
    afterwards: Sequence[Step] = ()
    """Further steps, which must succeed."""
    soak: bool = False


LIMITS = "docs/sizing.md"
ARCHITECTURE = "docs/architecture.md"
GUARANTEES = "docs/guarantees.md"
SECURITY = "SECURITY.md"

TINY = Member(limit_mib=8)
SMALL = Member(limit_mib=64)
PAIR = Member(limit_mib=64, has_peer=True)
STARTING = Member(limit_mib=64, has_peer=True, state="starting")
CATCHING_UP = Member(limit_mib=64, has_peer=True, state="catching-up", flags=("--election-timeout", "2000"))
"""Members that are cheap to fill. Their budget is half of their limit, and their reserve is that of 192 MiB: 16 MiB."""
REGULAR = Member(limit_mib=256)
"""A member with a budget of 144 MiB and a reserve of 24 MiB. Its rows also check its peak resident memory."""
REQUEST_TIMEOUT_11_S = ("--election-timeout", "3000")

UNAVAILABLE, EXHAUSTED = StatusCode.UNAVAILABLE, StatusCode.RESOURCE_EXHAUSTED
READS_WAIT = metric_is("raftkv_reads_waiting_for_memory", at_least=1)
PAGE_AND_LEASE = each(loads.stored(500, 2000), calls.grant_lease())
ESSENTIAL_CALLS = each(calls.renew_lease(), calls.page(500), calls.delete_and_compact())

ROWS = {
    # Free memory
    "documented-budget": Row(
        promise="A limit of 256 MiB gives a budget of 144 MiB, half of which the index can take.",
        page=LIMITS,
        member=REGULAR,
        call=each(
            metric_is("raftkv_memory_budget_bytes", at_least=144 * MIB, at_most=144 * MIB),
            metric_is("raftkv_index_limit_bytes", at_least=72 * MIB, at_most=72 * MIB),
        ),
        outcome=Served(),
    ),
    "burst-of-large-puts": Row(
        promise="Large writes wait for free memory instead of failing.",
        page=LIMITS,
        member=REGULAR,
        load=[loads.puts(MIB, connections=16, calls=1)],
        call=calls.put(MIB),
        outcome=Served(),
        afterwards=[load_is_served(at_least=16)],
    ),
    "lists-beyond-the-limit": Row(
        promise="A read reserves its memory first, so lists that exceed the limit together do not exhaust it.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[loads.stored(20, MIB), loads.lists(connections=16, calls=1, read=False), READS_WAIT],
        call=calls.page(1),
        outcome=Served(),
        afterwards=[loads.load_leaves(), calls.list_keys(20), metric_is("raftkv_inflight_bytes", at_most=MIB)],
    ),
    # A full budget
    "full-essential-calls": Row(
        promise="Renewals, pages, deletions and compaction continue when the budget is used up.",
        page=LIMITS,
        member=PAIR,
        # The growing index takes the last bytes, into which a small call would still fit.
        load=[PAGE_AND_LEASE, loads.full_budget(), calls.put_long_keys(MIB, at_peer=True)],
        call=each(calls.new_connection(), ESSENTIAL_CALLS),
        outcome=Served(),
    ),
    "full-replication": Row(
        promise="Clients that hold the budget neither raise NOSPACE nor stop the member from applying entries.",
        page=ARCHITECTURE,
        member=PAIR,
        load=[loads.full_budget()],
        call=each(calls.put_long_keys(6 * MIB, at_peer=True), calls.page(1)),
        outcome=Served(),
    ),
    "full-put-waits": Row(
        promise="A large write waits for memory.",
        page=LIMITS,
        member=SMALL,
        load=[loads.full_budget()],
        call=calls.put(MIB),
        outcome=Waits(until=loads.load_leaves()),
        afterwards=[calls.keys_exist(1)],
    ),
    "full-put-refused": Row(
        promise="A large write that finds no memory within 10 s fails, and has no effect.",
        page=LIMITS,
        member=SMALL,
        load=[loads.full_budget()],
        call=calls.put(MIB),
        outcome=Refused(UNAVAILABLE, NO_EFFECT, after_seconds=10),
        afterwards=[loads.load_leaves(), calls.keys_exist(0), metric_is("raftkv_refused_calls_total", at_least=1)],
    ),
    "full-json-refused": Row(
        promise="The JSON gateway reports a temporary limit as 503.",
        page=LIMITS,
        member=SMALL,
        load=[loads.full_budget()],
        call=calls.put_as_json(MIB // 2),
        outcome=Refused(UNAVAILABLE, "^503 raftkv: too many "),
        afterwards=[loads.load_leaves(), calls.keys_exist(0)],
        soak=True,
    ),
    "full-list-waits": Row(
        promise="A large read waits for memory.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(13, MIB), loads.full_budget()],
        call=calls.list_keys(13),
        outcome=Waits(until=loads.load_leaves()),
    ),
    "full-list-refused": Row(
        promise="A large read that finds no memory within 10 s fails.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(13, MIB), loads.full_budget()],
        call=calls.list_keys(13),
        outcome=Refused(UNAVAILABLE, NO_EFFECT, after_seconds=10),
        soak=True,
    ),
    "full-watchers-wait": Row(
        promise="New streams and watchers wait for memory.",
        page=LIMITS,
        member=SMALL,
        load=[loads.full_budget()],
        call=calls.watch_long_keys(MIB),
        outcome=Waits(until=loads.load_leaves()),
    ),
    "full-applied-write": Row(
        promise="A write that has taken effect is never refused, even if its response finds no memory.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(13, MIB), loads.full_budget()],
        call=calls.delete_keys(prev_kv=True),
        outcome=Served(),
        afterwards=[calls.keys_exist(0)],
    ),
    # Clients that keep the reserve, or do not read
    "reserve-idle-streams": Row(
        promise="Connections whose streams keep over half of the reserve are closed for calls that wait.",
        page=ARCHITECTURE,
        member=TINY,
        load=[PAGE_AND_LEASE, loads.unfinished("Lease/LeaseKeepAlive", connections=4, calls=450)],
        call=ESSENTIAL_CALLS,
        outcome=Evicts(),
    ),
    "reserve-many-connections": Row(
        promise="Essential calls also continue if many connections keep a few streams each.",
        page=ARCHITECTURE,
        member=TINY,
        load=[PAGE_AND_LEASE, loads.unfinished("Lease/LeaseKeepAlive", connections=100, calls=15)],
        call=ESSENTIAL_CALLS,
        outcome=Served(),
        soak=True,
    ),
    "reserve-unfinished-requests": Row(
        promise="Unfinished requests cannot keep the reserve from essential calls.",
        page=ARCHITECTURE,
        member=TINY,
        load=[PAGE_AND_LEASE, loads.unfinished("KV/DeleteRange", connections=4, calls=150, sent_bytes=30_000)],
        call=ESSENTIAL_CALLS,
        outcome=Served(),
    ),
    "flood-loses-its-calls": Row(
        promise="When too many calls wait, the connection with the most loses its own, even essential ones.",
        page=ARCHITECTURE,
        member=Member(limit_mib=8, has_peer=True),
        load=[loads.peer_pauses(), loads.deletions(16_000, connections=1, calls=1500), load_is_refused(all_but=1499)],
        call=calls.delete_keys(),
        outcome=Waits(until=loads.peer_resumes()),
    ),
    "unread-lists": Row(
        promise="Clients that do not read their responses lose them to a call that waits.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[loads.stored(25, MIB), loads.lists(connections=5, calls=1, read=False), loads.responses_arrive(5)],
        call=calls.list_keys(25),
        outcome=Evicts(),
    ),
    "unread-events": Row(
        promise="Clients that do not read their events lose their streams or connections to a call that waits.",
        page=ARCHITECTURE,
        member=SMALL,
        load=[
            loads.stored(40, MIB),
            loads.unread_watchers(connections=4, calls=10),
            loads.responses_arrive(40),
        ],
        call=calls.page(10),
        outcome=Evicts(),
    ),
    # One connection leaves room for others
    "one-connection-watcher-rejected": Row(
        promise="One connection's watchers can take half of the budget, but not all of it.",
        page=LIMITS,
        member=SMALL,
        call=calls.watch_long_keys(32 * MIB),
        outcome=Refused(EXHAUSTED, "^the watcher was canceled"),
        afterwards=[metric_is("raftkv_watch_bytes", at_least=16 * MIB, at_most=29 * MIB)],
    ),
    "one-connection-watchers": Row(
        promise="The watchers of one connection leave the last eighth of the budget to others.",
        page=ARCHITECTURE,
        member=SMALL,
        load=[loads.watchers_of_one_connection()],
        call=each(calls.watch(), calls.put(MIB // 2), calls.receive(1)),
        outcome=Served(),
    ),
    "one-connection-lists": Row(
        promise="The unread responses of one connection leave the last eighth of the budget to others.",
        page=ARCHITECTURE,
        member=SMALL,
        load=[loads.stored(1, MIB), loads.lists_of_stalled_connection("KV/Range", calls=100), READS_WAIT],
        call=each(calls.watch(), calls.put(MIB // 2), calls.receive(1)),
        outcome=FindsRoom(),
    ),
    "one-connection-streams": Row(
        promise="The cap on one connection's responses includes those of streams.",
        page=ARCHITECTURE,
        member=SMALL,
        load=[loads.stored(2, MIB), loads.lists_of_stalled_connection("KV/RangeStream", calls=100), READS_WAIT],
        call=each(calls.watch(), calls.put(MIB // 2), calls.receive(1)),
        outcome=FindsRoom(),
    ),
    "one-connection-abandoned-watches": Row(
        promise="A connection can keep 1,000 half-closed streams whose watchers the member has ended.",
        page=LIMITS,
        member=REGULAR,
        load=[calls.abandon_watches(1000)],
        call=each(calls.abandon_watches(1), calls.await_last_call()),
        outcome=Refused(UNAVAILABLE),
        soak=True,
    ),
    # Waiting cannot help
    "full-index": Row(
        promise="A full index raises NOSPACE, which ends by itself after deletions and a compaction.",
        page=LIMITS,
        member=TINY,
        load=[PAGE_AND_LEASE, loads.full_index()],
        call=calls.put(),
        outcome=Refused(EXHAUSTED, "database space exceeded"),
        afterwards=[ESSENTIAL_CALLS, loads.alarm_ends(), calls.put()],
    ),
    "oversized-list": Row(
        promise="A response that exceeds the budget is refused, but pages and RangeStream can read its keys.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(33, MIB)],
        call=calls.list_keys(33),
        outcome=Refused(EXHAUSTED, "read the keys in pages with a limit"),
        afterwards=[calls.page(2), calls.stream_keys(33)],
    ),
    "oversized-deletion": Row(
        promise="A deletion whose response would exceed the budget is refused without any effect.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(33, MIB)],
        call=calls.delete_keys(prev_kv=True),
        outcome=Refused(EXHAUSTED, "has had no effect"),
        afterwards=[calls.keys_exist(33)],
    ),
    "oversized-transaction": Row(
        promise="A transaction whose response would exceed the budget is refused without any effect.",
        page=LIMITS,
        member=SMALL,
        load=[loads.stored(33, MIB)],
        call=calls.put_and_list(),
        outcome=Refused(EXHAUSTED, "has had no effect"),
        afterwards=[calls.keys_exist(33)],
    ),
    "oversized-revision": Row(
        promise="A watcher is canceled if the events of one revision exceed a quarter of the budget.",
        page=LIMITS,
        member=REGULAR,
        load=[loads.stored(37, MIB), calls.watch(prev_kv=True), calls.delete_keys()],
        call=calls.receive(1),
        outcome=Refused(EXHAUSTED, "^the watcher was canceled"),
        afterwards=[calls.keys_exist(0), calls.watch(), calls.put(), calls.receive(1)],
    ),
    # Connections without credentials
    "unauthenticated-descriptors": Row(
        promise="When file descriptors run out, a new connection replaces one without credentials, and no user's.",
        page=SECURITY,
        member=Member(limit_mib=256, has_users=True, open_files=256, flags=(*STABLE_LEADER, *CHEAP)),
        load=[calls.log_in(), loads.idle_connections(300)],
        call=each(calls.put(), calls.probe(), calls.new_connection(), calls.log_in(), calls.put()),
        outcome=Evicts(),
    ),
    "unauthenticated-memory": Row(
        promise="The calls and buffers of all connections without credentials hold at most a quarter of the budget.",
        page=SECURITY,
        member=Member(limit_mib=256, has_users=True, flags=(*STABLE_LEADER, *CHEAP)),
        load=[calls.log_in(), loads.unfinished("KV/Put", connections=20, calls=4, sent_bytes=MIB)],
        call=each(calls.put(MIB), calls.probe()),
        outcome=Served(),
        afterwards=[load_is_dropped(all_but=36)],
    ),
    "unauthenticated-connection": Row(
        promise="One connection without credentials holds at most 16 MiB.",
        page=SECURITY,
        member=Member(limit_mib=2048, has_users=True, flags=(*STABLE_LEADER, *CHEAP)),
        load=[loads.unfinished("KV/Put", connections=1, calls=24, sent_bytes=MIB)],
        call=each(calls.log_in(), calls.put(MIB)),
        outcome=Served(),
        afterwards=[load_is_dropped(all_but=16)],
    ),
    "guessed-passwords": Row(
        promise="Guesses delay neither other calls nor a client that sends a valid token with its login.",
        page=LIMITS,
        member=Member(limit_mib=256, has_users=True),
        load=[calls.log_in(), loads.wrong_passwords(connections=300, calls=1)],
        call=each(calls.log_in(), calls.put()),
        outcome=Overtakes(),
        soak=True,
    ),
    # A member that does not serve yet
    "starting-put-waits": Row(
        promise="A call waits until the member serves, and its request timeout begins only then.",
        page=GUARANTEES,
        member=Member(limit_mib=64, has_peer=True, state="starting", flags=REQUEST_TIMEOUT_11_S),
        call=calls.put(),
        outcome=Waits(until=loads.peer_starts(), seconds=12),
        afterwards=[calls.keys_exist(1)],
    ),
    "starting-flood": Row(
        promise="Without a replica, calls may wait in an eighth of the budget, and the others are refused.",
        page=LIMITS,
        member=STARTING,
        load=[loads.puts(MIB // 32, connections=4, calls=50), load_is_refused(all_but=128)],
        call=calls.probe(),
        outcome=Served(),
        afterwards=[loads.peer_starts(), load_is_served(at_least=32)],
    ),
    "catching-up-read-waits": Row(
        promise="Even a serializable read waits until the member has caught up.",
        page=GUARANTEES,
        member=CATCHING_UP,
        call=calls.list_keys(0, serializable=True),
        outcome=Waits(until=loads.peer_starts()),
    ),
    "catching-up-watch-waits": Row(
        promise="A new watcher waits until the member has caught up.",
        page=GUARANTEES,
        member=CATCHING_UP,
        call=calls.watch(),
        outcome=Waits(until=loads.peer_starts()),
        afterwards=[calls.put(), calls.receive(1)],
    ),
    "catching-up-json-waits": Row(
        promise="Calls of the JSON gateway wait too.",
        page=GUARANTEES,
        member=CATCHING_UP,
        call=calls.put_as_json(),
        outcome=Waits(until=loads.peer_starts()),
        soak=True,
    ),
    "catching-up-flood": Row(
        promise="Calls wait while clients hold less than half of the budget, and the others are refused.",
        page=LIMITS,
        member=CATCHING_UP,
        load=[loads.puts(MIB // 4, connections=4, calls=24), load_is_refused(all_but=64)],
        call=each(calls.status(), calls.probe()),
        outcome=Served(),
        afterwards=[loads.peer_starts(), load_is_served(at_least=16)],
    ),
    "catching-up-one-connection": Row(
        promise="The waiting calls of one connection hold at most a quarter of the budget, so others can wait too.",
        page=LIMITS,
        member=CATCHING_UP,
        load=[loads.puts(MIB // 4, connections=1, calls=80), load_is_refused(all_but=32)],
        call=calls.put(MIB // 4),
        outcome=Waits(until=loads.peer_starts()),
        afterwards=[load_is_served(at_least=8)],
    ),
    "catching-up-deadline": Row(
        promise="A waiting call ends at its deadline, and is never started after it.",
        page=GUARANTEES,
        member=CATCHING_UP,
        call=each(calls.header("grpc-timeout", "1S"), calls.put()),
        outcome=Refused(StatusCode.DEADLINE_EXCEEDED, after_seconds=1),
        afterwards=[loads.peer_starts(), calls.new_connection(), calls.grant_lease(), calls.keys_exist(0)],
    ),
    "catching-up-stop": Row(
        promise="A member that stops refuses the calls that wait.",
        page=GUARANTEES,
        member=CATCHING_UP,
        call=calls.put(),
        outcome=Waits(until=loads.member_stops(), then=Refused(UNAVAILABLE, "^raftkv: ")),
    ),
    # Watch responses
    "revisions-in-a-burst": Row(
        promise="A watcher that keeps up receives one response for each revision.",
        page=GUARANTEES,
        member=REGULAR,
        load=[calls.watch(), loads.puts(10, connections=4, calls=50)],
        call=calls.receive(200),
        outcome=Served(),
    ),
    "revisions-in-a-large-group": Row(
        promise="Each watcher of a large group also receives one response for each revision.",
        page=GUARANTEES,
        member=REGULAR,
        load=[calls.watch(100), loads.puts(10, connections=4, calls=25)],
        call=calls.receive(100, watchers=100),
        outcome=Served(),
    ),
    "revisions-beyond-the-queue": Row(
        promise="Revisions are not merged when a member applies them faster than a client can read.",
        page=ARCHITECTURE,
        member=Member(limit_mib=2048, has_peer=True),
        load=[calls.watch(20), loads.peer_pauses(), loads.puts(10_000, connections=4, calls=25), loads.peer_resumes()],
        call=calls.receive(100, watchers=20),
        outcome=Served(),
    ),
    "revisions-of-a-slow-client": Row(
        promise="Writes never wait for a client that does not read, and it still receives every event in order.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[calls.watch(read=False), loads.puts(50_000, connections=4, calls=50), load_is_served(at_least=200)],
        call=calls.receive(200, resume=True),
        outcome=Served(),
    ),
    # The event loop and the connection are shared
    "long-reads": Row(
        promise="Long reads run in small steps, so new reads and other calls do not wait for them.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[loads.stored(10_000, 1), calls.grant_lease(), loads.long_reads(4)],
        call=each(calls.put(), calls.page(10), calls.renew_lease()),
        outcome=Overtakes(),
    ),
    "unread-response-and-watch": Row(
        promise="An unread response does not block a watch on the same connection.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[loads.stored(4, MIB), calls.watch(), loads.own_unread_list()],
        call=each(calls.put(), calls.receive(1)),
        outcome=Served(),
    ),
    "cancelled-calls": Row(
        promise="Cancelled calls are not treated as an attack.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[loads.own_cancelled_calls(1500)],
        call=calls.put(),
        outcome=Served(),
        soak=True,
    ),
    # Time limits
    "no-quorum": Row(
        promise="A write waits for a quorum for 5 s and two election timeouts.",
        page=LIMITS,
        member=Member(limit_mib=64, has_peer=True, flags=REQUEST_TIMEOUT_11_S),
        load=[loads.peer_pauses()],
        call=calls.put(),
        outcome=Refused(UNAVAILABLE, "^etcdserver: request timed out", after_seconds=11),
        soak=True,
    ),
    "slow-request": Row(
        promise="A request must arrive within 60 s, but an idle stream has no time limit.",
        page=ARCHITECTURE,
        member=REGULAR,
        load=[calls.watch()],
        call=calls.unfinished_put(),
        outcome=Refused(StatusCode.DEADLINE_EXCEEDED, after_seconds=60),
        afterwards=[calls.put(), calls.receive(1)],
        soak=True,
    ),
    "slow-reader": Row(
        promise="A complete response that is not read for 60 s is cancelled.",
        page=LIMITS,
        member=REGULAR,
        load=[loads.stored(1, 100_000)],
        call=calls.list_without_reading(),
        outcome=Refused(StatusCode.CANCELLED, after_seconds=60),
        soak=True,
    ),
}


@pytest.mark.parametrize(
    "row", [pytest.param(row, id=name, marks=[pytest.mark.soak] if row.soak else []) for name, row in ROWS.items()]
)
async def test_the_promise_holds(tmp_path: Path, row: Row) -> None:
    print(f"{row.page}: {row.promise}")
    async with running(tmp_path, row.member) as scene:
        await each(*row.load)(scene)
        await row.outcome(scene, row.call)
        await each(*row.afterwards)(scene)


def test_the_pages_exist() -> None:
    assert not {row.page for row in ROWS.values() if not (ROOT / row.page).is_file()}
