"""An operator slips with the folders of `raftctl cluster`, on three real members.

After each slip, no withdrawn credential works where the member could know better, and the doctor has at most one
finding. After its commands have been followed literally, root and the application have exactly their rights everywhere.
"""

import contextlib
import re
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftctl.cluster.authority import CA_DAYS
from raftkv import errors
from raftkv.client import Put
from raftkv.testing import until
from tests.integration.cli.security.secure_site import KEY, VALUE, Site, founded
from tests.support.programs.processes import START_SECONDS

type Slip = Callable[[Site], None]


def replace(site: Site, user: str, *informed: str) -> None:
    """Withdraw a user's credentials, and copy the folders of these members, or of all."""
    site.steal(user)
    site.run("revoke", user, "--replace")
    site.copy(*informed)


def rotate(site: Site, *steps: str) -> None:
    for step in steps:
        site.run("rotate-ca", step)
        site.copy()


def remove(site: Site, name: str) -> None:
    with site.client("root", "a") as root:
        (member,) = (one for one in root.admin.members() if one.name == name)
        until(lambda: root.admin.remove_member(member.id) or True, f"{name} is removed", START_SECONDS)
    site.stop(name)


def add(site: Site, name: str, directory: Path | None = None) -> None:
    address = site.new_address(name)
    site.run("add", address, "--folder-only", directory=directory)
    site.copy(source=directory)
    site.start(name)
    site.run("add", address, directory=directory)


def save(site: Site) -> Path:
    done = site.root_command("snapshot", "save", str(site.root / "saved.db"))
    assert done.status == 0, done.stderr
    assert re.findall(r"Using the member (\w+)", done.stderr)[0] in site.running
    return site.root / "saved.db"


def restore(site: Site, file: Path) -> None:
    site.lose_all_data(f"--restore-from={file}", "--restore-start-revision=1000000")
    with site.client("root") as root:
        until(lambda: root.get(KEY), "the cluster is restored", START_SECONDS)


def renew_from_an_older_copy(site: Site) -> None:
    older = site.duplicate()
    replace(site, "root")
    site.go_back_to(older)
    for command in ("grant shop --prefix=/a", "revoke reports", "rotate-ca start", "add d=127.0.0.1:1", "renew"):
        error = site.refused(*command.split())
        assert "lacks a revocation" in error
    site.follow(error)
    site.run("renew")
    site.copy()


def renew_from_an_older_copy_while_all_are_down(site: Site) -> None:
    older = site.duplicate()
    replace(site, "root")
    site.check_withdrawn()
    names = site.stop()
    site.go_back_to(older)
    assert "no report from a, b, c" in site.run("renew")
    site.steal("root")
    site.copy()
    site.start(*names)


def copy_older_folders_and_restart(site: Site) -> None:
    older = site.duplicate()
    replace(site, "reports")
    site.check_withdrawn()
    site.copy(source=older)
    site.restart()


def restore_only_the_cas(site: Site) -> None:
    older = site.duplicate()
    (site.machine("a") / "raftkv.local.yaml").write_text("max-txn-ops: 7")
    replace(site, "root")
    site.go_back_to(older, "ca")
    site.follow(site.refused("renew"))
    site.copy()
    site.restart("a")
    site.check_serving()
    with site.client("root", "a") as root, pytest.raises(errors.TooManyOps):
        root.txn(then=[Put(f"/other/{number}", "") for number in range(8)])


def revoke_what_other_copies_have_renewed(site: Site) -> None:
    same_key, new_key = site.duplicate("same"), site.duplicate("new")
    shutil.rmtree(new_key / "users")
    for other in (same_key, new_key):
        site.run("renew", directory=other)
        site.steal("reports", other)
        assert site.admits("a", site.withdrawn[-1])
    replace(site, "reports")


def revoke_a_user_of_another_copy(site: Site) -> None:
    other = site.duplicate()
    site.run("grant", "shop", "--prefix=/shop/", directory=other)
    site.steal("shop", other)
    assert "no folder here: shop" in site.run("renew")
    site.run("revoke", "shop")
    site.copy()


def revoke_while_all_are_down(site: Site) -> None:
    names = site.stop()
    site.steal("root")
    assert "but not those" in site.run("revoke", "root", "--replace")
    site.copy()
    site.start(*names)


def revoke_the_wrong_member(site: Site) -> None:
    address = f"c={site.endpoint('c').removeprefix('https://')}"
    assert "still a member" in site.run("revoke", "c")
    site.copy()
    site.run("add", address, "--folder-only")
    site.copy()


def miss_a_revocation(site: Site) -> None:
    replace(site, "reports", "a", "b")
    site.unaware = {"c"}


def miss_a_switch(site: Site) -> None:
    rotate(site, "start")
    site.run("rotate-ca", "switch")
    site.copy("a", "b")
    assert "(c has an older folder" in site.refused("rotate-ca", "finish")


def skip_a_member_that_missed_the_switch(site: Site) -> None:
    site.steal("root")
    miss_a_switch(site)
    site.follow(site.refused("rotate-ca", "finish"))
    site.copy("a", "b")
    site.restart("a", "b")
    site.unaware = {"c"}


def miss_a_whole_rotation(site: Site) -> None:
    site.steal("root")
    site.stop("c")
    for step in ("start", "switch", "finish"):
        site.follow(site.refused("rotate-ca", step))
        site.copy("a", "b")
    site.start("c")
    site.unaware = {"c"}


def go_back_into_a_finished_rotation(site: Site) -> None:
    site.steal("root")
    rotate(site, "start")
    older = site.duplicate()
    rotate(site, "switch", "finish")
    site.go_back_to(older)
    error = site.refused("renew")
    assert "would bring back a CA" in error
    site.follow(error)
    site.copy()


def go_back_before_a_finished_rotation(site: Site) -> None:
    site.steal("root")
    older = site.duplicate()
    rotate(site, "start", "switch", "finish")
    site.go_back_to(older)
    for command in ("renew", "sync", "revoke reports", "rotate-ca start"):
        assert "cluster recover" in site.refused(*command.split())
    lose_the_directory(site)


def start_a_rotation_in_two_copies(site: Site) -> None:
    other = site.duplicate()
    site.run("rotate-ca", "start", directory=other)
    rotate(site, "start")
    assert "lacks a CA" in site.attempt("rotate-ca", "switch", directory=other).stderr
    rotate(site, "switch", "finish")
    assert "lacks a CA" in site.attempt("renew", directory=other).stderr


def lose_the_directory(site: Site) -> None:
    """Follow the runbook."""
    site.steal("reports")
    shutil.rmtree(site.directory)
    fetched = shutil.copytree(site.machine("b"), site.root / "fetched")
    assert "no report" not in site.run("recover", str(fetched))
    assert "no report from a, b, c" in site.run("sync")
    site.copy()
    assert "no folder here: reports" in site.run("sync")
    site.run("grant", "reports", "--prefix=/shop/", "--read-only")
    site.check_serving()
    rotate(site, "switch", "finish")
    site.restart()


def recover_from_an_older_folder(site: Site) -> None:
    older = site.duplicate()
    replace(site, "root")
    new = site.root / "new"
    assert "is older than the folder of a" in site.attempt("recover", f"{older}/members/a", directory=new).stderr
    assert not [*new.iterdir()]
    lose_the_directory(site)


def let_roots_certificate_expire(site: Site) -> None:
    site.expire("users/root")


def let_a_members_certificates_expire(site: Site) -> None:
    site.expire("members/c")
    site.copy()
    site.restart("c")


def let_all_certificates_expire(site: Site) -> None:
    site.expire("members", "users")
    site.copy()
    site.restart()


def let_the_cas_almost_expire(site: Site) -> None:
    site.age_the_cas(CA_DAYS - 10)


def let_the_cas_expire(site: Site) -> None:
    site.age_the_cas(CA_DAYS + 10)


def revoke_from_a_backup_whose_certificates_have_expired(site: Site) -> None:
    site.expire("members", "users")
    replace(site, "reports")
    site.restart()


def start_in_another_working_directory(site: Site) -> None:
    with contextlib.chdir(site.machine("a")):
        site.restart()
    site.check_read_only("a")


def lose_all_data(site: Site) -> None:
    replace(site, "root")
    site.lose_all_data()
    with site.client("root") as root:
        until(lambda: root.put(KEY, VALUE), "an empty cluster has formed", START_SECONDS)
    for name in site.running:
        site.check_read_only(name)


def restore_a_point_before_the_first_grant(site: Site) -> None:
    restore(site, site.root / "before-grant.db")
    for name in site.running:
        site.check_read_only(name)


def restore_with_older_folders(site: Site) -> None:
    """Follow the guide, which moves only `member` away."""
    older = site.duplicate()
    replace(site, "reports")
    site.check_withdrawn()
    file, names = save(site), site.stop()
    for name in names:
        shutil.move(site.root / "data" / name / "member", site.root / f"old-{name}")
    site.copy(source=older)
    site.start(*names, flags=(f"--restore-from={file}", "--restore-start-revision=1000000"))
    site.check_serving()


def replace_a_member_and_restore(site: Site) -> None:
    remove(site, "c")
    site.run("revoke", "c")
    add(site, "d")
    restore(site, save(site))


def remove_a_member_without_revoking_it_and_restore(site: Site) -> None:
    remove(site, "c")
    assert "no longer has c" in site.run("renew")
    site.copy("a", "b")
    restore(site, save(site))
    add(site, "d")


def add_a_member_in_another_copy_and_restore(site: Site) -> None:
    add(site, "d", site.duplicate())
    assert "The cluster has d" in site.run("renew")
    site.copy()
    restore(site, save(site))
    remove(site, "d")
    site.run("revoke", "d")
    site.copy()


def move_a_member_and_restore(site: Site) -> None:
    address = site.new_address("a").replace("127.0.0.1", "127.0.0.2")
    assert "cluster move" in site.refused("add", address)
    site.run("move", address, "--folder-only")
    site.copy()
    site.restart("a")
    site.run("move", address)
    site.check_serving()
    restore(site, save(site))


def move_a_member_with_one_command(site: Site) -> None:
    address = site.new_address("c")
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(site.run, "move", address, f"--timeout={START_SECONDS}s")
        config = site.directory / "members/c/raftkv.yaml"
        until(lambda: address.removeprefix("c=") in config.read_text(), "the folder is written", START_SECONDS)
        site.stop("c")
        site.copy("c")
        site.start("c")
        moving.result()
    site.copy()


def narrow_a_grant_of_root(site: Site) -> None:
    site.run("grant", "reports", "--root")
    site.follow(site.run("grant", "reports", "--prefix=/shop/", "--read-only"))


def save_a_snapshot_while_the_first_member_is_down(site: Site) -> None:
    site.stop("a")
    file = save(site)
    site.start("a")
    restore(site, file)


def row(slip: Slip, finding: str = "", *, names: str = "", soak: bool = True) -> object:
    """Return a slip, the code of the doctor's only finding, and the member that this must name."""
    return pytest.param(slip, finding, names, id=slip.__name__, marks=[pytest.mark.soak] * soak)


SLIPS = [
    row(renew_from_an_older_copy, soak=False),
    row(renew_from_an_older_copy_while_all_are_down, "old-directory"),
    row(copy_older_folders_and_restart, "missed-copy"),
    row(restore_only_the_cas),
    row(revoke_what_other_copies_have_renewed, soak=False),
    row(revoke_a_user_of_another_copy),
    row(revoke_while_all_are_down),
    row(revoke_the_wrong_member),
    row(miss_a_revocation, "missed-copy", names="c"),
    row(miss_a_switch, "missed-copy", names="c", soak=False),
    row(skip_a_member_that_missed_the_switch, "missed-copy", names="c"),
    row(miss_a_whole_rotation, "missed-copy", names="c"),
    row(go_back_into_a_finished_rotation),
    row(go_back_before_a_finished_rotation),
    row(start_a_rotation_in_two_copies),
    row(lose_the_directory),
    row(recover_from_an_older_folder),
    row(let_roots_certificate_expire, "certificate"),
    row(let_a_members_certificates_expire, "certificate", names="c"),
    row(let_all_certificates_expire, "certificate"),
    row(let_the_cas_almost_expire, "certificate"),
    row(let_the_cas_expire, "certificate"),
    row(revoke_from_a_backup_whose_certificates_have_expired),
    row(start_in_another_working_directory),
    row(lose_all_data, "authentication-off"),
    row(restore_a_point_before_the_first_grant, "authentication-off", soak=False),
    row(restore_with_older_folders, "missed-copy"),
    row(replace_a_member_and_restore, soak=False),
    row(remove_a_member_without_revoking_it_and_restore),
    row(add_a_member_in_another_copy_and_restore),
    row(move_a_member_and_restore),
    row(move_a_member_with_one_command),
    row(narrow_a_grant_of_root),
    row(save_a_snapshot_while_the_first_member_is_down),
]


@pytest.mark.timeout(400)
@pytest.mark.parametrize(("slip", "finding", "names"), SLIPS)
def test_a_slip_opens_nothing_and_is_cured(tmp_path: Path, slip: Slip, finding: str, names: str) -> None:
    with founded(tmp_path) as site:
        slip(site)
        site.check_withdrawn()
        if finding:
            # Other findings, such as an election after a restart, pass by themselves.
            (found,) = until(
                lambda: (all_ := site.findings()) and [one["code"] for one in all_] == [finding] and all_,
                f"the doctor reports only {finding}",
            )
            assert not names or re.search(rf"\b{names}\b", found["summary"])
            assert "member remove" not in str(found)
            site.cure(found)
        if finding == "authentication-off":
            # The user and its role are gone with the data.
            site.run("grant", "reports", "--prefix=/shop/", "--read-only")
        site.unaware = set()
        site.check_withdrawn()
        site.check_serving()
        until(lambda: not site.findings(), "the doctor finds no problem")
