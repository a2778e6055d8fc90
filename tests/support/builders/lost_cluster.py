"""The archive that a lost cluster has left, for tests of --restore-from."""

from pathlib import Path

from raftkv.backup.archive import Catalog, Span, open_bucket
from raftkv.backup.archive.manifests import read_manifests, write_message
from raftkv.backup.archive.names import ManifestName
from raftkv.testing import until
from tests.support.programs.processes import cluster

KEY = "/key"


def archived(url: str, revision: int) -> Span:
    """Wait until a span of an archive reaches a revision, and return it."""
    bucket = open_bucket(url)
    return until(
        lambda: next((one for one in Catalog.read(bucket).spans if one.last.revision >= revision), None),
        f"revision {revision} is archived",
    )


def shorten_silences(url: str) -> None:
    """Let a restore watch the timelines of stopped clusters as briefly as possible."""
    bucket = open_bucket(url)
    for timeline, manifest in read_manifests(bucket, Catalog.read(bucket).timelines).items():
        manifest.silence_ms = 1
        write_message(bucket, ManifestName(timeline).name, manifest)


def archive_of_a_lost_cluster(directory: Path, url: str, *flags: str) -> None:
    """Archive a cluster in which `KEY` is "good" at revision 2 and "bad" at 3. `directory` gets good.db and bad.db."""
    directory.mkdir(exist_ok=True)
    with cluster(directory, 1, "--backup-url", url, *flags) as old, old.client() as client:
        archived(url, 1)
        for value in ("good", "bad"):
            client.put(KEY, value)
            client.admin.save_snapshot(directory / f"{value}.db")
        archived(url, 3)
    shorten_silences(url)
