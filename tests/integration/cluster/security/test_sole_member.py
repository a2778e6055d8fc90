"""A member that has no other member serves nobody at its peer port."""

import contextlib
import queue
import shutil
from collections.abc import Iterator

import grpc
import pytest

from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.raft import Propose
from raftkv.testing import until
from raftkv.transport.peer import PeerAuthenticator, codec, rpcs
from raftkv.transport.peer.authentication import ALONE, REMOVED
from tests.integration.cluster.store_files import flip_bit, store_of
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, cluster, free_ports, wait_log
from tests.support.remedies import refusal

OPEN = {rpcs.DESCRIBE.path, rpcs.REJOIN.path, rpcs.VOUCH.path}
CLOSED = sorted({rpc.path for rpc in rpcs.ALL} - OPEN)
FIRST_VALUE = peer_pb2.ValueRequest(revision=2).SerializeToString()


class Caller:
    """Calls a peer port with what that port says about itself."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.channel = channel
        self.identity = peer_pb2.Description.FromString(channel.unary_unary(rpcs.DESCRIBE.path)(b"")).identity

    def claims(self, sender: int) -> tuple[tuple[str, str], ...]:
        own = self.identity
        return PeerAuthenticator(own.cluster_id, sender, lambda: own.history).metadata(own.member_id)

    def call(self, sender: int, path: str, request: bytes = b"") -> bytes | str:
        """Return the response, or the text of the refusal."""
        try:
            return self.channel.unary_unary(path)(request, timeout=CALL_SECONDS, metadata=self.claims(sender))
        except grpc.RpcError as error:
            return error.details()


@contextlib.contextmanager
def calling(member: Process) -> Iterator[Caller]:
    with grpc.insecure_channel(member.peer_url.removeprefix("http://")) as channel:
        yield Caller(channel)


def test_a_sole_member_serves_only_the_members_that_are_added(tmp_path):
    """Guarantees: separate-peers."""
    with cluster(tmp_path, 1) as sole, sole.client() as client, calling(sole.members[0]) as caller:
        client.put("key", "value")
        assert {path: caller.call(0xB, path) for path in CLOSED} == dict.fromkeys(CLOSED, ALONE)
        assert caller.call(0xB, rpcs.READ_VALUE.path, FIRST_VALUE) == ALONE
        assert peer_pb2.Description.FromString(caller.call(0xB, rpcs.DESCRIBE.path)).identity == caller.identity
        own = caller.identity.member_id
        assert "has called itself" in caller.call(own, rpcs.READ_VALUE.path, FIRST_VALUE)

        learner = client.admin.add_member([f"http://127.0.0.1:{free_ports(1)[0]}"], learner=True).id
        assert b"value" in caller.call(learner, rpcs.READ_VALUE.path, FIRST_VALUE)
        client.admin.remove_member(learner)
        assert {path: caller.call(learner, path) for path in CLOSED} == dict.fromkeys(CLOSED, REMOVED)
        assert caller.call(0xB, rpcs.READ_VALUE.path, FIRST_VALUE) == ALONE


@pytest.mark.parametrize("is_removed", [True, False])
def test_an_open_stream_writes_nothing_after_the_last_removal(tmp_path, is_removed):
    """Guarantees: separate-peers."""
    with cluster(tmp_path, 1) as sole, sole.client() as client, calling(sole.members[0]) as caller:
        learner = client.admin.add_member([f"http://127.0.0.1:{free_ports(1)[0]}"], learner=True).id
        sender, batches = learner if is_removed else 0xB, queue.SimpleQueue()

        def forward(key: bytes) -> None:
            proposal = log_pb2.Proposal(put=rpc_pb2.PutRequest(key=key))
            data = log_pb2.Batch(proposals=[proposal]).SerializeToString()
            batches.put(codec.encode_framed(Propose(sender, caller.identity.member_id, 0, (data,))))

        open_stream = caller.channel.stream_unary(rpcs.MESSAGES.path).future
        stream = open_stream(iter(batches.get, None), timeout=CALL_SECONDS, metadata=caller.claims(sender))
        try:
            forward(b"before")
            until(lambda: client.get("before"), "the forwarded write is applied")
            client.admin.remove_member(learner)
            forward(b"after")
            error = stream.exception()
        finally:
            batches.put(None)
        assert (error and error.details()) == (REMOVED if is_removed else None)
        assert client.get("after") is None


def test_a_copy_from_before_the_cluster_grew_stops_when_the_leader_calls(tmp_path):
    with Cluster(tmp_path, 1) as grown:
        grown.start()
        (first,) = grown.members
        with first.paused():
            shutil.copytree(first.data, tmp_path / "copy")
        grown.add_member()
        grown.add_member()
        first.stop()
        shutil.rmtree(first.data)
        shutil.move(tmp_path / "copy", first.data)
        first.start()
        assert first.wait() != 0
        wait_log(first, "conflicting histories: this member has no other member, but member")


def test_a_member_that_is_alone_again_begins_no_repair(tmp_path) -> None:
    """A repair would give its entries to any caller that announces a URL."""
    with cluster(tmp_path, 1) as one:
        (member,) = one.members
        with member.client() as client:
            client.admin.remove_member(client.admin.add_member("http://127.0.0.1:1", learner=True).id)
        member.stop()
        flip_bit(store_of(member) / "manifest", 30)
        assert "In a cluster of one, restore a backup" in refusal(member)
