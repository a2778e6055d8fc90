"""Ranks several endpoints, for a command that reads the whole store of one member."""

from concurrent.futures import ThreadPoolExecutor, as_completed

from raftctl.session import session
from raftkv.client import Client, ClientError, Status, rpcs
from raftkv.pb.rpc_pb2 import MemberListRequest


def best_members() -> dict[str, str]:
    """Return the names of the members to read from, by endpoint, the best one first.

    The first member to serve a linearizable read is the only one. Without a quorum, all that respond are ranked by
    how much they have applied.

    Raises:
        ClientError: no member responds.
    """
    endpoints = session().endpoints
    # The client is closed first, which ends the calls to members that hang.
    with ThreadPoolExecutor(len(endpoints)) as pool, session().client() as client:
        calls = {pool.submit(_examine, client, endpoint): endpoint for endpoint in endpoints}
        statuses = {}
        for call in as_completed(calls):
            if call.exception() is None:
                status, current = call.result()
                if current:
                    statuses = {calls[call]: status}
                    break
                statuses[calls[call]] = status
        if not statuses:
            # This raises the first endpoint's error.
            next(iter(calls)).result()
        ranked = sorted(statuses, key=lambda one: -statuses[one].raft_applied_index)
        members = client.call(rpcs.MEMBER_LIST, MemberListRequest(), endpoint=ranked[0]).members
    names = {one.ID: one.name for one in members}
    return {one: names.get(statuses[one].member_id) or f"{statuses[one].member_id:x}" for one in ranked}


def _examine(client: Client, endpoint: str) -> tuple[Status, bool]:
    """Return the status of a member, and whether a quorum confirms that it is up to date."""
    status = client.admin.status(endpoint)
    try:
        client.admin.health(endpoint)
    except ClientError:
        return status, False
    return status, True
