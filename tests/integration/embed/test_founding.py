"""An embedded member that has lost its data, but not its archive."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.backup.archive import open_bucket
from raftkv.embed import EmbedError
from tests.integration.cluster.archives import wait_archived
from tests.integration.embed.observing import member, three_peers

pytestmark = pytest.mark.usefixtures("forking")

ADVICE = "holds a timeline.*put the data back.*--restore-from.*another --backup-url.*raftctl backup prune"


@pytest.fixture
def flags(root):
    """The flags of a stopped member in `old`, which has archived a key."""
    url = f"file://{root}/archive"
    flags = [f"--backup-url={url}", "--backup-verify=false", "--backup-interval=100ms"]
    with member(root / "old", flags=flags) as client:
        wait_archived(open_bucket(url), client.put("key", "value"))
    return flags


@pytest.mark.parametrize("wait_for_quorum", [True, False])
def test_entering_fails_until_the_data_is_back(root, flags, wait_for_quorum):
    # With a long grace period, the second block finds the member that still waits.
    embedded = member(root / "data", flags=flags, grace=600, wait_for_quorum=wait_for_quorum)
    with pytest.raises(EmbedError, match=ADVICE), embedded:
        pass
    shutil.copytree(root / "old/member", root / "data/member", dirs_exist_ok=True)
    with embedded as client:
        assert client.get("key").value == b"value"


def test_all_copies_fail_and_then_found_a_cluster_with_another_url(root, flags):
    peers = three_peers()

    def enter(name, flags):
        with member(root / name, peers, name, flags=flags, grace=600) as client:
            return client.get("key")

    with ThreadPoolExecutor(3) as pool:
        errors = [one.exception() for one in [pool.submit(enter, name, flags) for name in peers]]
        assert [isinstance(one, EmbedError) and bool(re.search(ADVICE, str(one))) for one in errors] == [True] * 3
        assert list(pool.map(enter, peers, [[f"--backup-url=file://{root}/another"]] * 3)) == [None] * 3
