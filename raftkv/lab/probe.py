"""Runs a member for the lab, and reports its Raft state to a Unix socket.

The etcd API shows neither candidates nor logs, and a member that is cut off sends no messages that would reveal them.
"""

import asyncio
import errno
import json
import os
import socket
import sys
from pathlib import Path

from raftkv.pb.rpc_pb2 import AlarmType
from raftkv.protocol.enum_names import enum_name
from raftkv.raft import EntryKind, RaftNode
from raftkv.server.config import StartError
from raftkv.server.config.flags import parse
from raftkv.server.member import MemberServer
from raftkv.server.member.states import State
from raftkv.system import sockets
from raftkv.system.logs import set_up

SOCKET_NAME = "reports"
"""Name of the socket, which is next to the data directory."""
SAMPLE_SECONDS = 0.02
"""Interval at which the Raft state is sampled. It is shorter than any role, which lasts a timeout or a round trip."""
REPORTED_ENTRIES = 32
"""Number of entries at the end of the log whose terms are reported."""
MAX_REPORT_BYTES = 64 << 10
_WITHOUT_REPLICA = (State.REPAIRING, State.REJOINING, State.WAITING)
_TIMED_ROLES = ("follower", "pre-candidate", "candidate")


def _role(node: RaftNode) -> str:
    if node.id in node.conf_state.voters:
        return node.role.value
    # A new member has yet to apply the entry that adds it.
    return "learner" if node.id in node.conf_state.learners else "non-member"


def _state(member: MemberServer) -> dict[str, object]:
    if member.state in _WITHOUT_REPLICA:
        return {"pid": os.getpid(), "role": "repairing", "damaged": True}
    node = member.replica.node
    log, alarms = node.log, member.replica.state.alarms.get()
    entries = log.slice(max(log.snapshot_index, log.last_index - REPORTED_ENTRIES) + 1, log.last_index + 1)
    return {
        "pid": os.getpid(),
        "id": f"{node.id:x}",
        "role": _role(node),
        "damaged": member.replica.state.store.backend.damage is not None,
        "alarms": [[f"{one.memberID:x}", enum_name(AlarmType.DESCRIPTOR, one.alarm)] for one in alarms],
        "timer": node.election_timer if _role(node) in _TIMED_ROLES else None,
        "term": node.term,
        "vote": f"{node.voted_for:x}",
        "voters": len(node.conf_state.voters),
        "members": [f"{one:x}" for one in node.conf_state.members()],
        "removed": [f"{one:x}" for one in member.replica.state.membership.removed],
        "auth": member.replica.state.auth.enabled,
        "commit": log.commit,
        "snapshot": log.snapshot_index,
        "last": log.last_index,
        "terms": [entry.term for entry in entries],
        "changes": [entry.index for entry in entries if entry.kind is EntryKind.CONF_CHANGE],
    }


async def _run() -> None:
    config = parse(sys.argv[1:], os.environ)
    set_up(config.log_level, config.log_format)
    member = MemberServer(config)
    started = False

    async def run() -> BaseException:
        nonlocal started
        await member.start()
        started = True
        return await member.wait_failed()

    # Start the member in the background, so that a repair during the start is reported too.
    failed = asyncio.ensure_future(run())
    reported, target = None, str(Path(config.data_dir).with_name(SOCKET_NAME))
    with socket.socket(sockets.unix_family(), socket.SOCK_DGRAM) as lab:
        lab.setblocking(False)
        # macOS would limit a report to 2 KiB.
        lab.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, MAX_REPORT_BYTES)
        while not failed.done():
            if (started or member.state in _WITHOUT_REPLICA) and (state := _state(member)) != reported:
                try:
                    lab.sendto(json.dumps(state).encode(), target)
                    reported = state
                except OSError as error:
                    # If the socket's queue is full (ENOBUFS on macOS), try again with the next sample.
                    if error.errno not in (errno.EAGAIN, errno.ENOBUFS):
                        raise
            await asyncio.wait([failed], timeout=SAMPLE_SECONDS)
    print(f"raftkv: stopped: {failed.result()}", file=sys.stderr, flush=True)
    # Exit without cleanup: after a failure, memory may be ahead of the disk, so nothing more may be sent or written.
    os._exit(1)


if __name__ == "__main__":
    try:
        asyncio.run(_run())
    except StartError as error:
        sys.exit(f"raftkv: {error}")
