"""Members and maintenance: etcd's services Cluster and Maintenance, and compaction."""

import contextlib
import errno
import hashlib
import math
import os
import time
from collections.abc import Callable, Iterable
from typing import IO

from google.protobuf.message import Message

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.runtime import run_blocking
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.cluster import Alarm, AlarmKind, KeyHash, Member, Snapshot, Status
from raftkv.client._core.operations import not_negative
from raftkv.client._core.tls import File
from raftkv.client.errors import Unavailable
from raftkv.client.rpcs import Rpc
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code
from raftkv.system import files

_KEPT = (
    "the member could not confirm that its snapshot has every acknowledged write, so the existing file was kept. "
    "Save the snapshot from another member, or under a new name"
)


class AsyncAdmin:
    """The administration of a cluster: `client.admin`. `AsyncClient` describes timeouts and the common errors.

    Methods with an `endpoint` concern the member at that endpoint; None: any member that responds.
    """

    def __init__(self, session: AsyncSession) -> None:
        self._session = session

    async def members(self, *, linearizable: bool = False, timeout: float | None = None) -> list[Member]:
        """Return the members, as known to the member that responds or, if `linearizable`, to the cluster.

        etcd RPC: `Cluster.MemberList`.

        Example:
            urls = {member.name: member.client_urls for member in await client.admin.members()}
        """
        rpc = rpcs.LINEARIZABLE_MEMBER_LIST if linearizable else rpcs.MEMBER_LIST
        response = await self._call(rpc, pb.MemberListRequest(linearizable=linearizable), timeout)
        return [Member.of(member) for member in response.members]

    async def add_member(
        self, peer_urls: str | Iterable[str], *, learner: bool = False, timeout: float | None = None
    ) -> Member:
        """Add a member with these peer URLs, as a voter or as a learner, and return it.

        etcd RPC: `Cluster.MemberAdd`.

        Raises:
            MemberBadURLs: the URLs are missing or malformed.
            PeerURLExist: another member has one of the URLs.
            MemberExist: the ID that the server chose is taken.
            TooManyLearners: the cluster has as many learners as `--max-learners` allows.
            MemberNotEnoughStarted: too few voters have started to form a quorum after the change.
            Unhealthy: too few voters are reachable to make the change safely.

        Example:
            new = await client.admin.add_member(["http://127.0.0.1:12380"], learner=True)
            print(new.is_learner)  # True
        """
        request = pb.MemberAddRequest(peerURLs=_urls(peer_urls), isLearner=learner)
        return Member.of((await self._call(rpcs.MEMBER_ADD, request, timeout)).member)

    async def remove_member(self, member_id: int, *, timeout: float | None = None) -> None:
        """Remove a member permanently.

        etcd RPC: `Cluster.MemberRemove`.

        Raises:
            MemberNotFound: no member has this ID.
            MemberNotEnoughStarted: too few voters have started to form a quorum after the change.
            Unhealthy: too few voters are reachable to make the change safely.

        Example:
            new = await client.admin.add_member(["http://127.0.0.1:12380"], learner=True)
            await client.admin.remove_member(new.id)
        """
        await self._call(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member_id), timeout)

    async def update_member(
        self, member_id: int, peer_urls: str | Iterable[str], *, timeout: float | None = None
    ) -> None:
        """Change the peer URLs of a member.

        etcd RPC: `Cluster.MemberUpdate`.

        Raises:
            MemberNotFound: no member has this ID.
            MemberBadURLs: the URLs are missing or malformed.
            PeerURLExist: another member has one of the URLs.

        Example:
            new = await client.admin.add_member(["http://127.0.0.1:12380"], learner=True)
            await client.admin.update_member(new.id, ["http://127.0.0.1:12381"])
        """
        await self._call(rpcs.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=member_id, peerURLs=_urls(peer_urls)), timeout)

    async def promote_member(self, member_id: int, *, timeout: float | None = None) -> None:
        """Make a learner a voter.

        etcd RPC: `Cluster.MemberPromote`.

        Raises:
            LearnerNotReady: it has not caught up with the leader yet.
            MemberNotFound: no member has this ID.
            MemberNotLearner: it is already a voter.
            MemberNotEnoughStarted: too few voters have started to form a quorum after the change.
            Unhealthy: too few voters are reachable to make the change safely.

        Example:
            learners = [one for one in await client.admin.members() if one.is_learner]
            await client.admin.promote_member(learners[0].id)
        """
        await self._call(rpcs.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=member_id), timeout)

    async def move_leader(self, member_id: int, *, timeout: float | None = None) -> None:
        """Transfer the leadership to a voter.

        etcd RPC: `Maintenance.MoveLeader`.

        Raises:
            NotLeader: the leader is not among the endpoints of the client.
            BadLeaderTransferee: no voter has this ID.
            TimeoutLeaderTransfer: the member was not elected in time.

        Example:
            status = await client.admin.status()
            followers = [one for one in await client.admin.members() if one.id != status.leader_id]
            await client.admin.move_leader(followers[0].id)
        """
        await self._call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=member_id), timeout)

    async def status(self, endpoint: str | None = None, *, timeout: float | None = None) -> Status:
        """Return the state of a member.

        etcd RPC: `Maintenance.Status`.

        Example:
            status = await client.admin.status()
            print(status.is_leader, status.revision)  # True 1
        """
        return Status.of(await self._call(rpcs.STATUS, pb.StatusRequest(), timeout, endpoint))

    async def health(self, endpoint: str | None = None, *, timeout: float | None = None) -> float:
        """Return the seconds that a linearizable read takes. A read without permission counts as healthy.

        etcd RPC: `KV.Range`.

        Example:
            seconds = {one: await client.admin.health(one) for one in client.endpoints}
        """
        started = time.monotonic()
        with contextlib.suppress(errors.PermissionDenied):
            await self._call(rpcs.RANGE, pb.RangeRequest(key=b"health"), timeout, endpoint)
        return time.monotonic() - started

    async def compact(self, revision: int, *, physical: bool = False, timeout: float | None = None) -> None:
        """Discard the history before `revision`. With `physical`, wait until the member has removed it from disk.

        etcd RPC: `KV.Compact`.

        Raises:
            Compacted: `revision` has been compacted.
            FutureRev: `revision` is above the current revision.

        Example:
            revision = await client.put("colour", "red")
            await client.admin.compact(revision)
        """
        request = pb.CompactionRequest(revision=not_negative("revision", revision), physical=physical)
        await self._call(rpcs.COMPACT, request, timeout)

    async def defragment(self, endpoint: str | None = None, *, timeout: float | None = None) -> None:
        """Return the unused space of a store to the file system. Without `endpoint`, do so at each endpoint in turn.

        `timeout` applies to each member; None: no limit once it has responded, because a large store takes long.

        etcd RPCs: `Maintenance.Status`, then `Maintenance.Defragment`.

        Raises:
            NoSpace: the disk has no room to rewrite the store.

        Example:
            status = await client.admin.status()
            await client.admin.compact(status.revision, physical=True)
            await client.admin.defragment()
        """
        seconds = math.inf if timeout is None else timeout
        for target in [endpoint] if endpoint else self._session.connections.rotation.targets:
            await self.status(target, timeout=min(seconds, self._session.timeout))
            await self._call(rpcs.DEFRAGMENT, pb.DefragmentRequest(), seconds, target)

    async def alarms(self, *, timeout: float | None = None) -> list[Alarm]:
        """Return the active alarms.

        etcd RPC: `Maintenance.Alarm`.

        Example:
            print(await client.admin.alarms())  # []
        """
        response = await self._call(rpcs.ALARM_LIST, pb.AlarmRequest(), timeout)
        return [Alarm.of(alarm) for alarm in response.alarms]

    async def raise_alarm(self, member_id: int, kind: AlarmKind, *, timeout: float | None = None) -> None:
        """Activate an alarm for a member. NOSPACE refuses writes that need space, and CORRUPT refuses all writes.

        etcd RPC: `Maintenance.Alarm`.

        Example:
            status = await client.admin.status()
            await client.admin.raise_alarm(status.member_id, "NOSPACE")
            print([alarm.kind for alarm in await client.admin.disarm()])  # ['NOSPACE']
        """
        await self._call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm=kind), timeout)

    async def disarm(self, *, timeout: float | None = None) -> list[Alarm]:
        """Deactivate all alarms, and return them. `timeout` applies to each request.

        etcd RPC: `Maintenance.Alarm`.

        Example:
            status = await client.admin.status()
            await client.admin.raise_alarm(status.member_id, "NOSPACE")
            print([alarm.kind for alarm in await client.admin.disarm()])  # ['NOSPACE']
        """
        alarms = (await self._call(rpcs.ALARM_LIST, pb.AlarmRequest(), timeout)).alarms
        for alarm in alarms:
            request = pb.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
            await self._call(rpcs.ALARM, request, timeout)
        return [Alarm.of(alarm) for alarm in alarms]

    async def hash_keys(
        self, endpoint: str | None = None, *, revision: int = 0, timeout: float | None = None
    ) -> KeyHash:
        """Return the hash of a member's keys and their history up to `revision`; 0: the current one.

        etcd RPC: `Maintenance.HashKV`.

        Raises:
            Compacted: `revision` has been compacted.
            FutureRev: `revision` is above the current revision.

        Example:
            revision = await client.put("colour", "red")
            found = [await client.admin.hash_keys(one, revision=revision) for one in client.endpoints]
            print(len({one.hash for one in found}))  # 1
        """
        response = await self._call(rpcs.HASH_KV, pb.HashKVRequest(revision=revision), timeout, endpoint)
        return KeyHash(response.hash, response.hash_revision or response.header.revision, response.compact_revision)

    async def hash_store(self, endpoint: str | None = None, *, timeout: float | None = None) -> int:
        """Return a 32-bit hash of a member's store. raftkv and etcd compute it differently.

        etcd RPC: `Maintenance.Hash`.

        Example:
            hashes = {one: await client.admin.hash_store(one) for one in client.endpoints}
        """
        return (await self._call(rpcs.HASH, pb.HashRequest(), timeout, endpoint)).hash

    async def downgrade(self, version: str, *, validate_only: bool = False, timeout: float | None = None) -> str:
        """Prepare the cluster for a downgrade to `version`, or only check that. Return its current version.

        etcd RPC: `Maintenance.Downgrade`.

        Raises:
            WrongDowngradeVersionFormat: `version` is not a version number.
            InvalidDowngradeTargetVersion: the cluster cannot be downgraded to it. raftkv refuses every version.

        Example:
            try:
                await client.admin.downgrade("3.6.0", validate_only=True)
            except Refused:
                print("not possible")  # not possible
        """
        request = pb.DowngradeRequest(action="VALIDATE" if validate_only else "ENABLE", version=version)
        return (await self._call(rpcs.DOWNGRADE, request, timeout)).version

    async def cancel_downgrade(self, *, timeout: float | None = None) -> None:
        """Cancel a downgrade.

        etcd RPC: `Maintenance.Downgrade`.

        Raises:
            NoInflightDowngrade: no downgrade is in progress.

        Example:
            try:
                await client.admin.cancel_downgrade()
            except Refused:
                print("nothing to cancel")  # nothing to cancel
        """
        await self._call(rpcs.DOWNGRADE, pb.DowngradeRequest(action="CANCEL"), timeout)

    async def save_snapshot(
        self,
        path: File | IO[bytes],
        endpoint: str | None = None,
        *,
        progress: Callable[[int, int], None] | None = None,
        timeout: float | None = None,
    ) -> Snapshot:
        """Save the store of a member. The file is replaced only after the snapshot has been verified and synced.

        A member of raftkv marks its snapshot as unconfirmed if it has no quorum, or its history is superseded. Such a
        snapshot never replaces a file. It is saved under a new name or to an open file, with `may_be_stale` set.

        etcd RPC: `Maintenance.Snapshot`.

        Args:
            path: the file to write. An open binary file receives the bytes at once, before they are verified.
            endpoint: the member to ask; None: any that responds.
            progress: called with the bytes received so far and the expected total.
            timeout: the time limit of the transfer in seconds; None: no limit.

        Raises:
            Unavailable: the member has not caught up, the transfer broke off, or the checksum does not match.
            FileExistsError: the snapshot is unconfirmed, and `path` exists. That file is unchanged.
            OSError: the file cannot be written.

        Example:
            snapshot = await client.admin.save_snapshot("backup.db")
            print(snapshot.size > 0)  # True
        """
        if not isinstance(path, str | os.PathLike):
            return await self._receive(path, endpoint, progress, timeout)
        try:
            with contextlib.ExitStack() as stack:
                file = stack.enter_context(files.replacing(path, may_replace=lambda: not snapshot.may_be_stale))
                snapshot: Snapshot = await self._receive(file, endpoint, progress, timeout)
                await run_blocking(stack.close)
        except FileExistsError:
            raise FileExistsError(errno.EEXIST, _KEPT, os.fspath(path)) from None
        return snapshot

    async def _receive(
        self, file: IO[bytes], endpoint: str | None, progress: Callable[[int, int], None] | None, timeout: float | None
    ) -> Snapshot:
        digest, last, size = hashlib.sha256(), pb.SnapshotResponse(), 0
        chunks = self._session.connections.call_stream(rpcs.SNAPSHOT, pb.SnapshotRequest(), timeout, endpoint)
        # Use `finally`, not `with`, for the same reason as in `Connections.call_stream`.
        try:
            async for chunk in chunks:
                # The last chunk is the checksum of the others.
                digest.update(last.blob)
                last = chunk
                file.write(chunk.blob)
                size += len(chunk.blob)
                if progress is not None:
                    progress(size, size + chunk.remaining_bytes)
        finally:
            await chunks.aclose()
        if last.blob != digest.digest():
            raise Unavailable(Code.DATA_LOSS, "the snapshot does not match its SHA-256 checksum: save it again")
        return Snapshot(size, last.version, may_be_stale=last.HasField("header"))

    async def _call[Q: Message, A: Message](
        self, rpc: Rpc[Q, A], request: Q, timeout: float | None, endpoint: str | None = None
    ) -> A:
        return await self._session.connections.call(rpc, request, timeout, endpoint)


def _urls(urls: str | Iterable[str]) -> Iterable[str]:
    return urls.split(",") if isinstance(urls, str) else urls
