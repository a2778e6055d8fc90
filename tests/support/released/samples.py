"""The data that each released version has written. `python -m tests.support.released.samples` records that of this
version.

A file in `data` never changes after its release. It contains:

    data/            a data directory as after a crash: the log has entries that the store lacks
    plain/           an archive of that member
    encrypted/       an archive of the same writes, with its private key in `key`, which protects nothing else
    expected.json    what clients saw, and the hash of the state at the end of the log

`tests/unit/fuzz/corpus/archive.txt` selects parts of the first sample's archive by position. Adjust it if you record
that sample again.
"""

import json
import shutil
import sys
import tarfile
import tempfile
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from pyrage.x25519 import Identity

from raftkv import __version__
from raftkv.backup.archive import Catalog, open_bucket
from raftkv.client import Client, Put
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.testing import until
from tests.support.builders.restoring import start_with_auth
from tests.support.programs.processes import Cluster

DIRECTORY = Path(__file__).with_name("data")
SUFFIX = ".tar.xz"
ROOT_LOGIN: dict[str, Any] = {"user": "root", "password": "root-s3cret"}
READER_LOGIN: dict[str, Any] = {"user": "reader", "password": "reader-s3cret"}
COMPACTED = 4
"""Oldest revision that can be read."""


def observe(client: Client) -> Any:
    """Return the keys of every revision, the leases, the users and the roles, in the types of JSON."""
    revisions = range(COMPACTED, client.range(prefix="").revision + 1)
    leases = [client.lease_info(lease, keys=True) for lease in sorted(client.lease_ids())]
    return {
        "revisions": {
            str(revision): [
                [item.key, item.value.hex(), item.create_revision, item.revision, item.version, item.lease]
                for item in client.scan(revision=revision)
            ]
            for revision in revisions
        },
        "leases": [[lease.id, lease.ttl, lease.keys] for lease in leases if lease is not None],
        "users": {user: client.auth.user_roles(user) for user in client.auth.users()},
        "roles": {role: [asdict(one) for one in client.auth.permissions(role)] for role in client.auth.roles()},
    }


def _write_first(client: Client) -> None:
    for value in ("1", "2", "3"):
        client.put("/config/size", value)
    client.txn(then=[Put("/config/empty", ""), Put("/binary", bytes(range(256)))])
    client.lease(86400, lease_id=7).abandon()
    client.put("/leased/a", "a", lease=7)
    client.admin.compact(COMPACTED - 1, physical=True)
    for login, role in ((ROOT_LOGIN, "root"), (READER_LOGIN, "readers")):
        client.auth.add_role(role)
        client.auth.add_user(login["user"], login["password"])
        client.auth.grant_role(login["user"], role)
    client.auth.grant_permission("readers", "read", prefix="/config/")
    client.auth.enable()


def _write_rest(client: Client) -> None:
    for lease in (8, 9):
        client.lease(3600, lease_id=lease).abandon()
        client.put(f"/leased/{lease}", "b", lease=lease)
    client.revoke_lease(9)
    client.delete("/config/empty")
    client.admin.compact(COMPACTED, physical=True)
    client.auth.grant_permission("readers", "write", "/inbox")
    client.txn(then=[Put("/config/size", "4"), Put("/last", "write")])


def _run_member(directory: Path, archive: Path, *flags: str) -> Any:
    """Let the member m0 write its data and an archive, and return what clients see. `first` is an earlier store."""
    url = f"file://{archive}"

    def wait_for_archive(client: Client) -> None:
        revision = client.range(prefix="").revision
        until(lambda: any(span.last.revision == revision for span in Catalog.read(open_bucket(url)).spans), "archived")

    with Cluster(directory, 1, "--backup-url", url, "--bcrypt-cost", "4", *flags) as running:
        running.start()
        with running.client() as client:
            wait_for_archive(client)
            _write_first(client)
        running.stop()
        shutil.copytree(directory / "m0/member/store", directory / "first")
        start_with_auth(running)
        with running.client(**ROOT_LOGIN) as client:
            _write_rest(client)
            wait_for_archive(client)
            seen = observe(client)
        running.stop()
    return seen


def record(file: Path) -> None:
    """Write the data of this version to a file that does not exist yet."""
    with tempfile.TemporaryDirectory() as name:
        scratch, sample, identity = Path(name), Path(name, "sample"), Identity.generate()
        sample.mkdir()
        (sample / "key").write_text(f"{identity}\n")
        seen = _run_member(scratch / "a", sample / "plain")
        assert seen == _run_member(scratch / "b", sample / "encrypted", "--backup-recipient", str(identity.to_public()))
        store = Path(shutil.move(scratch / "a/m0", sample / "data"), "member/store")
        with closing(Backend(str(store))) as backend:
            hashed = hash_state(Store(backend).view(), applied_position(backend).index)
        shutil.rmtree(store)
        shutil.move(scratch / "a/first", store)
        expected = {"seen": seen, "index": hashed.applied_index, "hash": [hashed.version, hashed.digest.hex()]}
        (sample / "expected.json").write_text(json.dumps(expected))
        with tarfile.open(file, "x:xz") as packed:
            packed.add(sample, ".", filter=lambda one: one.replace(uid=0, gid=0, uname="", gname="", deep=False))


if __name__ == "__main__":
    own = DIRECTORY / f"{__version__}{SUFFIX}"
    if own.exists():
        sys.exit(f"{own} exists: delete it first, unless this version has been released")
    record(own)
