"""etcdserverpb.Maintenance: the status of this member, alarms, snapshots, hashes and defragmentation."""

import contextlib
import hashlib
import logging
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator
from functools import partial

from raftkv import ETCD_API_VERSION, errors
from raftkv.backup.snapshot.etcd_writer import etcd_database
from raftkv.load.memory import Holding
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.messages import decode, encode
from raftkv.server.interceptors.access import caller
from raftkv.store.auth.permissions import ROOT
from raftkv.store.engine.segment_file import in_chunks
from raftkv.transport.grpc import Context

logger = logging.getLogger(__name__)

_VERSION = re.compile(r"[0-9]+\.[0-9]+(\.[0-9]+(-[0-9A-Za-z.-]*)?(\+[0-9A-Za-z.-]*)?)?")
"""The versions that etcd accepts: semantic versions, or only major and minor."""
SNAPSHOT_BYTES = 16 << 20
"""Memory of one call of Snapshot, which buffers several `READ_BYTES`."""
READ_BYTES = 4 << 20
"""Bytes of a snapshot that a thread encodes at a time.

Chunks are large because each takes two event loop iterations, which are long on a busy member.
"""
BLOB_BYTES = 32 << 10
"""Size of the data in one SnapshotResponse."""


def _snapshot_response(remaining_bytes: int, blob: bytes) -> bytes:
    response = rpc_pb2.SnapshotResponse(remaining_bytes=remaining_bytes, blob=blob, version=ETCD_API_VERSION)
    return response.SerializeToString()


class MaintenanceService:
    """Alarm, Status, Defragment, Hash, HashKV, Snapshot, MoveLeader and Downgrade."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica
        self._snapshots = 0

    async def alarm(self, request: bytes, context: Context) -> list[bytes]:
        """List, raise or disarm alarms."""
        replica, wanted = self._replica, decode(rpc_pb2.AlarmRequest, request)
        if wanted.action != wanted.GET or not replica.state.auth.enabled:
            return await replica.proposal_check.propose("alarm", request, context.caller, 0, context.phases)
        # Health checks list the alarms, often as a user without permissions, whose use of the log is limited.
        await replica.consensus.linearizable()
        replica.state.auth.check_user(caller(context))
        return encode(replica, rpc_pb2.AlarmResponse(alarms=replica.state.alarms.get(wanted.alarm)))

    async def status(self, request: bytes, context: Context) -> list[bytes]:
        """Return the state of this member, without contacting others."""
        replica = self._replica
        status = replica.status
        store = replica.state.store
        response = rpc_pb2.StatusResponse(
            version=ETCD_API_VERSION,
            dbSize=store.used_bytes + store.backend.dead_bytes,
            leader=status.leader,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=replica.state.index,
            errors=[*([] if status.leader else [errors.NoLeader.TEXT]), *replica.state.alarms.texts()],
            dbSizeInUse=store.used_bytes,
            isLearner=status.learner,
            dbSizeQuota=replica.quota.bytes,
            storageVersion=ETCD_API_VERSION,
            downgradeInfo=rpc_pb2.DowngradeInfo(),
        )
        return encode(replica, response)

    async def defragment(self, request: bytes, context: Context) -> bytes:
        """Release the space of all compacted history to the file system. As in etcd, the response has no header.

        Raises:
            StatusError: UNKNOWN, if the disk fails or is full.
        """
        try:
            await self._replica.maintenance.defragment()
        except OSError as error:
            raise StatusError(
                Code.UNKNOWN, f"raftkv: cannot defragment the store: {error.strerror or error}"
            ) from error
        return b""

    async def downgrade(self, request: bytes, context: Context) -> bytes:
        """Refuse the request with etcd's errors: there is no older version of raftkv to downgrade to."""
        wanted = decode(rpc_pb2.DowngradeRequest, request)
        if wanted.action == rpc_pb2.DowngradeRequest.CANCEL:
            raise errors.NoInflightDowngrade
        if not _VERSION.fullmatch(wanted.version):
            raise errors.WrongDowngradeVersionFormat
        raise errors.InvalidDowngradeTargetVersion

    async def hash(self, request: bytes, context: Context) -> list[bytes]:
        """Return the hash of the whole history."""
        found = await self._replica.maintenance.hash(0)
        return encode(self._replica, rpc_pb2.HashResponse(hash=found.hash))

    async def hash_kv(self, request: bytes, context: Context) -> list[bytes]:
        """Return the hash of the history up to a revision, as etcd computes it."""
        replica = self._replica
        found = await replica.maintenance.etcd_hash(decode(rpc_pb2.HashKVRequest, request).revision)
        response = rpc_pb2.HashKVResponse(
            hash=found.crc, compact_revision=found.compacted_revision, hash_revision=found.revision
        )
        return encode(replica, response)

    async def _catch_up(self) -> bool:
        """Wait until every write that was acknowledged so far has been applied here.

        Return False if no quorum confirms that in time.

        Raises:
            StatusError: UNAVAILABLE, if there is a quorum, but this member does not receive its entries.
        """
        try:
            await self._replica.leadership.wait(indefinitely=False)
            await self._replica.consensus.linearizable()
        except (errors.NoLeader, errors.Timeout) as error:
            if self._replica.consensus.behind_leader:
                # Refuse to send stale data. A full disk can keep this member behind for days, during which a backup job
                # would replace every good file with a stale one.
                text = "raftkv: this member lacks acknowledged writes: save the snapshot from another member"
                raise StatusError(Code.UNAVAILABLE, text) from error
            logger.warning("sending a backup that may lack acknowledged writes: %s", error.message)
            return False
        return True

    async def snapshot(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Send the current store as an etcd database, followed by its SHA-256.

        The store is also sent without a quorum, and if its history is superseded, because a backup is the way to
        recover from these states. Only then do the responses have a header, which marks the snapshot as unconfirmed.

        Raises:
            Overloaded: other snapshots are being sent, and memory stays short.
            PermissionDenied: the caller has lost the role root since the call began.
            StatusError: ABORTED if the caller does not read, and a full disk needs the space of the files.
        """
        memory, auth = self._replica.memory, self._replica.state.auth
        # One backup always works.
        await context.account.wait_until(
            lambda: not self._snapshots or memory.has_room(SNAPSHOT_BYTES),
            SNAPSHOT_BYTES,
            "snapshots are being sent for this member's memory limit",
        )
        self._snapshots += 1
        buffers = Holding(memory)
        buffers.resize(SNAPSHOT_BYTES)
        try:
            async with contextlib.aclosing(self._snapshot_responses(context)) as responses:
                async for response in responses:
                    if auth.enabled and not auth.has_role(caller(context).user, ROOT):
                        raise errors.PermissionDenied
                    yield response
        finally:
            self._snapshots -= 1
            buffers.resize(0)

    async def _snapshot_responses(self, context: Context) -> AsyncGenerator[bytes]:
        replica = self._replica
        maintenance = replica.maintenance
        started = time.perf_counter()
        # The quorum of a superseded history knows nothing of the writes that its successor has acknowledged.
        confirmed = await self._catch_up() and not replica.standing.successor
        header = b"" if confirmed else replica.status.header()
        view = await maintenance.settled_view()
        digest = hashlib.sha256()

        def read() -> bytes:
            data = next(chunks, b"")
            digest.update(data)
            return data

        with maintenance.space.reading("client's snapshot", view.segments, context.cancel_scope) as reader:
            left, pages = await reader.during(maintenance.in_thread(partial(etcd_database, view)))
            chunks = in_chunks(pages, READ_BYTES)
            following = maintenance.in_thread(read)
            try:
                while data := await reader.during(following):
                    # The disk works while this chunk is sent.
                    following = maintenance.in_thread(read)
                    for start in range(0, len(data), BLOB_BYTES):
                        blob = data[start : start + BLOB_BYTES]
                        left -= len(blob)
                        yield header + _snapshot_response(left, blob)
                        reader.progressed()
            finally:
                if not following.cancel() and not following.cancelled():
                    # Retrieve any exception of the last read, so that asyncio does not log it as never retrieved.
                    following.exception()
        # The client may stall before the last response too.
        view.close()
        yield header + _snapshot_response(0, digest.digest())
        maintenance.timings.backup.observe(time.perf_counter() - started)

    async def move_leader(self, request: bytes, context: Context) -> bytes:
        """Transfer leadership to another member. As in etcd, the response has no header."""
        await self._replica.leadership.transfer(decode(rpc_pb2.MoveLeaderRequest, request).targetID)
        return b""
