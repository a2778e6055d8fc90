"""Samples of the data that released versions have written, and how to compare a cluster with one.

`tests.support.released.record` writes a sample, and describes its parts. A file in `data` never changes.

The first sample, 1.0.0rc1, has only the parts `data`, `plain` and `encrypted`, and less of what clients saw.
`tests/unit/fuzz/corpus/archive.txt` selects pieces of its archive by position.
"""

import json
import tarfile
from dataclasses import asdict
from pathlib import Path, PurePosixPath
from typing import Any

from raftkv.client import Client, Item
from tests.support.builders.restoring import changes

DIRECTORY = Path(__file__).with_name("data")
SUFFIX = ".tar.xz"
EXPECTED = "expected.json"
ROOT_LOGIN: dict[str, Any] = {"user": "root", "password": "root-s3cret"}
READER_LOGIN: dict[str, Any] = {"user": "reader", "password": "reader-s3cret"}


class Sample:
    """One recorded file."""

    def __init__(self, file: Path) -> None:
        self.name = file.name.removesuffix(SUFFIX)
        self._file = file
        with tarfile.open(file) as packed:
            listed = packed.extractfile(next(one for one in packed if PurePosixPath(one.name).name == EXPECTED))
            assert listed is not None
            parts = json.load(listed)
        if "seen" in parts:
            state, seen = {"index": parts["index"], "hash": parts["hash"]}, {"seen": parts["seen"]}
            parts = {"data": {"kind": "directory", "state": state} | seen}
            parts |= dict.fromkeys(("plain", "encrypted"), {"kind": "archive"} | seen)
        self.parts: dict[str, Any] = parts
        """By name, the `kind` of each part, what clients have `seen`, and for a data directory its `state`."""

    def unpack(self, directory: Path, *names: str) -> None:
        """Unpack the files and folders with these names in `directory`."""
        with tarfile.open(self._file) as packed:
            chosen = (one for one in packed if one.name.removeprefix("./").partition("/")[0] in names)
            packed.extractall(directory, chosen, filter="data")


def samples() -> list[Sample]:
    return [Sample(file) for file in sorted(DIRECTORY.glob(f"*{SUFFIX}"))]


def _fields(item: Item[bytes] | None) -> list[Any] | None:
    if item is None:
        return None
    return [item.key, item.value.hex(), item.create_revision, item.revision, item.version, item.lease]


def keys_at(client: Client, revision: int) -> list[Any]:
    """Return all keys of a revision with all their fields, in the types of JSON."""
    return list(map(_fields, client.scan(revision=revision)))


def observe(client: Client) -> dict[str, Any]:
    """Return all that root can read of a cluster that has been compacted, in the types of JSON."""
    newest = client.admin.hash_keys()
    first, last = newest.compact_revision, newest.revision
    events = changes(client, first + 1, last) if last > first else []
    # A cluster may have skipped revisions, so they are not counted.
    later = sorted({event.revision for event in events})
    return {
        "revisions": {str(one): keys_at(client, one) for one in (first, *later)},
        "events": [[event.key, event.revision, _fields(event.item), _fields(event.previous)] for event in events],
        "hashes": {str(one): client.admin.hash_keys(revision=one).hash for one in later} | {"newest": newest.hash},
    } | observe_tables(client)


def observe_tables(client: Client) -> dict[str, Any]:
    """Return the part of `observe` that is not about keys."""
    leases = [client.lease_info(lease, keys=True) for lease in sorted(client.lease_ids())]
    return {
        "leases": [[lease.id, lease.ttl, lease.keys] for lease in leases if lease is not None],
        "users": {user: client.auth.user_roles(user) for user in client.auth.users()},
        "roles": {role: [asdict(one) for one in client.auth.permissions(role)] for role in client.auth.roles()},
        "auth": asdict(client.auth.status()),
        "cluster": client.admin.status().cluster_id,
        "members": [[one.id, one.peer_urls, one.is_learner] for one in client.admin.members(linearizable=True)],
    }
