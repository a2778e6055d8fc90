"""What a member proposes about itself after each start.

In this order: the ID of a restored history, its own attributes, and its confirmation of each higher cluster version.
"""

import asyncio
import logging
from functools import partial

from raftkv.pb import log_pb2
from raftkv.protocol import cluster_version
from raftkv.protocol.status import StatusError
from raftkv.replica.replica import Replica
from raftkv.server.config import Config
from raftkv.store.auth import MEMBER

logger = logging.getLogger(__name__)

CONFIRM_SECONDS = 0.5
"""Shortest time between two proposals that confirm a cluster version."""
PUBLISH_RETRY_SECONDS = 1.0


def _above_base(number: int) -> int:
    """Return a cluster version as log entries carry it: 0 stands for the base version."""
    return 0 if number == cluster_version.BASE_VERSION else number


async def _agree_on_history(replica: Replica) -> None:
    """Let a restored member propose candidates until the winner is durable in its log's identity."""
    founding = replica.components.founding
    while founding.delays_name:
        await replica.api.leadership.wait()
        try:
            # Once the winner is known, the proposal is empty. Its entry follows the identity to the disk.
            attributes = log_pb2.MemberAttributes(history=founding.candidate())
            await replica.api.consensus.propose("member_attributes", attributes.SerializeToString())
        except StatusError as error:
            logger.warning("could not agree on the ID of the restored history yet: %s", error.message)
            await asyncio.sleep(PUBLISH_RETRY_SECONDS)
        else:
            await replica.until(partial(_is_durable, replica, replica.state.index))


def _is_durable(replica: Replica, index: int) -> bool:
    return replica.node.log.durable >= index


async def publish(config: Config, replica: Replica, version: str = "") -> None:
    """Publish this member's name, client URLs, release and cluster version: retry until they have been applied."""
    await _agree_on_history(replica)
    attributes = log_pb2.MemberAttributes(
        member_id=replica.node.id,
        name=config.name,
        client_urls=config.advertise_client_urls,
        version=version,
        history=replica.components.founding.candidate(),
        cluster_version=_above_base(cluster_version.SUPPORTED_VERSION),
    )
    while True:
        await replica.api.leadership.wait()
        try:
            await replica.api.consensus.propose("member_attributes", attributes.SerializeToString())
        except StatusError as error:
            logger.warning("could not publish this member's name yet: %s", error.message)
            await asyncio.sleep(PUBLISH_RETRY_SECONDS)
        else:
            return


async def confirm_cluster_versions(replica: Replica) -> None:
    """Propose this member's confirmation of each higher cluster version that all members have published.

    Call this after `publish`. It returns once the highest version that this release supports is in force.
    """
    member, state = replica.node.id, replica.state
    versions = state.membership.versions

    def is_done() -> bool:
        return versions.in_force >= cluster_version.SUPPORTED_VERSION

    def is_awaited() -> bool:
        # Never confirm a version that this release lacks. After a downgrade, the log may still apply a higher version
        # that this member published before it restarted.
        return versions.awaits(member, state.term) and versions.offered <= cluster_version.SUPPORTED_VERSION

    while True:
        await replica.until(lambda: is_done() or is_awaited(), lazy=True)
        if is_done():
            return
        confirmation = log_pb2.ClusterVersionConfirmation(member_id=member, cluster_version=versions.offered)
        try:
            await replica.api.consensus.propose(
                "cluster_version_confirmation", confirmation.SerializeToString(), MEMBER
            )
        except StatusError as error:
            logger.info("could not confirm cluster version %d yet: %s", confirmation.cluster_version, error.message)
        await asyncio.sleep(CONFIRM_SECONDS)
