"""Says in one line what a member is doing or waiting for, and reports it for `systemctl status`."""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.server.member.states import CurrentState, State
from raftkv.system import systemd

logger = logging.getLogger("raftkv")

NOTIFY_RETRY_SECONDS = 0.2
"""Pause after a notification has not reached systemd."""


def describe(current: CurrentState, replica: Replica, *, ready: bool) -> str:
    """Return the activity of a member with a replica. `ready` is whether it has caught up since its start."""
    state, node, components = current.state, replica.node, replica.components
    members = {one.ID: one for one in replica.state.membership.members}

    def name(member: NodeId) -> str:
        return members[member].name or f"{member:x}" if member in members else f"{member:x}"

    def listed(ids: Iterable[NodeId]) -> str:
        return ", ".join(sorted(" at ".join([name(one), *members[one].peerURLs[:1]]) for one in ids if one in members))

    if state is State.SUPERSEDED and (successor := replica.api.standing.successor):
        return f"serving no keys or leases, because its history is superseded by {successor.history}"
    if not node.leader:
        voters = node.conf_state.voters
        missing = {one for one in voters if one != node.id and not components.environment.is_connected(one)}
        goal = "an election" if node.conf_state.has_quorum({*voters} - missing) else "a quorum"
        parts = [f"waiting for {goal}: {len(voters) - len(missing)} of {len(voters)} voters can be reached"]
        if missing:
            parts.append(f"no connection to {listed(missing)}")
        if node.recovering:
            parts.append("this member's log is recovering, so the election may need every voter")
        return "; ".join(parts)
    if state is State.DRAINING:
        return f"{'draining clients' if current.outage else 'not ready'}, because {current.unready}"
    if state in (State.JOINING, State.CATCHING_UP) or not ready:
        return f"catching up with the leader {name(node.leader)}"
    if node.leader == node.id:
        return "serving as the leader"
    return f"serving as a {'learner' if replica.api.status.learner else 'follower'}; the leader is {name(node.leader)}"


@contextlib.asynccontextmanager
async def reporting_to_systemd(
    status: Callable[[], tuple[str, bool]], until: Callable[[Callable[[], bool]], Awaitable[None]]
) -> AsyncIterator[None]:
    """Tell systemd what the member is doing, and when it is ready, so that a rolling restart can go on.

    `status` returns the activity and the readiness, and `until` waits for a condition on them.
    """
    if not systemd.expects_notifications():
        yield
        return
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    shown: tuple[str, bool] | None = None

    def has_changed() -> bool:
        return status() != shown

    async def report() -> None:
        nonlocal shown
        failing = False
        while True:
            last = ended.done()
            if has_changed():
                activity, ready = status()
                try:
                    await asyncio.to_thread(systemd.notify, activity, ready=ready)
                    shown, failing = (activity, ready), False
                except OSError as error:
                    if not failing:
                        logger.warning(
                            "cannot notify systemd at NOTIFY_SOCKET=%s: %s", os.environ["NOTIFY_SOCKET"], error
                        )
                    failing = True
            if last:
                return
            due = asyncio.ensure_future(asyncio.sleep(NOTIFY_RETRY_SECONDS) if failing else until(has_changed))
            await asyncio.wait((due, ended), return_when=asyncio.FIRST_COMPLETED)
            due.cancel()

    reporting = asyncio.ensure_future(report())
    try:
        yield
    finally:
        # systemd keeps showing the last status after the exit.
        ended.set_result(None)
        await reporting
