"""Logins wait in a storm, and fail only in ways after which etcd's clients try again."""

import queue
from pathlib import Path

import grpc
import pytest

from raftkv import errors
from raftkv.client import Unavailable
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.overload import LOGIN_SUFFIX
from tests.support.programs.processes import STABLE_LEADER, cluster
from tests.support.users import CHEAP, PASSWORD, call, client_of, set_up

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
LOGIN = pb.AuthenticateRequest(name="ann", password=PASSWORD).SerializeToString()


def test_thousands_of_logins_at_once_succeed_while_other_clients_continue(tmp_path: Path) -> None:
    """With one bcrypt of the default cost for each, they would miss their deadline."""
    with cluster(tmp_path, 1, *STABLE_LEADER) as running:
        [member] = running.members
        with client_of(running) as client:
            set_up(client)
        with client_of(running, "root") as root, root.watch("k") as watch:
            with grpc.insecure_channel(member.endpoint) as channel:
                log_in = channel.unary_unary(AUTHENTICATE, response_deserializer=pb.AuthenticateResponse.FromString)
                logins = [log_in.future(LOGIN, timeout=90) for _ in range(3000)]
                root.put("k", "v")
                tokens = {login.result().token for login in logins}
            assert len(tokens) == len(logins)
            assert watch.wait(60)
        request = pb.RangeRequest(key=b"/ann/a").SerializeToString()
        assert call(member.endpoint, "/etcdserverpb.KV/Range", tokens.pop(), request)[0] is grpc.StatusCode.OK


def test_without_a_quorum_neither_a_login_nor_a_new_watcher_fails_for_good(tmp_path: Path) -> None:
    """etcd's Go client gives up a watch if its login fails with one of etcd's messages, or if it is rejected."""
    # The logins must arrive while the member still knows a leader. A follower notices the leader's death at once, but
    # the leader steps down only after an election timeout.
    with cluster(tmp_path, 3, *CHEAP, "--election-timeout", "5000") as running:
        member = running.leader()
        with client_of(running) as client:
            set_up(client)
        # After this login, the member has certainly applied the setup.
        assert call(member.endpoint, AUTHENTICATE, "", LOGIN)[0] is grpc.StatusCode.OK
        for other in running.serving_members(member):
            other.kill()
        requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        requests.put(pb.WatchRequest(create_request={"key": b"/ann/a"}).SerializeToString())
        with grpc.insecure_channel(member.endpoint) as channel, client_of(member, "ann") as ann:
            log_in = channel.unary_unary(AUTHENTICATE)
            logins = [log_in.future(LOGIN, 60, (("hasleader", required),)) for required in ("true", "false")]
            try:
                watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
                responses = watch(iter(requests.get, None), 60, (("token", "unknown.1000"),))
                with pytest.raises(grpc.RpcError) as ended:
                    next(responses)
            finally:
                requests.put(None)
            assert ended.value.code() is grpc.StatusCode.UNAVAILABLE  # type: ignore[attr-defined]
            for login in logins:
                assert login.code() is grpc.StatusCode.UNAVAILABLE
                assert login.details() == errors.Timeout.TEXT + LOGIN_SUFFIX
            with pytest.raises(Unavailable):
                ann.get("/ann/a", timeout=1)
