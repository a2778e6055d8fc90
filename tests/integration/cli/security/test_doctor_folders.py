"""The doctor's findings about the folders of `raftctl cluster`. test_folder_slips.py has many more causes of them."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftctl.cluster.authority import CA_DAYS
from raftkv.admin.doctor.remedies import Remedy
from raftkv.testing import until
from tests.integration.cli.security.secure_site import Site, founded
from tests.support.remedies import advised, doctor

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """The working directory has the cluster's directory, as the commands for other credentials expect."""
    with founded(tmp_path) as running, contextlib.chdir(tmp_path):
        yield running


def endpoints(site: Site) -> str:
    return ",".join(map(site.endpoint, site.running))


def using(folder: Path) -> list[str]:
    return [f"--credentials={folder}", "--observe=1s"]


def as_root(site: Site) -> list[str]:
    return using(site.directory / "users/root")


def elsewhere(site: Site, user: str) -> list[str]:
    """Return the flags for a copy of a user's folder, from which the doctor cannot see the directory."""
    return using(Path(shutil.copytree(site.directory / "users" / user, site.root / user, dirs_exist_ok=True)))


def wait_for(site: Site, flags: list[str], *codes: str) -> list[dict[str, Any]]:
    """Wait until the doctor reports exactly these problems. An election after a restart passes by itself."""

    def found() -> dict[str, Any] | None:
        report = doctor(endpoints(site), *flags)
        print(report["findings"])
        return report if [one["code"] for one in report["findings"] if one["severity"] != "note"] == [*codes] else None

    return until(found, f"the doctor reports {codes}")["findings"]


def test_a_missed_revocation_is_named_and_cured(site: Site) -> None:
    """Guarantees: lasting-revocations."""
    older, stale = site.duplicate(), elsewhere(site, "reports")
    site.steal("reports")
    site.run("revoke", "reports", "--replace")
    site.copy("a", "b")
    found = advised(endpoints(site), "missed-copy", Remedy.COPY_FOLDERS, flags=elsewhere(site, "root"))
    assert (found["severity"], found["members"]) == ("critical", ["c"])
    site.type_in(found["commands"])
    site.check_withdrawn()
    site.type_in(advised(endpoints(site), "missed-copy", Remedy.COPY_CREDENTIALS, flags=stale)["commands"])
    site.go_back_to(older)
    site.type_in(advised(endpoints(site), "old-directory", Remedy.UPDATE_DIRECTORY, flags=as_root(site))["commands"])
    site.copy()
    wait_for(site, stale)


def test_a_lost_member_is_replaced_and_its_keys_are_revoked(site: Site) -> None:
    site.stop("c")
    stolen = Path(shutil.move(site.machine("c"), site.root / "stolen")) / "client"
    shutil.rmtree(site.root / "data/c")
    *prepare, add = advised(endpoints(site), "down", Remedy.REVOKE_AND_REPLACE, flags=as_root(site))["commands"]
    assert site.admits("a", stolen)
    site.type_in(prepare)
    site.copy()
    site.start("c")
    site.type_in([add])
    site.check_serving()
    site.withdrawn.append(stolen)
    site.check_withdrawn()
    assert not [one for one in wait_for(site, as_root(site)) if one["code"] == "learner"]


def test_a_member_that_never_started_is_removed_and_its_keys_are_revoked(site: Site) -> None:
    address = site.new_address("d")
    until(lambda: "d has not joined" in site.attempt("add", address, "--timeout=2s").stderr, "d is added")
    stolen = Path(shutil.copytree(site.directory / "members/d/client", site.root / "stolen"))
    found = advised(endpoints(site), "not-started", Remedy.REVOKE_REMOVED, flags=as_root(site))
    assert site.admits("a", stolen)
    site.type_in([command.replace("revoke NAME", "revoke d") for command in found["commands"]])
    site.copy()
    site.withdrawn.append(stolen)
    site.check_withdrawn()
    wait_for(site, as_root(site))


@pytest.mark.soak
def test_a_member_that_missed_a_rotation_is_not_taken_for_down(site: Site) -> None:
    """Guarantees: lasting-revocations."""
    site.run("rotate-ca", "start")
    site.copy()
    for step in ("switch", "finish"):
        site.run("rotate-ca", step, "--skip=c")
        site.copy("a", "b")
    site.restart("a", "b")
    found, *_ = wait_for(site, elsewhere(site, "root"), "missed-copy")
    assert found["evidence"][0] == "c has missed `rotate-ca switch`. It still trusts a retired CA."
    assert "remove" not in str(found)
    log = until(lambda: "Do not add that CA" in (text := (site.root / "a.log").read_text()) and text, "a refuses c")
    assert "add the CA that signed it" not in log
    site.type_in(found["commands"])
    site.check_serving()


def test_expired_certificates_are_one_finding_although_they_lock_the_doctor_out(site: Site) -> None:
    site.expire("members", "users")
    site.copy()
    found = advised(endpoints(site), "certificate", Remedy.RENEW_ALL, flags=as_root(site))
    assert found["summary"].startswith("The certificates of a, b, c and this client expired ")
    site.type_in(found["commands"])
    site.copy("a", "b")
    found, *_ = wait_for(site, as_root(site), "missed-copy")
    assert found["evidence"][0] == "c has an expired certificate, but its folder has a new one."
    site.type_in(found["commands"])
    site.check_serving()


@pytest.mark.soak
def test_expiring_cas_are_rotated_and_a_revoked_member_is_removed(site: Site) -> None:
    site.age_the_cas(CA_DAYS - 10)
    site.type_in(advised(endpoints(site), "certificate", Remedy.ROTATE_CA, flags=as_root(site))["commands"])
    site.check_serving()
    site.run("revoke", "c")
    site.copy("a", "b")
    wait_for(site, as_root(site), "revoked-member")
    (command,) = advised(endpoints(site), "revoked-member", Remedy.REMOVE_REVOKED, flags=as_root(site))["commands"]
    until(lambda: site.root_command(*command.split()[1:]).status == 0, "c is removed", pause=0.2)
    site.stop("c")
    wait_for(site, as_root(site))


@pytest.mark.soak
def test_authentication_that_is_off_is_found_with_any_credentials(site: Site) -> None:
    with site.client("root") as root:
        root.auth.disable()
    notes = wait_for(site, elsewhere(site, "root"))
    assert "authentication-off" in [one["code"] for one in notes]
    wait_for(site, as_root(site), "authentication-off")
    found = advised(
        endpoints(site), "authentication-off", Remedy.ENABLE_AUTHENTICATION, flags=elsewhere(site, "reports")
    )
    wait_for(site, elsewhere(site, "root"), "authentication-off")
    site.type_in(found["commands"])
    site.check_serving()
