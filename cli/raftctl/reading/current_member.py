"""Chooses one of several endpoints, for a command that reads the whole store of one member."""

import sys
from concurrent.futures import ThreadPoolExecutor, as_completed

from raftctl.session import session
from raftkv.client import Client, ClientError, Status, rpcs
from raftkv.pb.rpc_pb2 import MemberListRequest


def current_endpoint() -> str:
    """Return the endpoint of a member that is up to date, and print its name to stderr.

    That is the first member to serve a linearizable read. Without a quorum, it is the one that has applied the most.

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
        endpoint = max(statuses, key=lambda one: statuses[one].raft_applied_index)
        print(
            f"Using the member {_name(client, endpoint, statuses[endpoint].member_id)} at {endpoint}", file=sys.stderr
        )
    return endpoint


def _examine(client: Client, endpoint: str) -> tuple[Status, bool]:
    """Return the status of a member, and whether a quorum confirms that it is up to date."""
    status = client.admin.status(endpoint)
    try:
        client.admin.health(endpoint)
    except ClientError:
        return status, False
    return status, True


def _name(client: Client, endpoint: str, member_id: int) -> str:
    members = client.call(rpcs.MEMBER_LIST, MemberListRequest(), endpoint=endpoint).members
    return next((one.name for one in members if member_id == one.ID and one.name), f"{member_id:x}")
