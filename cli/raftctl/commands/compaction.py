"""compaction."""

import click

from raftctl import golang
from raftctl.failure import Failure
from raftctl.flags import Command, switch
from raftctl.progress import waiting
from raftctl.session import session
from raftkv.client.rpcs import COMPACT
from raftkv.pb import rpc_pb2


@click.command("compaction", cls=Command, arguments="REVISION")
@switch("--physical", help="Wait until the member has removed the history from its store.")
def compaction(revision: str, *, physical: bool) -> None:
    """Compact the history up to REVISION.

    Superseded versions of keys are discarded, and reads of earlier revisions fail. Current values are kept.

    \b
    Example:
      raftctl compaction 1234
    """
    try:
        number = golang.parse_int(revision)
    except ValueError as error:
        raise Failure(f"REVISION: {error}") from error
    with session().client() as client, waiting(f"compacting to revision {number}"):
        # Send the raw RPC, so that a negative revision reaches the server, as it does with etcdctl.
        client.call(COMPACT, rpc_pb2.CompactionRequest(revision=number, physical=physical))
    print(f"compacted revision {number}")
