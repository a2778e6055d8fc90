"""Writes a store in the database format of etcd 3.7: keys, history, leases, users, roles, members and alarms.

The result is what `etcdctl snapshot save` gets from etcd, except for the SHA-256 at its end. `etcd_file` describes and
reads the buckets for keys, leases and authentication. The other buckets are:

    alarm            etcdserverpb.AlarmMember, as a key without a value
    cluster          clusterVersion -> text
    members          id as 16 hexadecimal digits -> JSON
    members_removed  id as 16 hexadecimal digits -> "removed"
    meta             consistent_index, term -> u64, big endian; confState -> JSON; storageVersion -> text
"""

import hashlib
import json
from collections.abc import Iterable, Iterator, Sized
from typing import Any

from raftkv.backup.snapshot import bbolt
from raftkv.backup.snapshot.snapshot_file import LEASE_ID, LEASE_REMAINING_TTL, LEASE_TTL, META_GAPS, Progress
from raftkv.pb import rpc_pb2
from raftkv.protocol.wire import VARINT, int_field, tag
from raftkv.raft import ConfState
from raftkv.replica.state.alarms import stored_alarms
from raftkv.replica.state.membership import stored_conf_state, stored_members
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.auth import stored_auth
from raftkv.store.engine import Tables, View
from raftkv.store.lease import stored_clock, stored_leases
from raftkv.store.mvcc import etcd_history, etcd_history_sizes, stored_compaction
from raftkv.store.mvcc.gaps import encode_gaps, stored_gaps
from raftkv.system import files

type Items = Iterator[tuple[bytes, bytes]]
STORAGE_VERSION = b"3.6.0"
"""The storage version that files declare. etcd's schema has not changed since 3.6. etcd 3.6 refuses files of later
versions, while later versions upgrade this one."""


def etcd_database(view: View) -> tuple[int, Iterator[bytes]]:
    """Return the size of a store as an etcd database (bytes), and its pages. Both this call and the iteration block.

    Only the iteration reads values, and raises StoreDamaged if one cannot be read or fails its checksum.
    """
    layout = bbolt.measure(_buckets(view, etcd_history_sizes(view)))
    return layout.size_bytes, bbolt.encode(_buckets(view, etcd_history(view)), layout)


def write_snapshot(view: View, path: str, progress: Progress, *, replace: bool = True) -> int:
    """Write a store and its SHA-256 to a file, atomically and durably, and return the size of both (bytes). Blocks.

    Args:
        view: the store.
        progress: called with the bytes written so far, and their total.

    Raises:
        FileExistsError: the file exists, and `replace` is False.
        OSError: the file cannot be written.
        StoreDamaged: a value cannot be read, or fails its checksum.
    """
    size_bytes, pages = etcd_database(view)
    digest = hashlib.sha256()
    with files.replacing(path, may_replace=lambda: replace) as file:
        for data in pages:
            file.write(data)
            digest.update(data)
            progress(file.tell(), size_bytes)
        file.write(digest.digest())
        return file.tell()


def _buckets(tables: Tables, history: Iterable[tuple[bytes, Sized]]) -> bbolt.Buckets:
    auth = stored_auth(tables)
    members, removed = stored_members(tables)
    switches = [(b"authRevision", _number(auth.revision))]
    if auth.enabled:
        switches.insert(0, (b"authEnabled", b"\1"))
    return [
        (b"alarm", sorted((one.SerializeToString(), b"") for one in stored_alarms(tables))),
        (b"auth", switches),
        (b"authRoles", sorted((role.name, role.SerializeToString()) for role in auth.roles.values())),
        (b"authUsers", sorted((user.name, user.SerializeToString()) for user in auth.users.values())),
        (b"cluster", [(b"clusterVersion", STORAGE_VERSION)]),
        (b"key", history),
        (b"lease", _leases(tables)),
        (b"members", sorted((_hexadecimal(one.ID), _json(member_json(one))) for one in members)),
        (b"members_removed", sorted((_hexadecimal(one), b"removed") for one in removed)),
        (b"meta", sorted(_meta(tables).items())),
    ]


def _leases(tables: Tables) -> Items:
    clock = stored_clock(tables)
    for lease in stored_leases(tables):
        fields = {LEASE_ID: lease.id, LEASE_TTL: lease.ttl, LEASE_REMAINING_TTL: lease.remaining_ttl(clock)}
        encoded = b"".join(int_field(tag(number, VARINT), value) for number, value in fields.items())
        yield lease.id.to_bytes(8, "big", signed=True), encoded


def _meta(tables: Tables) -> dict[bytes, bytes]:
    index, term = applied_position(tables)
    meta = {
        b"confState": _json(_conf_state(stored_conf_state(tables))),
        b"consistent_index": _number(index),
        b"storageVersion": STORAGE_VERSION,
        b"term": _number(term),
    }
    compacted = stored_compaction(tables)
    if compacted > 0:
        meta[b"scheduledCompactRev"] = meta[b"finishedCompactRev"] = b"%s_%s" % (_number(compacted), bytes(8))
    if gaps := stored_gaps(tables):
        meta[META_GAPS] = encode_gaps(gaps)
    return meta


def _conf_state(state: ConfState) -> dict[str, Any]:
    lists = {"voters": state.voters, "learners": state.learners}
    return {name: members for name, members in lists.items() if members} | {"auto_leave": False}


def member_json(member: rpc_pb2.Member) -> dict[str, Any]:
    """Return a member as etcd writes it in JSON, in its database and at /members."""
    fields = {
        "peerURLs": list(member.peerURLs),
        "isLearner": member.isLearner,
        "name": member.name,
        "clientURLs": list(member.clientURLs),
    }
    return {"id": member.ID} | {name: value for name, value in fields.items() if value}


def _json(value: dict[str, Any]) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def _hexadecimal(member: int) -> bytes:
    return b"%016x" % member


def _number(value: int) -> bytes:
    return value.to_bytes(8, "big")
