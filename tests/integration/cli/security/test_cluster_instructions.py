"""`raftctl cluster add` and `sync` ask only for the steps that may remain."""

import shutil
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.integration.cli.security.secure_site import founded
from tests.support.programs.processes import START_SECONDS

pytestmark = pytest.mark.timeout(400)


def test_add_says_how_to_start_a_member_until_it_runs(tmp_path: Path) -> None:
    with founded(tmp_path) as site:
        address = site.new_address("d")
        for _ in range(2):
            printed = site.run("add", address, "--folder-only")
            assert "start it there" in printed
            assert "raftkv.local.yaml" in printed
        site.copy()
        site.start("d")
        log = tmp_path / "d.log"
        until(lambda: "Add one with `raftctl cluster add`" in log.read_text(), "d waits", START_SECONDS)
        printed = site.run("add", address)
        assert "promoted d" in printed
        assert "start" not in printed
        site.check_serving()


@pytest.mark.parametrize("moves", [False, True], ids=["same address", "another address"])
def test_add_revokes_the_keys_of_a_removed_member_whose_name_it_reuses(tmp_path: Path, moves: bool) -> None:
    with founded(tmp_path) as site:
        address = site.new_address("c") if moves else site.endpoint("c").replace("https://", "c=")
        site.stop("c")
        lost = Path(shutil.move(site.machine("c"), tmp_path / "lost")) / "client"
        shutil.rmtree(tmp_path / "data/c")
        until(lambda: site.root_command("member", "remove", "c").status == 0, "c is removed", START_SECONDS)
        assert site.admits("a", lost)
        printed = site.run("add", address, "--folder-only")
        assert "c gets new keys. Copy the folders of all members" in printed
        assert "cluster revoke" not in printed
        site.copy()
        site.start("c")
        assert "new keys" not in site.run("add", address)
        site.check_serving()
        site.withdrawn.append(lost)
        site.check_withdrawn()


def test_sync_asks_for_a_copy_unless_every_member_has_its_folder(tmp_path: Path) -> None:
    copy_all = "Copy the folders of all members"
    with founded(tmp_path) as site:
        site.run("renew")
        site.copy("a", "b")
        assert copy_all in site.run("sync")
        site.copy("c")
        printed = site.run("sync")
        assert copy_all not in printed
        assert "The users' folders were not checked" in printed
        site.stop("c")
        assert copy_all in site.run("sync")
