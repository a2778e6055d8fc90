"""The pages, log phrases and log files that scripts written for etcd depend on."""

import json
import shutil
import sys
import urllib.request
from pathlib import Path

from raftkv import ETCD_API_VERSION
from raftkv.testing import until
from tests.support.programs.etcd_programs import required, serving
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, Cluster, Process, cluster, wait_log
from tests.support.programs.raftctl import run

ESTABLISHED = "established TCP streaming connection with remote peer"
REMOVED = "the member has been permanently removed from the cluster"
READY = "ready to serve client requests"


def members_page(member: Process) -> tuple[bytes, str, str]:
    with urllib.request.urlopen(f"{member.flag('--listen-peer-urls')}/members", timeout=CALL_SECONDS) as response:
        return response.read(), response.headers["content-type"], response.headers["x-etcd-cluster-id"]


def test_a_link_named_etcd_prints_etcds_version_line_first(tmp_path: Path) -> None:
    (tmp_path / "etcd").symlink_to(Path(sys.executable).with_name("raftkv"))
    assert run([str(tmp_path / "etcd"), "--version"]).stdout.startswith(f"etcd Version: {ETCD_API_VERSION}\n".encode())


@required
def test_the_peer_port_lists_the_members_as_etcd_does(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        member = running.members[0]
        wait_log(member, READY)
        ours = members_page(member)
        member.stop()
    shutil.rmtree(member.data)
    with serving(member):
        assert members_page(member) == ours


def test_the_log_tells_whether_a_restarted_member_still_belongs_to_the_cluster(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--strict-reconfig-check=false") as running:
        member = running.members[0]
        wait_log(member, ESTABLISHED)
        assert len(json.loads(members_page(member)[0])) == 3
        member.stop()
        with running.client() as client:
            client.admin.remove_member(member.member_id)
        # Members keep calling a removed one for a moment, to tell it. After a restart they no longer do.
        for other in running.serving_members():
            running.wait_ready(other)
            other.stop()
            other.start()
            running.wait_ready(other)
        before = member.log().count(ESTABLISHED)
        member.start()
        member.wait()
        assert REMOVED in member.log()
        assert member.log().count(ESTABLISHED) == before


def test_the_log_is_appended_to_files_and_survives_their_rotation(tmp_path: Path) -> None:
    kept, rotated = tmp_path / "kept.log", tmp_path / "logs" / "rotated.log"
    kept.write_text("earlier\n")
    running = Cluster(tmp_path, 1, "--log-outputs", f"{kept},{rotated},stdout")
    member = running.members[0]
    try:
        member.start()
        assert member.wait() == 1
        assert f"--log-outputs: cannot write {rotated}: no such file" in member.log()
        rotated.parent.mkdir()
        running.start()
        until(lambda: READY in rotated.read_text(), "the member has logged to the file", START_SECONDS)
        # A file that cannot be created again must not stop the member.
        shutil.rmtree(rotated.parent)
        with member.client() as client:
            client.put("k", "v")
            client.admin.compact(2, physical=True)
            client.admin.defragment()
        rotated.parent.mkdir()
        member.stop()
        assert "stopped" in rotated.read_text()
        assert kept.read_text().startswith("earlier\n")
        assert (READY in kept.read_text(), READY in member.log()) == (True, True)
        member.set_flag("--data-dir", str(kept))
        member.start()
        assert member.wait() == 1
        assert "fatal raftkv: cannot use" in rotated.read_text()
    finally:
        running.close()
