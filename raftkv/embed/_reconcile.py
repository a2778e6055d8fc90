"""Applies the `peers` of an embedded member to its cluster."""

from collections.abc import Collection, Mapping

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
    request = ReconcileRequest(members=members, allow_removal=True, dry_run=True)
    _run(client, request, deadline)
    leaving = [step.member for step in request.expected if step.action == ReconcileStep.REMOVE]
    names = [one.name or one.peerURLs[0] for one in leaving]
    if not {*names} <= {*remove}:
        raise EmbedError(f"peers omits {', '.join(names)}: use the current list, or pass remove={names}")
    if request.expected:
        request.dry_run = False
        _run(client, request, deadline)


def _run(client: Client, request: ReconcileRequest, deadline: float) -> None:
    reported = ""
    for outcome in attempts(client, request):
        obstacle = str(outcome) if isinstance(outcome, ClientError) else outcome.obstacle
        if obstacle and real_monotonic() >= deadline:
            raise TimeoutError(f"the members do not match peers yet: {obstacle}. Call reconcile again to continue")
        if obstacle and obstacle != reported:
            logger.warning("reconcile is waiting: %s", obstacle)
        reported = obstacle
