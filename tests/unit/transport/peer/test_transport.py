"""Transports of two or three members over real sockets, hosted by the server that members use.

Guarantees: rolling-upgrades.
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest

from raftkv.protocol.status import Code, StatusError
from raftkv.raft import AppendEntries, HeartbeatResponse, Message, Propose
from raftkv.transport.peer import PeerTransport, lanes, rpcs, transport
from raftkv.transport.peer.addresses import AddressBook, Announcement
from raftkv.transport.peer.authentication import CLUSTER_ID, TO
from tests.support.builders.raft_messages import vote_request
from tests.unit.transport.peer.hosts import CLUSTER, Host, append, connect, heartbeat, hosts

pytestmark = pytest.mark.deadline(90)


async def test_three_members_exchange_messages_in_order() -> None:
    async with hosts(1, 2, 3) as group:
        pairs = [(a, b) for a in group for b in group if a is not b]
        for a, b in pairs:
            await connect(a, b)
        for start in range(0, 300, 10):
            for a, b in pairs:
                a.send(*(append(a.member_id, b.member_id, start + number) for number in range(10)))
            await asyncio.sleep(0)
        for _, b in pairs:
            await b.until(lambda b=b: len(b.received) == 600)  # type: ignore[misc]
        for a, b in pairs:
            received = [m for m in b.received if m.sender == a.member_id]
            assert received == [append(a.member_id, b.member_id, number) for number in range(300)]


async def test_a_message_larger_than_a_batch_and_the_queue_limit_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lanes, "MAX_BULK_BYTES", 1 << 20)
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        a.send(append(sender=1, to=2, number=7, size=20 << 20))
        await b.until(lambda: len(b.received) == 1)
        assert b.received == [append(sender=1, to=2, number=7, size=20 << 20)]


async def test_heartbeats_overtake_queued_entries_but_entries_keep_their_order() -> None:
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        a.send(*(append(1, 2, number, 600 << 10) for number in range(20)), heartbeat(sender=1, to=2, number=5))
        await b.until(lambda: len(b.received) == 21)
        # All 21 were queued in one event loop iteration, so the heartbeat is sent first.
        assert b.received[0] == heartbeat(sender=1, to=2, number=5)
        assert b.received[1:] == [append(1, 2, number, 600 << 10) for number in range(20)]


@pytest.mark.plain_python("replaces decode_batch")
async def test_messages_sent_together_share_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    batches: list[int] = []
    decode = transport.codec.decode_batch

    def counting(batch: bytes) -> Any:
        messages = list(decode(batch))
        batches.append(len(messages))
        return messages

    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        monkeypatch.setattr(transport.codec, "decode_batch", counting)
        a.send(*(append(1, 2, number) for number in range(50)))
        await b.until(lambda: len(b.received) == 50)
    assert batches == [50]


async def test_the_transport_reconnects_to_a_restarted_peer() -> None:
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        await b.stop()
        await a.until(lambda: 2 in a.unreachable)
        again = Host(2, port=b.port)
        try:
            await again.start({1: [a.url], 2: [b.url]})
            await connect(a, again)
            await connect(again, a)
            a.send(append(sender=1, to=2, number=1))
            await again.until(lambda: len(again.received) == 1)
        finally:
            await again.stop()


async def test_a_lasting_refusal_is_not_followed_by_reports_of_a_connection(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    both_streams = asyncio.Barrier(2)

    class Reluctant(Host):
        async def _admit(self, member: int) -> None:
            # The caller opens its second stream once it has seen the first one open. Refuse both, in that order.
            if await both_streams.wait() == 1:
                # The last task to reach a barrier would otherwise leave it first.
                await asyncio.sleep(0)
            self.admitted.append(member)
            raise StatusError(Code.UNAVAILABLE, "not yet")

    monkeypatch.setattr(transport, "ACCEPTED_SECONDS", 3600.0)
    caller, reluctant = Host(1), Reluctant(2)
    with caplog.at_level(logging.INFO, "raftkv.transport.peer"):
        try:
            await reluctant.start({})
            await caller.start({2: [reluctant.url]})
            while len(reluctant.admitted) < 6:
                await asyncio.sleep(0.01)
        finally:
            await caller.stop()
            await reluctant.stop()
    assert [text.partition(" to member 2")[0] for text in caplog.messages] == ["connected", "no stream"]


@pytest.mark.slow
async def test_each_new_reason_for_a_missing_stream_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def logged(reason: str) -> list[int]:
        lines = [(record.levelno, record.getMessage()) for record in caplog.records]
        return [level for level, text in lines if text.startswith("no stream to member 2") and reason in text]

    with caplog.at_level(logging.DEBUG, "raftkv.transport.peer"):
        async with hosts(1, 2) as (a, b):
            await connect(a, b)
            await b.stop()
            while logging.DEBUG not in logged(""):
                await asyncio.sleep(0.01)
            stranger = Host(2, port=b.port, cluster_id=CLUSTER + 1)
            try:
                await stranger.start({})
                while len(logged("FAILED_PRECONDITION")) < 2:
                    await asyncio.sleep(0.01)
            finally:
                await stranger.stop()
    assert logged("FAILED_PRECONDITION")[:2] == [logging.INFO, logging.DEBUG]


async def test_each_outage_is_reported_once() -> None:
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        a.unreachable.clear()
        await b.stop()
        await a.until(lambda: a.unreachable == [2])
        for number in range(1000):
            a.send(heartbeat(1, 2, number), append(1, 2, number))
        await asyncio.sleep(0)
        assert a.unreachable == [2]
        again = Host(2, port=b.port)
        await again.start({1: [a.url], 2: [b.url]})
        await connect(a, again)
        await again.stop()
        await a.until(lambda: a.unreachable == [2, 2])
        assert a.transport.disconnections == {2: 2}
        assert a.transport.failures[2] >= 2


async def test_after_an_outage_only_the_newest_urgent_messages_are_sent() -> None:
    a, b = Host(1), Host(2)
    port = b.port
    b._listener.close()
    try:
        await a.start({2: [f"http://127.0.0.1:{port}"]})
        a.send(*(heartbeat(1, 2, number) for number in range(1000)))
        await a.until(lambda: a.unreachable == [2])
        b = Host(2, port=port)
        await b.start({})
        await b.until(lambda: len(b.received) == lanes.MAX_WAITING_MESSAGES)
        assert b.received == [heartbeat(1, 2, number) for number in range(984, 1000)]
    finally:
        await asyncio.gather(a.stop(), b.stop())


async def test_entries_do_not_wait_for_a_peer_that_is_down() -> None:
    a, b = Host(1), Host(2)
    b._listener.close()
    try:
        await a.start({2: [f"http://127.0.0.1:{b.port}"]})
        a.send(append(sender=1, to=2, number=1), heartbeat(sender=1, to=2, number=1))
        await a.until(lambda: a.unreachable == [2])
        b = Host(2, port=b.port)
        await b.start({})
        await b.until(lambda: bool(b.received))
        a.send(append(sender=1, to=2, number=2))
        await b.until(lambda: append(sender=1, to=2, number=2) in b.received)
        assert b.received == [heartbeat(sender=1, to=2, number=1), append(sender=1, to=2, number=2)]
    finally:
        await asyncio.gather(a.stop(), b.stop())


async def test_the_queue_of_a_paused_peer_is_limited_and_drops_the_newest_messages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lanes, "MAX_BULK_BYTES", 4 << 20)
    monkeypatch.setattr(lanes, "MAX_URGENT_MESSAGES", 100)
    gate = asyncio.Event()
    seen: list[Message] = []

    async def stalled(batches: AsyncIterator[bytes], _: object) -> bytes:
        await gate.wait()
        async for batch in batches:
            seen.extend(transport.codec.decode_batch(batch))
            b.arrived.set()
        return b""

    monkeypatch.setattr(PeerTransport, "receive", lambda self, batches, context: stalled(batches, context))
    async with hosts(1, 2) as (a, b):
        stream = a.transport._streams[2]  # type: ignore[union-attr]
        while not stream.connected:
            await asyncio.sleep(0.01)
        a.unreachable.clear()
        number = 0
        while not a.unreachable:
            a.send(append(1, 2, number, 256 << 10))
            number += 1
            assert stream._bulk._queued_bytes <= (4 << 20) + (257 << 10)
            await asyncio.sleep(0)
        a.send(*(heartbeat(1, 2, beat) for beat in range(200)))
        kept = number - 1
        gate.set()
        await b.until(lambda: sum(isinstance(m, AppendEntries) for m in seen) == kept)
        await b.until(lambda: len(seen) >= kept + 100)
        assert len(seen) == kept + 100
        received = [m.prev_log_index for m in seen if isinstance(m, AppendEntries)]
        assert received == list(range(kept))
        assert a.unreachable == [2]


@pytest.mark.parametrize(
    ("cluster_id", "own_id", "believed_id", "cause"),
    [
        (CLUSTER + 1, 1, 2, "--initial-cluster-token"),
        (CLUSTER, 1, 3, "member 2 listens at the peer URL of member 3"),
        (CLUSTER, 2, 3, "member 2 has called itself, or a copy of itself"),
    ],
    ids=["other cluster", "other member", "same ID"],
)
async def test_a_connection_to_the_wrong_member_is_refused_with_one_warning_on_each_side(
    cluster_id: int, own_id: int, believed_id: int, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.DEBUG, "raftkv.transport.peer"):
        stranger, b = Host(own_id, cluster_id=cluster_id), Host(2)
        try:
            await b.start({})
            await stranger.start({believed_id: [b.url]})
            # Wait for several refusals: each side must still log only one warning.
            while sum("FAILED_PRECONDITION" in record.getMessage() for record in caplog.records) < 3:
                stranger.send(heartbeat(own_id, believed_id))
                await asyncio.sleep(0.01)
            assert b.received == []
            assert stranger.unreachable
        finally:
            await asyncio.gather(stranger.stop(), b.stop())
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert len(warnings) == 2, warnings
    assert any(f"refused messages from member {own_id} of cluster" in text for text in warnings)
    assert all(cause in text for text in warnings)
    assert any("etcdserver: cluster ID mismatch" in text for text in warnings) == (cluster_id != CLUSTER)


@pytest.mark.parametrize("batch", [b"\x0a\xff", b"not a batch"])
async def test_an_invalid_batch_ends_only_its_call(batch: bytes) -> None:
    async with hosts(1, 2) as (a, b), grpc.aio.insecure_channel(f"127.0.0.1:{b.port}") as channel:
        metadata = a.transport.authenticator.metadata(2)
        call = channel.stream_unary(rpcs.MESSAGES.path)(metadata=metadata)
        await call.write(batch)
        assert await call.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert b.transport.malformed == {1: 1}
        await connect(a, b)


@pytest.mark.parametrize(
    "metadata",
    [(), ((CLUSTER_ID, "zz"),), ((CLUSTER_ID, f"{CLUSTER:x}"), (TO, "2"))],
)
async def test_a_caller_without_valid_metadata_is_refused(metadata: tuple[tuple[str, str], ...]) -> None:
    async with hosts(1, 2) as (_, b), grpc.aio.insecure_channel(f"127.0.0.1:{b.port}") as channel:
        call = channel.stream_unary(rpcs.MESSAGES.path)(metadata=metadata)
        assert await call.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert await call.details() == "etcdserver: cluster ID mismatch"


async def test_messages_with_a_forged_sender_are_dropped() -> None:
    async with hosts(1, 2) as (a, b):
        await connect(a, b)
        a.send(heartbeat(sender=9, to=2, number=1), heartbeat(sender=1, to=2, number=2))
        await b.until(lambda: bool(b.received))
        assert b.received == [heartbeat(sender=1, to=2, number=2)]


async def test_the_second_url_is_tried_when_the_first_fails() -> None:
    with socket.socket() as silent:
        # The socket is bound but does not listen, so connections are refused immediately.
        silent.bind(("127.0.0.1", 0))
        a, b = Host(1), Host(2)
        try:
            await b.start({})
            await a.start({2: [f"http://127.0.0.1:{silent.getsockname()[1]}", b.url]})
            await connect(a, b)
        finally:
            await asyncio.gather(a.stop(), b.stop())


async def test_closing_a_transport_ends_incoming_streams_before_the_server_stops(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with caplog.at_level(logging.INFO, "raftkv.transport.peer"):
        async with hosts(1, 2) as (a, b):
            assert b.transport is not None
            await connect(a, b)
            a.unreachable.clear()
            await b.transport.close()
            await a.until(lambda: a.unreachable == [2])
    assert any(
        record.getMessage().endswith(": the member closed it, as members do when they stop")
        for record in caplog.records
    )


async def test_members_can_be_added_and_removed() -> None:
    async with hosts(1, 2) as (a, b):
        assert a.transport is not None
        await connect(a, b)
        c = Host(3)
        try:
            await c.start({})
            a.transport.update(AddressBook({1: [a.url], 3: [c.url]}))
            a.send(heartbeat(sender=1, to=2, number=1))
            await connect(a, c)
            assert b.received == []
        finally:
            await c.stop()


async def test_the_connection_to_a_removed_member_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "LEAVE_SECONDS", 0.01)
    opened, closed = asyncio.Event(), asyncio.Event()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"\0\0\0\4\0\0\0\0\0")  # SETTINGS: from here on, the client uses the connection
        while await reader.read(1 << 16):
            opened.set()
        closed.set()
        writer.close()

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as listener, hosts(1) as (a,):
        assert a.transport is not None
        url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        a.transport.update(AddressBook({2: [url]}))
        await opened.wait()
        while not a.transport.connected[2]:
            await asyncio.sleep(0)
        a.transport.update(AddressBook({}))
        await closed.wait()


async def test_messages_to_unknown_members_and_to_itself_are_dropped() -> None:
    async with hosts(1, 2) as (a, b):
        a.send(heartbeat(1, 9), heartbeat(1, 1))
        await connect(a, b)
        assert a.received == []
        assert a.unreachable in ([], [2])


async def test_only_responses_go_to_an_announced_address() -> None:
    async with hosts(1) as (outdated,), hosts(2) as (leader,):
        assert leader.transport is not None
        assert outdated.transport is not None
        urls = {1: [outdated.url], 2: [leader.url]}
        leader.transport.update(AddressBook(urls, 5, Announcement((leader.url,), 5)))
        await connect(leader, outdated)
        response = HeartbeatResponse(sender=1, to=2, term=1, context=b"")
        outdated.send(
            Propose(sender=1, to=2, term=1, data=(b"write",)),
            vote_request(sender=1, to=2, term=2),
            response,
        )
        await leader.until(lambda: bool(leader.received))
        assert leader.received == [response]
        assert outdated.transport.connected == {}


async def test_the_newest_announcement_wins_over_that_of_an_old_copy() -> None:
    async with hosts(1) as (outdated,), hosts(2) as (leader,), hosts(2) as (copy,):
        for caller, as_of in ((leader, 5), (copy, 3)):
            assert caller.transport is not None
            caller.transport.update(AddressBook({1: [outdated.url]}, as_of, Announcement((caller.url,), as_of)))
            await connect(caller, outdated)
        outdated.send(HeartbeatResponse(sender=1, to=2, term=1, context=b""))
        await leader.until(lambda: bool(leader.received))
        assert not copy.admitted


async def test_a_member_that_moves_announces_its_new_address_without_a_restart() -> None:
    async with hosts(1) as (outdated,), hosts(2) as (leader,):
        assert leader.transport is not None
        for as_of, url in enumerate(("http://127.0.0.1:1", leader.url), 1):
            leader.transport.update(AddressBook({1: [outdated.url]}, as_of, Announcement((url,), as_of)))
            await connect(leader, outdated)
        outdated.send(HeartbeatResponse(sender=1, to=2, term=1, context=b""))
        await leader.until(lambda: bool(leader.received))


async def test_a_closed_transport_opens_no_streams() -> None:
    """A member without a leader updates its addresses at every tick, also while it stops."""
    async with hosts(1, 2) as (a, b):
        assert a.transport is not None
        await a.transport.close()
        a.transport.update(AddressBook({2: [b.url]}))
        assert a.transport.connected == {}


async def test_a_member_that_has_applied_its_move_wins_over_a_copy_at_its_old_address() -> None:
    """The copy has the same update in its log, unapplied, and calls last."""
    async with hosts(1) as (outdated,), hosts(2) as (moved,), hosts(2) as (copy,):
        for caller, urls in ((moved, (moved.url,)), (copy, (copy.url, moved.url))):
            assert caller.transport is not None
            caller.transport.update(AddressBook({1: [outdated.url]}, 0, Announcement(urls, 5)))
            await connect(caller, outdated)
        outdated.send(HeartbeatResponse(sender=1, to=2, term=1, context=b""))
        while not (moved.received or copy.received):
            await asyncio.sleep(0.01)
        assert not copy.received


async def test_the_address_of_a_caller_is_known_before_it_is_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new member admits nobody until it has registered, and all other members may have moved."""
    registered = asyncio.Event()

    async def admit(host: Host, member: int) -> None:
        host.admitted.append(member)
        host.arrived.set()
        await registered.wait()

    monkeypatch.setattr(Host, "_admit", admit)
    async with hosts(1) as (moved,), hosts(2) as (new,):
        moved.transport.update(AddressBook({2: [new.url]}, 5, Announcement((moved.url,), 5)))
        await new.until(lambda: bool(new.admitted))
        assert new.transport.announced_urls() == {1: (moved.url,)}
        registered.set()
        await connect(moved, new)
        assert not new.transport.announced_urls()
