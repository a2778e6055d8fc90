"""raftkvpb.Backup: tells `raftctl revert` which timeline of an archive is this cluster's. etcd has no such service."""

from raftkv.pb.backup_pb2 import TimelineResponse
from raftkv.pb.log_pb2 import TimelineMarker
from raftkv.replica.api import ReplicaApi
from raftkv.replica.state.state_machine import TIMELINE_MARKER
from raftkv.server.api.messages import encode
from raftkv.transport.grpc import Context


class BackupService:
    """Timeline."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica

    async def timeline(self, request: bytes, context: Context) -> list[bytes]:
        """Return the cluster's timeline. It is replicated state, so this member needs no --backup-url."""
        replica = self._replica
        await replica.consensus.linearizable()
        marker = TimelineMarker.FromString(replica.state.store.get_meta(TIMELINE_MARKER) or b"")
        response = TimelineResponse(
            timeline=marker.timeline,
            url=marker.url,
            parent=marker.ancestry.parent,
            parent_revision=marker.ancestry.revision,
            last_index=None if marker.term == replica.status.term else marker.index,
        )
        return encode(replica, response)
