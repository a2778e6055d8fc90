"""This version opens all that released versions have written, and finds all of its contents.

Guarantees: rolling-upgrades.
"""

import contextlib
import re
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from raftkv import __version__, errors
from raftkv.client import Client, ClientError
from raftkv.embed import EmbeddedMember
from raftkv.protocol.cluster_version import SUPPORTED_VERSION
from raftkv.supervision.process import ServerProcess
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.integration.upgrade.steps import wait_version
from tests.support.builders.restoring import history_of, restored, start_with_auth
from tests.support.folders import manage
from tests.support.paths import ROOT
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, Cluster, cluster, free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.released.builds import LAST_RELEASE
from tests.support.released.record import record
from tests.support.released.redating import redate
from tests.support.released.replay import replay
from tests.support.released.samples import READER_LOGIN, ROOT_LOGIN, Sample, observe, samples

SAMPLES = samples()
WHOLE = [sample for sample in SAMPLES if "+" in sample.name]
"""The samples that have all parts, which the first one lacks."""
IDENTITY = ("cluster", "members")
"""What a restore replaces."""


def each(*kinds: str, among: list[Sample] = SAMPLES) -> pytest.MarkDecorator:
    """Run a test for each part of these kinds."""
    parts = [(sample, name) for sample in among for name, part in sample.parts.items() if part["kind"] in kinds]
    assert parts
    return pytest.mark.parametrize(("sample", "name"), parts, ids=[f"{one.name}-{name}" for one, name in parts])


def succeed(*arguments: str) -> None:
    done = raftctl(*arguments)
    assert done.status == 0, done.stderr


def check_seen(client: Client, seen: dict[str, Any], *replaced: str) -> None:
    """Compare a cluster with all that was recorded, except the items `replaced`."""
    found = observe(client)
    for item in seen.keys() - replaced:
        assert found[item] == seen[item], item


def check_contents(running: Cluster, seen: dict[str, Any], *replaced: str) -> None:
    """Compare a cluster with what was recorded, and use its leases, passwords and permissions."""
    with running.client(**ROOT_LOGIN) as client:
        check_seen(client, seen, *replaced)
        client.revoke_lease(7)
        assert client.get("/leased/a") is None
        assert client.put("/next", "write") == last_revision(seen) + 2
    with running.client(**READER_LOGIN) as client:
        assert client.count("/config/") == 1
        with pytest.raises(errors.PermissionDenied):
            client.get("/last")


def last_revision(seen: dict[str, Any]) -> int:
    return max(map(int, seen["revisions"]))


def last_keys(seen: dict[str, Any]) -> list[list[Any]]:
    return seen["revisions"][str(last_revision(seen))]


def test_each_release_has_a_sample() -> None:
    names = [sample.name for sample in SAMPLES]
    assert any(name.endswith(f"+{LAST_RELEASE[:8]}") for name in names)
    # The current version has no sample until it is released, because its formats may still change.
    released = set(re.findall(r"^## (\S+) - ", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)) - {__version__}
    assert released <= {name.partition("+")[0] for name in names}, "run `python -m tests.support.released.record`"


@pytest.mark.parametrize("sample", WHOLE, ids=lambda one: one.name)
def test_a_sample_has_delta_files_and_entries_that_only_a_log_has(sample: Sample, tmp_path: Path) -> None:
    sample.unpack(tmp_path, "stopped", "killed", "forced", "forced-killed")
    for data in tmp_path.iterdir():
        state = sample.parts[data.name]["state"]
        assert len(list(data.glob("member/store/*.delta"))) >= 2, data.name
        assert (state["stored"] < state["index"]) == data.name.endswith("killed"), data.name
        assert len(state["forces"]) == (data.name == "forced-killed"), data.name


@each("directory")
def test_a_member_starts_with_the_data_directory(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    with Cluster(tmp_path, 1) as running:
        (member,) = running.members
        member.set_flag("--data-dir", str(tmp_path / name))
        start_with_auth(running)
        wait_version(SUPPORTED_VERSION, member)
        # The second start reads what this version has made of the files.
        member.stop()
        start_with_auth(running)
        check_contents(running, sample.parts[name]["seen"])


@each("directory", "embedded")
def test_the_log_leads_to_the_same_state(sample: Sample, name: str, tmp_path: Path) -> None:
    """Otherwise the members of the two versions would differ during an upgrade."""
    sample.unpack(tmp_path, name)
    found, recorded = replay(str(tmp_path / name)), sample.parts[name]["state"]
    assert {item: found[item] for item in recorded} == recorded


@each("directory", among=WHOLE)
def test_the_data_directory_is_salvaged(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    seen, file = sample.parts[name]["seen"], tmp_path / "salvaged.db"
    succeed("snapshot", "salvage", str(tmp_path / name), str(file))
    assert history_of(file) == (seen["hashes"]["newest"], last_revision(seen))


@each("embedded")
def test_an_application_embeds_the_member(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    # The time since the recording would count towards the default retention.
    flags, options = ["--auto-compaction-retention=0"], {"timeout": CALL_SECONDS}
    try:
        with EmbeddedMember("app", tmp_path / name, flags=flags, grace=0, client_options=options) as client:
            check_seen(client, sample.parts[name]["seen"])
    finally:
        until(lambda: not RunDirectory.of(tmp_path / name).is_supervised(), "the member has stopped", START_SECONDS)


@each("snapshot")
def test_the_snapshot_is_restored(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    with restored(tmp_path, 1, tmp_path / name, "--bump-revision", "0", auth=True) as running:
        check_contents(running, sample.parts[name]["seen"], *IDENTITY)


@each("archive")
def test_the_archive_is_restored(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name, "key")
    url, file = f"file://{tmp_path / name}", tmp_path / "backup.db"
    key = ["--identity", str(tmp_path / "key")] if name == "encrypted" else []
    succeed("backup", "verify", url, *key)
    succeed("backup", "export", url, str(file), *key)
    with restored(tmp_path, 1, file, "--bump-revision", "0", auth=True) as running:
        check_contents(running, sample.parts[name]["seen"], *IDENTITY)


@each("export")
def test_the_export_is_imported(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    seen = sample.parts[name]["seen"]
    with cluster(tmp_path, 1) as running, running.client() as client:
        succeed("import", str(tmp_path / name), "--endpoints", running.endpoints, *LONG_TIMEOUTS)
        assert [[item.key, item.value.hex()] for item in client.scan()] == [item[:2] for item in last_keys(seen)]
        leases = {tuple(info.keys): info.ttl for info in (client.lease_info(i, keys=True) for i in client.lease_ids())}
    # A new lease gets the time that was left at the export.
    assert leases == {tuple(keys): pytest.approx(ttl, abs=600) for _, ttl, keys in seen["leases"] if keys}


@contextlib.contextmanager
def member_of(folder: Path) -> Iterator[str]:
    """Run the member of a recorded folder on free ports, and yield its client URL."""
    client_url, peer_url = (f"https://127.0.0.1:{port}" for port in free_ports(2))
    flags = [f"--config-file={folder}/cluster/members/a/raftkv.yaml", f"--data-dir={folder}/data"]
    flags += [f"--listen-client-urls={client_url}", f"--listen-peer-urls={peer_url}"]
    member = ServerProcess("a", flags, folder / "log")
    member.start()
    try:
        until(lambda: "ready to serve" in member.log() or not member.running(), "a is ready", START_SECONDS)
        assert member.running(), member.log()
        yield client_url
    finally:
        member.kill()


@each("folder")
def test_the_cluster_folder_runs_and_manages_its_cluster(sample: Sample, name: str, tmp_path: Path) -> None:
    sample.unpack(tmp_path, name)
    part, folder, directory = sample.parts[name], tmp_path / name, tmp_path / name / "cluster"
    redate(folder, directory / "ca", timedelta(seconds=int(time.time()) - part["time"]))

    def credentials() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in (*directory.rglob("*.crt"), *directory.rglob("*.key"))}

    def check_reader(user: str) -> None:
        with Client(url, credentials=directory / "users" / user, timeout=CALL_SECONDS) as client:
            assert client.get("/config/size").value == b"4"
            with pytest.raises(errors.PermissionDenied):
                client.get("/last")

    with member_of(folder) as url:
        with Client(url, credentials=directory / "users/root", timeout=CALL_SECONDS) as client:
            check_seen(client, part["seen"])
        check_reader("shop")
        with Client(url, credentials=folder / "revoked", timeout=1.0) as client, pytest.raises(ClientError):
            client.get("/config/size")
        until(lambda: re.search(r"serial \w+ revoked", (folder / "log").read_text()), "the member names the cause")

        before = credentials()
        for command in (["sync"], ["grant", "new", "--prefix", "/config/"]):
            done = manage(directory, *command, "--endpoints", url)
            assert done.status == 0, done.stderr
        assert credentials().items() > before.items()
        check_reader("new")
        done = manage(directory, "renew", "--endpoints", url)
        assert done.status == 0, done.stderr
        check_reader("shop")


@pytest.mark.soak
def test_a_new_sample_can_be_recorded(tmp_path: Path) -> None:
    sample = Sample(record("HEAD", tmp_path))
    test_a_sample_has_delta_files_and_entries_that_only_a_log_has(sample, tmp_path / "contents")
    test_a_member_starts_with_the_data_directory(sample, "forced-killed", tmp_path / "start")
    test_the_log_leads_to_the_same_state(sample, "killed", tmp_path / "log")
