"""Applies the `peers` of an embedded member to its cluster."""

import contextlib
from collections.abc import Collection, Mapping

from raftkv import errors
from raftkv.client import Client, ClientError
from raftkv.client.reconcile import attempts
from raftkv.embed._attachment import EmbedError
from raftkv.embed._log import logger
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileStep
from raftkv.pb.rpc_pb2 import Member
from raftkv.system.clocks import real_monotonic


def apply_peers(client: Client, urls: Mapping[str, str], remove: Collection[str], timeout: float) -> None:
    """Change the members, as `EmbeddedMember.reconcile` describes.

    Args:
        client: a client of the local member.
        urls: the peer URL of each wanted member, by name.
        remove: the members that may be removed.
        timeout: the time limit (seconds).
    """
    deadline = real_monotonic() + timeout
    members = [Member(name=name, peerURLs=[url]) for name, url in urls.items()]
    while True:
        request = ReconcileRequest(members=members, allow_removal=True, dry_run=True)
        lost = _run(client, request, deadline)
        leaving = [step.member for step in request.expected if step.action == ReconcileStep.REMOVE]
        names = [one.name or one.peerURLs[0] for one in leaving]
        if not {*names} <= {*remove}:
            raise EmbedError(f"peers omits {', '.join(names)}: use the current list, or pass remove={names}")
        if request.expected and not lost:
            request.dry_run = False
            lost = _run(client, request, deadline)
        if not lost:
            return
        _remove_lost(client, lost, remove)


def _remove_lost(client: Client, lost: list[Member], remove: Collection[str]) -> None:
    """Remove members whose successors wait at other addresses, so that the next plan adds those."""
    for one in lost:
        if one.name not in remove:
            raise EmbedError(
                f"{one.name} does not answer at {one.peerURLs[0]}, and has no data at its address in peers: "
                f"to replace it, pass remove={sorted({*remove, *(other.name for other in lost)})}. "
                "To move it, start it there with its data"
            )
    for one in lost:
        logger.warning("removing the old member %s (%x), which a copy without data replaces", one.name, one.ID)
        with contextlib.suppress(errors.MemberNotFound):
            client.admin.remove_member(one.ID)


def _run(client: Client, request: ReconcileRequest, deadline: float) -> list[Member]:
    """Take the steps of a request. Stop early if members must be replaced, and return those."""
    reported = ""
    for outcome in attempts(client, request):
        if not isinstance(outcome, ClientError) and outcome.lost:
            return list(outcome.lost)
        obstacle = str(outcome) if isinstance(outcome, ClientError) else outcome.obstacle
        if obstacle and real_monotonic() >= deadline:
            raise TimeoutError(f"the members do not match peers yet: {obstacle}. Call reconcile again to continue")
        if obstacle and obstacle != reported:
            logger.warning("reconcile is waiting: %s", obstacle)
        reported = obstacle
    return []
