"""This version opens the data directories, and restores the archives, of all released ones."""

import json
import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv import __version__, errors
from raftkv.load.tasks import finish
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import open_log, open_store
from raftkv.system.disk import OsDisk
from tests.support.builders.restoring import restored, start_with_auth
from tests.support.programs.processes import Cluster
from tests.support.programs.zygote import raftctl
from tests.support.released.samples import DIRECTORY, READER_LOGIN, ROOT_LOGIN, SUFFIX, observe, record

VERSIONS = sorted(path.name.removesuffix(SUFFIX) for path in DIRECTORY.glob(f"*{SUFFIX}"))


def unpack(file: Path, directory: Path) -> Path:
    with tarfile.open(file) as packed:
        packed.extractall(directory, filter="data")
    return directory


@pytest.fixture(params=VERSIONS)
def sample(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return unpack(DIRECTORY / f"{request.param}{SUFFIX}", tmp_path / "sample")


def expected(sample: Path) -> Any:
    return json.loads((sample / "expected.json").read_text())


def check_contents(running: Cluster, sample: Path) -> None:
    with running.client(**ROOT_LOGIN) as client:
        seen = observe(client)
        assert seen == expected(sample)["seen"]
        assert [lease[0] for lease in seen["leases"]] == [7, 8]
        client.revoke_lease(7)
        assert client.get("/leased/a") is None
    with running.client(**READER_LOGIN) as client:
        assert client.count("/config/") == 1
        with pytest.raises(errors.PermissionDenied):
            client.get("/last")


def test_a_release_has_a_sample() -> None:
    assert __version__ in VERSIONS or ".dev" in __version__, "run `python -m tests.support.released.samples`"


def test_a_member_starts_with_the_data_directory(sample: Path, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as running:
        running.members[0].set_flag("--data-dir", str(sample / "data"))
        start_with_auth(running)
        check_contents(running, sample)


def test_the_log_leads_to_the_same_state(sample: Path) -> None:
    """Otherwise the members of the two versions would differ during an upgrade."""
    data_dir = DataDir(str(sample / "data"))
    wal, contents = open_log(OsDisk(), data_dir)
    wal.close()
    store = open_store(OsDisk(), data_dir, contents)
    with closing(store.backend):
        state = ReplicatedState(store, Membership(store))
        assert 0 < state.index < expected(sample)["index"]
        for term, index, kind, data in contents.entries:
            if state.index < index <= expected(sample)["index"]:
                finish(state.apply(Entry(term, index, EntryKind(kind), data)))
        while store.compaction_step():
            pass
        hashed = hash_state(store.view(), state.index)
    assert [hashed.version, hashed.digest.hex()] == expected(sample)["hash"]


@pytest.mark.parametrize("archive", ["plain", "encrypted"])
def test_the_archive_is_restored(sample: Path, tmp_path: Path, archive: str) -> None:
    url, file = f"file://{sample / archive}", tmp_path / "backup.db"
    key = ["--identity", str(sample / "key")] if archive == "encrypted" else []
    for command in (["verify", url], ["export", url, str(file)]):
        done = raftctl("backup", *command, *key)
        assert done.status == 0, done.stderr
    with restored(tmp_path, 1, file, auth=True) as running:
        check_contents(running, sample)


@pytest.mark.soak
def test_a_new_sample_can_be_recorded(tmp_path: Path) -> None:
    record(tmp_path / f"new{SUFFIX}")
    sample = unpack(tmp_path / f"new{SUFFIX}", tmp_path / "sample")
    test_a_member_starts_with_the_data_directory(sample, tmp_path)
    test_the_log_leads_to_the_same_state(sample)
