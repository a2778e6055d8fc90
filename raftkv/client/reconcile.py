"""Changes the members of a raftkv cluster to those of a list, one step at a time."""

import time
from collections.abc import Iterator

from raftkv import errors
from raftkv.client._sync.client import Client
from raftkv.client.errors import ClientError, OutcomeUnknown, Unavailable
from raftkv.client.rpcs import Rpc
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileResponse
from raftkv.protocol.status import Code

# Not `repeatable`: a step may need several seconds, and the client would then assume that the member is frozen.
_RECONCILE = Rpc("/raftkvpb.Members/Reconcile", ReconcileRequest, ReconcileResponse)
_PAUSE_SECONDS = 0.25
"""Pause after a call that has changed nothing."""
_TEMPORARY = (Unavailable, OutcomeUnknown, errors.NoLeader, errors.NotSupportedForLearner)
_TEMPORARY_CODES = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED)


def attempts(client: Client, request: ReconcileRequest) -> Iterator[ReconcileResponse | ClientError]:
    """Yield the response or the temporary error of each call, until no step remains or a dry run has its response.

    `request.expected` is updated with the remaining steps, so that the leader refuses any others.

    Raises:
        ClientError: the request is refused for good. The code is UNIMPLEMENTED if the server is etcd.
    """
    while True:
        try:
            response = client.call(_RECONCILE, request)
        except ClientError as error:
            if not isinstance(error, _TEMPORARY) and error.code not in _TEMPORARY_CODES:
                raise
            yield error
        else:
            del request.expected[:]
            request.expected.extend(response.remaining)
            yield response
            if request.dry_run or not response.remaining:
                return
            if not response.obstacle:
                continue
        time.sleep(_PAUSE_SECONDS)
