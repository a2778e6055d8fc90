"""A member writes only to its cluster's archive, and only for that archive's recipients."""

import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from pyrage import x25519

from raftkv.backup.archive import BlockEncoder
from raftkv.backup.archive.block_codec import is_encrypted
from raftkv.backup.archive.labelling import label_archive
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import ArchiveStatus, Problem
from raftkv.backup.archiver.access import ArchiveAccess
from tests.unit.backup.archive.listings import ONE, add_timeline
from tests.unit.backup.archive.world import ArchivedMember, MemoryBucket

pytestmark = pytest.mark.loop("virtual")

KEY, OTHER_KEY = (str(x25519.Identity.generate().to_public()) for _ in range(2))


@pytest.mark.slow
@pytest.mark.parametrize(("first", "then"), [([KEY], []), ([], [KEY]), ([KEY], [OTHER_KEY]), ([KEY], [KEY, OTHER_KEY])])
async def test_other_recipients_upload_nothing_until_the_label_is_changed(
    tmp_path: Path, first: list[str], then: list[str]
) -> None:
    world = ArchivedMember(tmp_path)
    world.encoder = BlockEncoder(first)
    async with world:
        await world.stop()
        before, world.encoder = dict(world.bucket.objects), BlockEncoder(then)
        await world.start(0.1)
        assert world.problems == {Problem.RECIPIENTS}
        await world.write(2)
        await world.restart()
        assert world.bucket.objects == before
        label_archive(world.bucket, world.encoder, force=True)
        await asyncio.sleep(10)
        name = world.timeline.base_backups[1].names[0]
        assert (world.problems, is_encrypted(name, world.bucket.get(name))) == (set(), bool(then))


async def test_new_recipients_get_a_base_backup_even_without_a_gap(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.encoder = BlockEncoder([KEY])
        label_archive(world.bucket, world.encoder, force=True)
        await world.restart()
        assert (world.status.gaps, world.timeline.base_backups[-1].fingerprint) == (0, world.encoder.fingerprint)


async def test_voters_that_disagree_create_no_archive(tmp_path: Path) -> None:
    world = ArchivedMember(tmp_path)
    world.peers |= {2: [KEY], 3: None}
    async with world:
        await asyncio.sleep(20)
        assert (world.problems, world.bucket.objects) == ({Problem.RECIPIENTS}, {})
        world.peers[2] = []
        await asyncio.sleep(10)
        assert not world.problems
        world.check_restores()


@pytest.mark.parametrize("restarts", [False, True])
async def test_an_archive_that_is_gone_is_only_created_again_on_request(tmp_path: Path, restarts: bool) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=1000) as world:
        assert world.status.intact
        world.bucket.objects.clear()
        await (world.restart(0.1) if restarts else asyncio.sleep(15))
        assert (world.problems, world.status.intact) == ({Problem.MISSING}, None)
        await world.write(3)
        assert not world.bucket.objects
        label_archive(world.bucket, world.encoder)
        await asyncio.sleep(10)
        assert not world.problems
        world.check_restores()


@pytest.mark.parametrize("damaged", [False, True])
async def test_a_new_cluster_does_not_label_the_objects_of_another(tmp_path: Path, damaged: bool) -> None:
    world = ArchivedMember(tmp_path)
    add_timeline(world.bucket, ONE, 1, 5)
    world.bucket.objects |= {LABEL: b"?"} if damaged else {}
    before = dict(world.bucket.objects)
    async with world:
        assert (world.problems, world.bucket.objects) == ({Problem.MISSING}, before)


@pytest.mark.parametrize("foreign", [False, True])
async def test_another_url_is_followed_only_to_a_new_archive(tmp_path: Path, foreign: bool) -> None:
    async with ArchivedMember(tmp_path) as world:
        world.bucket = MemoryBucket()
        world.bucket.url = "elsewhere:"
        await world.restart()
        assert (world.problems, world.bucket.objects) == ({Problem.URL}, {})
        label_archive(world.bucket, world.encoder)
        if foreign:
            add_timeline(world.bucket, ONE, 1, 5)
        await asyncio.sleep(10)
        assert (world.problems, bool(world.timeline.spans())) == (({Problem.URL}, False) if foreign else (set(), True))


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["get", "put", "delete", "list", "unshared"])
async def test_a_follower_proves_its_access_within_the_check_interval(tmp_path: Path, fault: str) -> None:
    async with ArchivedMember(tmp_path, check_seconds=15) as world:
        own, status = MemoryBucket(), ArchiveStatus()
        own.objects = world.bucket.objects
        source: Any = SimpleNamespace(marker=world.source.marker, leads=lambda term: False)
        proving = asyncio.create_task(
            ArchiveAccess(replace(world.context, source=source, bucket=own, status=status)).run()
        )
        await asyncio.sleep(1)
        assert not status.problems
        own.fail(fault)
        own.objects = {LABEL: own.objects[LABEL]} if fault == "unshared" else own.objects
        await asyncio.sleep(15)
        assert [*status.problems] == [Problem.UNSHARED if fault == "unshared" else Problem.UNREACHABLE]
        own.fail()
        own.objects = world.bucket.objects
        await asyncio.sleep(15)
        assert not status.problems
        proving.cancel()


async def test_nothing_is_uploaded_while_the_label_cannot_be_read(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, access_seconds=1) as world:
        world.bucket.fail("get", on=LABEL)
        await asyncio.sleep(2)
        await world.write(1, pause=2)
        assert world.timeline.end.revision < world.store.revision
        world.bucket.fail()
        await asyncio.sleep(6)
        world.check_restores()
