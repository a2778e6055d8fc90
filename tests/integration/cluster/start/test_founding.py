"""Empty members found no cluster beside known data: that of an absent member, or a timeline in their archive.

Guarantees: one-history.
"""

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.archive import Catalog, open_bucket
from tests.integration.cluster.archives import wait_archived
from tests.support.builders.lost_cluster import shorten_silences
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.remedies import KEY, VALUE, quoted, run, write

ARCHIVED = "no cluster is founded, because the --backup-url"


def value(running: Cluster) -> bytes | None:
    with running.client() as client:
        found = client.get(KEY)
    return found and found.value


def check_waits(member: Process, words: str) -> str:
    """Wait until a member without data logs why it waits, and return that line."""
    wait_log(member, words)
    assert not member.responds("/readyz")
    assert not (member.data / "member/wal").exists()
    return next(line for line in member.log().splitlines() if words in line)


def test_an_empty_majority_waits_for_the_member_with_data(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        three.kill()
        *wiped, survivor = three.members
        for member in wiped:
            member.data.rename(tmp_path / f"{member.name}.volume")
            member.start()
        for member in wiped:
            line = check_waits(member, ": m2 is missing, and a new cluster needs all initial members")
            assert survivor.peer_url in line
        survivor.start()
        for member in wiped:
            assert member.wait() == 1
            assert "has already been bootstrapped" in member.log().splitlines()[-1]
            shutil.rmtree(member.data)
            (tmp_path / f"{member.name}.volume").rename(member.data)
        three.start()
        assert value(three) == VALUE


@pytest.fixture(scope="module")
def lost(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the `archive` and the `volume` of a sole member that has stopped."""
    directory = tmp_path_factory.mktemp("lost")
    url = f"file://{directory}/archive"
    with cluster(directory, 1, "--backup-url", url, "--backup-interval", "100ms") as old:
        write(old)
        wait_archived(open_bucket(url), 2)
        old.stop()
        old.members[0].data.rename(directory / "volume")
    shorten_silences(url)
    return directory


@pytest.fixture
def url(lost: Path, tmp_path: Path) -> str:
    """A copy of that archive, whose URL needs quotes in a command."""
    return f"file://{shutil.copytree(lost / 'archive', tmp_path / 'the archive')}"


@pytest.fixture
def held(url: str, tmp_path: Path) -> Iterator[tuple[Cluster, str]]:
    """A sole member that waits beside the archive, and its advice."""
    with Cluster(tmp_path, 1, "--backup-url", url) as one:
        one.members[0].start()
        yield one, check_waits(one.members[0], ARCHIVED)


def test_the_data_is_put_back(held: tuple[Cluster, str], lost: Path) -> None:
    one, advice = held
    assert "stop this member, and put the data back" in advice
    one.stop()
    shutil.copytree(lost / "volume", one.members[0].data)
    one.start()
    assert value(one) == VALUE


def test_the_archive_is_restored(held: tuple[Cluster, str]) -> None:
    one, advice = held
    one.stop()
    one.members[0].arguments += shlex.split(re.findall(r"--restore-from '.*?'", advice)[0])
    one.start()
    assert value(one) == VALUE


def test_another_url_is_used(held: tuple[Cluster, str], tmp_path: Path) -> None:
    one, advice = held
    assert "use another --backup-url" in advice
    one.stop()
    one.members[0].set_flag("--backup-url", f"file://{tmp_path}/another")
    one.start()
    assert value(one) is None


def test_the_archive_is_pruned_and_members_without_the_flag_wait_for_that(url: str, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as three:
        *others, archiving = three.members
        archiving.set_flag("--backup-url", url)
        for member in three.members:
            member.start()
        for member in others:
            check_waits(member, f"{ARCHIVED} of member {archiving.name} holds a timeline")
        run(three, quoted(check_waits(archiving, ARCHIVED), "raftctl backup prune"))
        three.wait_ready()
        assert value(three) is None


def test_data_that_appears_during_the_wait_is_not_overwritten(held: tuple[Cluster, str], lost: Path, url: str) -> None:
    one, _ = held
    (member,), bucket = one.members, open_bucket(url)
    shutil.copytree(lost / "volume", member.data, dirs_exist_ok=True)
    bucket.delete([name for timeline in Catalog.read(bucket).timelines.values() for name in timeline.sizes])
    assert member.wait() == 1
    assert member.log().splitlines()[-1].endswith("while this member waited: start it again")
    one.start()
    assert value(one) == VALUE
