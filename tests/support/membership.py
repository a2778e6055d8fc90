"""Adds members to a running cluster, and waits until they serve."""

import contextlib
import time
from collections.abc import Callable

from raftkv.client import Client, ClientError, rpcs
from raftkv.pb import rpc_pb2
from tests.support.programs.processes import START_SECONDS, Cluster, Process

FAST = ("--heartbeat-interval", "50", "--election-timeout", "500")


def initial_cluster(members: list[rpc_pb2.Member], name: str) -> str:
    return ",".join(f"{member.name or name}={url}" for member in members for url in member.peerURLs)


def add(running: Cluster, client: Client, name: str, *, learner: bool = False) -> tuple[Process, int]:
    """Add a member, start it, and return its process and ID."""
    member = running.new_member(name)
    answer = client.call(rpcs.MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=learner))
    member.set_flag("--initial-cluster", initial_cluster(list(answer.members), name))
    member.start()
    return member, answer.member.ID


def served(client: Client, count: int) -> bool:
    with contextlib.suppress(ClientError):
        return client.range(prefix="key-", serializable=True).count == count
    return False


def when_accepted(change: Callable[[], object], *temporary: str) -> None:
    """Make a change as soon as the cluster no longer rejects it with one of these temporary errors."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            change()
            return
        except ClientError as error:
            if not any(words in str(error) for words in temporary) or time.monotonic() > deadline:
                raise
            time.sleep(0.05)
