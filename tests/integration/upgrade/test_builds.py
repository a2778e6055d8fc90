"""The checkout runs in one cluster with the last release.

Guarantees: rolling-upgrades.
"""

from pathlib import Path

import pytest

from raftkv.protocol.cluster_version import SUPPORTED_VERSION
from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program, until
from tests.integration.upgrade.steps import load, run, wait_version
from tests.support.certificates import Authority
from tests.support.programs.processes import STABLE_LEADER, START_SECONDS, Cluster, free_ports, wait_log
from tests.support.released.builds import Build
from tests.support.released.samples import keys_at, observe, observe_tables
from tests.support.released.writes import enable_auth, write_first

COMPARED = "compared with"


def locked_cluster(directory: Path, program: Program) -> Cluster:
    """Return three members that have one CA for both ports. Their clients have the certificate of root.

    The last member calls the others with a certificate that names no address, as seems the case behind NAT.
    """
    authority = Authority(directory / "certificates")
    running = Cluster(directory, 3, program=program, tls=authority.client_tls("root"), peer_tls=True)
    for member, port in zip(running.members, free_ports(3), strict=True):
        certificate, key = authority.issue(member.name)
        member.set_flag("--listen-metrics-urls", f"http://127.0.0.1:{port}")
        for prefix in ("--", "--peer-"):
            member.arguments += [f"{prefix}cert-file={certificate}", f"{prefix}key-file={key}"]
            member.arguments += [f"{prefix}trusted-ca-file={authority.file}", f"{prefix}client-cert-auth"]
    certificate, key = authority.issue("caller", hosts=())
    running.members[-1].arguments += [f"--peer-client-cert-file={certificate}", f"--peer-client-key-file={key}"]
    return running


@pytest.mark.parametrize("locked", [pytest.param(False, marks=pytest.mark.soak), True], ids=["plain", "locked"])
def test_an_upgrade_from_the_release_loses_no_write(release: Build, tmp_path: Path, locked: bool) -> None:
    old = release.program
    with locked_cluster(tmp_path, old) if locked else Cluster(tmp_path, 3, program=old) as running:
        running.start()
        first, second, third = running.members
        with running.client() as client:
            write_first(client)
            if locked:
                enable_auth(client)
            revisions, tables = observe(client)["revisions"], observe_tables(client)
        with load(running) as acknowledged:
            for member, program in ((first, RAFTKV), (first, old), (first, RAFTKV), (second, RAFTKV), (third, RAFTKV)):
                member.stop()
                comparisons = member.log().count(COMPARED)
                run(member, program)
                # After each start, all members compare the hashes of their whole state.
                wait_log(member, COMPARED, comparisons + 1)
                # A member that is cut off acknowledges nothing.
                known = set(acknowledged)
                until(
                    lambda known=known: len({key.split("/")[1] for key in set(acknowledged) - known}) == 3,
                    "each member acknowledges writes",
                    START_SECONDS,
                )
            wait_version(SUPPORTED_VERSION, *running.members)

        hashes = set()
        for member in running.members:
            with member.client() as client:
                found = {item.key: (item.value, item.revision) for item in client.scan()}
                lost = [key for key, revision in acknowledged.items() if found.get(key) != (key.encode(), revision)]
                assert lost == []
                assert {revision: keys_at(client, int(revision)) for revision in revisions} == revisions
                assert observe_tables(client) == tables
                assert client.admin.alarms() == []
                hashes.add(client.admin.hash_keys(revision=max(acknowledged.values())).hash)
            assert "differ" not in member.log()
            assert not (member.data / "member/quarantine").exists()
        assert len(hashes) == 1


@pytest.mark.parametrize("sender", ["release", "checkout"])
def test_a_snapshot_passes_between_the_release_and_the_checkout(release: Build, tmp_path: Path, sender: str) -> None:
    sending, receiving = (release.program, RAFTKV) if sender == "release" else (RAFTKV, release.program)
    flags = "--snapshot-count=20", "--snapshot-catchup-entries=5", *STABLE_LEADER
    with Cluster(tmp_path, 3, *flags) as running:
        *others, absent = running.members
        # The release takes part from the start, so that the cluster version stays one that it supports.
        for member in running.members:
            member.start(receiving if member is absent else sending)
        running.wait_ready()
        absent.stop()
        leader = running.leader(other_than=absent)
        with leader.client() as client:
            write_first(client)
            for number in range(100):
                client.put(str(number), "v" * 10_000)
            expected = client.admin.hash_keys(), observe_tables(client)
        for member in others:
            wait_log(member, "compacted the log up to")
        run(absent, receiving)
        wait_log(absent, "continues from a snapshot")
        with absent.client() as client:
            assert client.get("99").value == b"v" * 10_000
            assert (client.admin.hash_keys(), observe_tables(client)) == expected
