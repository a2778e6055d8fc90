"""Scripts beside an application, and the settings that each kind of process states."""

import re
import shutil

import pytest

from raftkv.embed import EmbeddedMember, EmbedError, SettingsConflict
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.integration.embed.observing import application, member, member_pids, runs_with, three_peers
from tests.support.builders.lost_cluster import archived
from tests.support.folders import on_loopback, prepare
from tests.support.paths import ROOT
from tests.support.programs.processes import START_SECONDS, free_ports

pytestmark = pytest.mark.usefixtures("forking")

CRON = re.search(r"## Scripts.*?```python\n(.*?)```", (ROOT / "docs/embed.md").read_text(), re.DOTALL)[1]


def drops(caplog):
    """Return the settings whose loss was logged since the last call."""
    found = [re.search(r"is dropped.*: (\S+) changes from", one.message) for one in caplog.records]
    assert all(one.levelname == "WARNING" for one, match in zip(caplog.records, found, strict=True) if match)
    caplog.clear()
    return [match[1] for match in found if match]


def test_the_script_of_the_guide_leaves_the_backup_and_the_client_port(root, caplog):
    data, (port,), archive = root / "a", free_ports(1), f"file://{root}/archive"
    launch = RunDirectory.of(data).launch
    with member(data, flags=["--backup-url", archive, "--backup-verify=false"], client_port=port, grace=600) as client:
        before = launch.read_bytes()
        script = "def send_report(): pass\n" + CRON.replace("/var/lib/shop/raftkv", str(data))
        with application(root, "-c", script) as process:
            assert process.wait(START_SECONDS) == 0
        with member(data, three_peers(), insecure_peers=True):
            assert "keeps its settings" in caplog.text
        assert launch.read_bytes() == before
        archived(archive, client.put("k", "v"))
    # That also holds between two runs of the application.
    with member(data):
        assert launch.read_bytes() == before
    assert len(member_pids(data)) == 1
    assert drops(caplog) == []


def test_no_script_ends_the_backup_or_the_audit_log_by_omitting_them(root, caplog):
    data, (port,), archive, audit = root / "a", free_ports(1), f"file://{root}/archive", root / "audit"
    lasting = [f"--backup-url={archive}", "--backup-verify=false", f"--audit-log={audit}"]
    lasting += ["--auto-compaction-retention=72h", "--quota-backend-bytes=123456789"]

    def write(client, key):
        archived(archive, client.put(key, "v"))
        until(lambda: key in audit.read_text(), "the write is audited")
        assert all(runs_with(data, flag) for flag in lasting[3:])

    with member(data, flags=[*lasting, "--initial-cluster-token=shop"]):
        pass
    # The script starts the member, and knows neither its settings nor its token. It may never have been seen ready.
    RunDirectory.of(data).working.unlink(missing_ok=True)
    with member(data) as client:
        write(client, "after-a-start")
        with member(data, client_port=port):
            until(lambda: runs_with(data, f":{port}"), "the member has the script's port")
        write(client, "after-an-attachment")
        assert drops(caplog) == []
        with member(data, flags=["--backup-url=none", "--audit-log="]):
            until(lambda: runs_with(data, "--backup-url=none"), "the backup has ended")
        assert not runs_with(data, str(audit))


def test_a_copy_leaves_the_backup_and_the_audit_log_to_its_original(root, caplog):
    data, copy, moved, audit = root / "a", root / "copy", root / "moved", root / "audit"
    outputs = [f"--backup-url=file://{root}/archive", "--backup-verify=false", f"--audit-log={audit}"]
    with member(data, flags=[*outputs, "--auto-compaction-retention=72h"]):
        pass
    shutil.copytree(data, copy, ignore=shutil.ignore_patterns("*.sock"))
    with member(copy):
        assert not any(runs_with(copy, flag) for flag in outputs)
        assert runs_with(copy, "--auto-compaction-retention=72h")
    assert sorted(drops(caplog)) == ["--audit-log", "--backup-url", "--backup-verify"]
    data.rename(moved)
    with member(moved):
        assert all(runs_with(moved, flag) for flag in (outputs[0], outputs[2]))


def test_a_kept_setting_that_fails_is_named(root):
    data, broken = root / "a", f"--audit-log={root}"
    with member(data):
        pass
    for flags, cause in (([broken], "cannot start"), (None, f"keeps .*{broken}.* state it in `flags`")):
        with pytest.raises(EmbedError, match=cause):
            member(data, flags=flags).__enter__()
    with member(data, flags=["--audit-log="]) as client:
        assert client.count() == 0


def test_a_script_need_not_know_the_cluster_token(root, caplog):
    data = root / "a"
    launch = RunDirectory.of(data).launch
    with member(data, flags=["--initial-cluster-token=shop", "--max-txn-ops=7"]):
        before = launch.read_bytes()
        with member(data):
            assert launch.read_bytes() == before
        with pytest.raises(SettingsConflict, match="token changes from shop to other"):
            member(data, flags=["--initial-cluster-token=other"]).__enter__()
        until(RunDirectory.of(data).working.exists, "the supervisor has seen the member ready")
    assert drops(caplog) == []
    with member(data):
        assert drops(caplog) == ["--initial-cluster-token", "--max-txn-ops"]


def test_any_other_process_states_all_settings_and_each_dropped_one_is_logged(root, caplog):
    data, (port,) = root / "a", free_ports(1)
    with member(data, flags=["--max-txn-ops=7", "--max-learners", "2"], client_port=port):
        with member(data, flags=["-max-txn-ops=8"]):
            assert drops(caplog) == ["--max-learners", "client_port"]
        with member(data, flags=[]):
            assert drops(caplog) == ["--max-txn-ops"]
        with member(data, flags=["--max-txn-ops=9"]):
            until(lambda: runs_with(data, "--max-txn-ops=9"), "the member has the newest settings")
            assert drops(caplog) == []
    with member(data):
        assert drops(caplog) == ["--max-txn-ops"]
        assert not runs_with(data, "--max-txn-ops")


@pytest.mark.parametrize(
    "options", [{}, pytest.param({"flags": ["--max-txn-ops=7"]}, marks=pytest.mark.soak)], ids=["plain", "with flags"]
)
def test_a_script_needs_neither_the_flags_nor_the_tls_of_an_application_with_a_folder(root, options):
    data, folder = root / "a", prepare(root / "folders", on_loopback("a", "b")) / "members/a"
    launch = RunDirectory.of(data).launch
    with EmbeddedMember.from_folder(folder, data, wait_for_quorum=False, grace=600, **options):
        before = launch.read_bytes()
        for script in (
            EmbeddedMember.from_folder(folder, data, wait_for_quorum=False, grace=0),
            member(data, three_peers(), wait_for_quorum=False),
            member(data, wait_for_quorum=False),
        ):
            with script:
                assert launch.read_bytes() == before
