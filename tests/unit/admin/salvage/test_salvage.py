"""What a salvage keeps, lists and refuses for each kind of damage. `tests/unit/admin/salvage/test_model.py` shows that
it never keeps too much, and these tests that it keeps enough.

Guarantees: safe-salvage.
"""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors
from raftkv.admin.salvage import SalvageReport, Version, salvage
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.pb import auth_pb2, log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.raft import Entry, EntryKind, LostEntries
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.markers import write_marker
from raftkv.server.datadir.quarantine import DAMAGED, LOST, REASON, Quarantine
from raftkv.server.repair.store_repair import quarantine_differing_store
from raftkv.store.auth.store import stored_auth
from raftkv.store.lease.store import stored_leases
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.builders.salvaging import Source, fingerprint, keys_at, load

USER = pb.AuthUserAddRequest(name="mallory", options=auth_pb2.UserAddOptions(no_password=True))


@pytest.fixture
def source(tmp_path: Path) -> Source:
    """A sole voter with the keys `bad` and `good` in its store, at revisions 2 and 3."""
    return filled(Source(tmp_path / "data"))


def filled(source: Source) -> Source:
    source.put(b"bad", b"DAMAGED")
    source.put(b"good", b"intact")
    source.flush()
    return source


def saved(source: Source, **options: bool) -> tuple[SalvageReport, Store]:
    file, before = source.root.with_name("salvaged.db"), fingerprint(source.root)
    report = salvage(str(source.root), str(file), **options)
    assert fingerprint(source.root) == before
    assert sorted(os.listdir(file.parent)) == ["data", "salvaged.db"]
    return report, load(file)


def refuses(source: Source, words: str) -> None:
    before = fingerprint(source.root)
    with pytest.raises(OfflineError, match=words):
        saved(source)
    assert (fingerprint(source.root), os.listdir(source.root.parent)) == (before, ["data"])


def values(store: Store, revision: int = 0) -> dict[bytes, bytes]:
    return {key: kv.value for key, kv in keys_at(store, revision).items()}


def put(key: bytes, **fields: Any) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **fields))


def when(compare: pb.Compare, *then: pb.RequestOp) -> pb.TxnRequest:
    return pb.TxnRequest(compare=[compare], success=then)


def value_is(key: bytes, value: bytes) -> pb.Compare:
    return pb.Compare(key=key, target="VALUE", value=value)


# Values


def test_a_damaged_value_is_not_replaced_by_an_older_one(source: Source) -> None:
    source.put(b"bad", b"NEWEST")
    source.put(b"worse", b"ANOTHER")
    source.flush()
    source.close()
    source.damage(b"NEWEST")
    source.damage(b"ANOTHER")
    report, store = saved(source)
    assert (values(store), list(report.missing_keys), report.complete) == (
        {b"good": b"intact"},
        [b"bad", b"worse"],
        False,
    )
    assert [key for _, _, key, _ in store.view().records()] == [b"good"]
    with pytest.raises(errors.Compacted):
        values(store, 5)


def test_a_damaged_old_value_costs_only_the_history_before_its_replacement(source: Source) -> None:
    for value in (b"second", b"third", b"fourth"):
        source.put(b"bad", value)
    source.close()
    source.damage(b"DAMAGED")
    report, store = saved(source)
    assert (report.missing_keys, report.missing_versions) == ({}, [Version(b"bad", 2)])
    assert (store.compacted_revision, store.revision, values(store, 5)[b"bad"]) == (5, 6, b"third")


def test_the_log_provides_a_damaged_value_only_if_it_passes_the_checksum(source: Source) -> None:
    source.add(txn=when(value_is(b"good", b"other"), put(b"bad", value=b"UNUSED!")))
    source.put(b"good", b"NEWEST")
    source.flush()
    source.close(log_after=1)
    source.damage(b"DAMAGED")
    source.damage(b"NEWEST")
    report, store = saved(source)
    assert (values(store), report.recovered) == ({b"good": b"NEWEST"}, [Version(b"good", 4)])


# Transactions


def test_doubt_spreads_to_what_depends_on_it_and_no_further(source: Source) -> None:
    source.add(lease_grant=pb.LeaseGrantRequest(ID=7, TTL=60))
    for key in (b"deleted", b"rewritten"):
        source.put(key, b"old")
    source.put(b"leased", b"old", lease=7)
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"deleted"))
    first = source.add(txn=when(value_is(b"bad", b"DAMAGED"), delete, put(b"rewritten"), put(b"leased")))
    source.add(lease_revoke=pb.LeaseRevokeRequest(ID=7))
    source.put(b"rewritten", b"new")
    second = source.add(txn=when(pb.Compare(key=b"deleted", target="CREATE"), put(b"indirect")))
    source.put(b"later", b"new")
    third = source.add(txn=when(pb.Compare(key=b"later", target="MOD", mod_revision=10), put(b"by revision")))
    source.add(txn=when(pb.Compare(key=b"bad", target="MOD", mod_revision=2), put(b"by old revision", value=b"new")))
    source.add(txn=when(value_is(b"later", b"new"), put(b"by value", value=b"new")))
    source.close()
    source.damage(b"DAMAGED")
    report, store = saved(source)
    assert [one.entry for one in report.undecided] == [first, second, third]
    assert sorted(report.missing_keys) == [b"bad", b"by revision", b"deleted", b"indirect", b"leased"]
    new = dict.fromkeys((b"rewritten", b"later", b"by old revision", b"by value"), b"new")
    assert values(store) == {b"good": b"intact", **new}


def test_revisions_that_may_have_been_used_are_skipped_and_decide_nothing(source: Source) -> None:
    source.add(lease_grant=pb.LeaseGrantRequest(ID=7, TTL=60))
    source.add(txn=when(value_is(b"bad", b"DAMAGED"), put(b"leased", lease=7)))
    source.add(lease_revoke=pb.LeaseRevokeRequest(ID=7))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"good", revision=5))
    source.add(txn=pb.TxnRequest(success=[read, put(b"unless too early")]))
    source.put(b"last", b"new")
    source.close()
    source.damage(b"DAMAGED")
    _, store = saved(source)
    assert {key: kv.mod_revision for key, kv in keys_at(store).items()} == {b"good": 3, b"last": 7}


def test_doubt_spreads_through_permissions_for_the_keys_of_a_lease(source: Source) -> None:
    permission = auth_pb2.Permission(permType="READWRITE", key=b"m/", range_end=b"m0")
    source.add(user_add=pb.AuthUserAddRequest(name="root", options=USER.options))
    source.add(user_grant_role=pb.AuthUserGrantRoleRequest(user="root", role="root"))
    source.add(user_add=USER)
    source.add(role_add=pb.AuthRoleAddRequest(name="m"))
    source.add(role_grant_permission=pb.AuthRoleGrantPermissionRequest(name="m", perm=permission))
    source.add(user_grant_role=pb.AuthUserGrantRoleRequest(user=USER.name, role="m"))
    source.add(lease_grant=pb.LeaseGrantRequest(ID=7, TTL=60))
    source.put(b"m/leased", b"old", lease=7)
    source.add(auth_enable=pb.AuthEnableRequest())
    source.flush()
    root, mallory = (log_pb2.Caller(user=user, revision=source.state.auth.revision) for user in ("root", USER.name))
    source.add(caller=root, txn=when(value_is(b"bad", b"DAMAGED"), put(b"forbidden", lease=7)))
    source.add(caller=mallory, lease_revoke=pb.LeaseRevokeRequest(ID=7))
    # Whether the first grant succeeds decides the number of the second, and so whether the expiry applies to it.
    for lease in (7, 8):
        source.add(caller=root, lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=60))
    source.add(caller=root, put=pb.PutRequest(key=b"expiring", lease=8))
    source.add(lease_expiry=log_pb2.LeaseExpiry(term=1, grants=2, ids=[8]))
    source.add(caller=mallory, put=pb.PutRequest(key=b"m/plain", value=b"new"))
    source.close()
    source.damage(b"DAMAGED")
    report, store = saved(source)
    assert sorted(report.missing_keys) == [b"bad", b"expiring", b"forbidden", b"m/leased"]
    assert values(store) == {b"good": b"intact", b"m/plain": b"new"}


def test_a_transaction_that_is_refused_anyway_puts_nothing_in_doubt(source: Source) -> None:
    source.add(alarm=pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    source.add(txn=when(value_is(b"bad", b"DAMAGED"), put(b"good")))
    source.close()
    source.damage(b"DAMAGED")
    report, store = saved(source)
    assert (values(store), report.undecided) == ({b"good": b"intact"}, [])


# The commit index


def test_all_entries_of_a_sole_voter_are_committed_until_it_adds_another(source: Source) -> None:
    source.put(b"good", b"acknowledged")
    source.change_members(log_pb2.ConfChange(add=pb.Member(ID=2, peerURLs=["http://m2:1"])))
    last = source.put(b"bad", b"perhaps")
    source.close()
    report, store = saved(source)
    assert (values(store), [one.entry for one in report.undecided]) == ({b"good": b"acknowledged"}, [last])


@pytest.mark.parametrize("assume", [False, True])
def test_entries_after_the_commit_index_are_undecided_in_a_larger_cluster(tmp_path: Path, assume: bool) -> None:
    source = filled(Source(tmp_path / "data", voters=3))
    commit = source.put(b"good", b"committed")
    source.add(delete_range=pb.DeleteRangeRequest(key=b"bad"))
    source.close(commit=commit)
    report, store = saved(source, assume_committed=assume)
    assert (values(store), list(report.missing_keys)) == ({b"good": b"committed"}, [] if assume else [b"bad"])
    assert any("others may have acknowledged writes after entry 4" in note for note in report.notes)


def test_an_undecided_change_of_users_is_refused(tmp_path: Path) -> None:
    source = filled(Source(tmp_path / "data", voters=3))
    source.add(user_add=USER)
    source.close()
    refuses(source, "entry 3 changes users or roles.*--assume-committed")
    assert saved(source, assume_committed=True)[0].complete


def test_another_member_is_salvaged_if_only_it_knows_that_a_change_of_users_is_committed(tmp_path: Path) -> None:
    behind, other = (filled(Source(tmp_path / name / "data", voters=3)) for name in ("behind", "other"))
    for source, commit in ((behind, 2), (other, 3)):
        source.add(user_add=USER)
        source.close(commit=commit)
    refuses(behind, "entry 3 changes users or roles.*: salvage another member")
    assert saved(other)[0].complete


# Segments and the manifest

LOSSES: dict[str, Callable[[Path], object]] = {
    "missing": Path.unlink,
    "truncated": lambda path: os.truncate(path, 10),
    "damaged index": lambda path: path.write_bytes(path.read_bytes()[:-1] + b"?"),
}


def with_three_segments(source: Source) -> None:
    source.put(b"bad", b"replaced")
    source.put(b"only there", b"lost")
    source.flush()
    source.put(b"last", b"intact")


@pytest.mark.parametrize("loss", LOSSES)
def test_a_lost_segment_may_have_changed_every_older_key(source: Source, loss: str) -> None:
    with_three_segments(source)
    source.flush()
    source.close()
    LOSSES[loss](source.segments()[1])
    report, store = saved(source)
    assert (values(store), sorted(report.missing_keys)) == ({b"last": b"intact"}, [b"bad", b"good"])
    assert str(source.root) in report.lost[0]


def test_compaction_shows_which_older_keys_a_lost_segment_has_changed(source: Source) -> None:
    with_three_segments(source)
    source.add(compaction=pb.CompactionRequest(revision=6))
    source.flush()
    while source.state.store.compaction_step():
        pass
    source.flush()
    source.close()
    source.segments()[1].unlink()
    report, store = saved(source)
    assert (values(store), report.complete) == ({b"good": b"intact", b"last": b"intact"}, False)


def test_a_whole_log_replaces_a_lost_segment(source: Source) -> None:
    with_three_segments(source)
    source.close(log_after=0)
    source.segments()[1].unlink()
    report, store = saved(source)
    assert (len(values(store)), values(store, 2), report.complete) == (4, {b"bad": b"DAMAGED"}, True)


@pytest.mark.parametrize("missing", [False, True])
def test_damaged_users_are_refused(source: Source, missing: bool) -> None:
    source.add(user_add=USER)
    source.flush()
    source.close()
    if missing:
        (source.root / "member/store/manifest").unlink()
    else:
        source.flip("store/manifest", b"mallory")
    refuses(source, "manifest .* This file holds the users and roles")


@pytest.mark.parametrize("damaged", [False, True])
def test_users_and_leases_in_delta_files_are_saved_or_refused(source: Source, damaged: bool) -> None:
    source.add(user_add=USER)
    for lease in range(1, 201):
        source.add(lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=60))
    source.flush()
    source.add(lease_revoke=pb.LeaseRevokeRequest(ID=1))
    source.flush()
    source.close()
    if damaged:
        source.flip("store/*.delta", b"mallory")
        refuses(source, "delta .* This file holds the users and roles")
    else:
        _, store = saved(source)
        assert values(store) == {b"bad": b"DAMAGED", b"good": b"intact"}
        assert list(stored_auth(store.backend).users) == ["mallory"]
        assert [lease.id for lease in stored_leases(store.backend)] == [*range(2, 201)]


# The log


def test_damage_in_entries_that_the_store_has_applied_costs_nothing(source: Source) -> None:
    source.put(b"good", b"newer")
    source.close(log_after=0)
    source.flip("wal/*.wal", b"intact")
    report, store = saved(source)
    assert (values(store)[b"good"], report.complete) == (b"newer", True)


@pytest.mark.parametrize("lost", [b"middle", b"newest"])
def test_a_lost_entry_is_refused_unless_the_loss_is_accepted(source: Source, lost: bytes) -> None:
    written = [b"oldest", b"middle", b"newest"]
    for value in written:
        source.put(b"good", value)
    source.close()
    source.flip("wal/*.wal", lost)
    refuses(source, "may have changed any key, user or role.*--accept-loss")
    report, store = saved(source, accept_loss=True)
    assert (values(store)[b"good"], report.complete) == (written[written.index(lost) - 1], False)


def test_entries_before_damage_are_not_trusted_if_a_later_leader_may_have_replaced_them(tmp_path: Path) -> None:
    source = filled(Source(tmp_path / "data", voters=3))
    source.put(b"good", b"never committed")
    source.close()
    wal, _ = Wal.open(OsDisk(), str(source.root / "member/wal"))
    with closing(wal):
        wal.repair()
        for index, value in ((3, b"REPLACEMENT"), (4, b"")):
            data = log_pb2.Batch(proposals=[log_pb2.Proposal(put=pb.PutRequest(key=b"k%d" % index, value=value))])
            wal.write([wal.encode((2, 0, index), [Entry(2, index, EntryKind.NORMAL, data.SerializeToString())])])
    source.flip("wal/*.wal", b"REPLACEMENT")
    refuses(source, "--accept-loss")
    assert values(saved(source, accept_loss=True)[1]) == {b"bad": b"DAMAGED"}


def test_a_missing_log_is_refused_unless_the_loss_is_accepted(source: Source) -> None:
    source.close()
    for path in source.root.glob("member/wal/*"):
        path.unlink()
    refuses(source, "holds no log")
    assert len(values(saved(source, accept_loss=True)[1])) == 2


def test_data_that_its_member_has_marked_as_wrong_is_not_reported_as_complete(source: Source) -> None:
    source.close()
    write_marker(OsDisk(), DataDir(str(source.root)), LostEntries())
    refuses(source, "older than what this member has acknowledged.*--accept-loss")
    write_marker(OsDisk(), DataDir(str(source.root)), StateDiffers())
    assert len(saved(source, accept_loss=True)[0].lost) == 2


def test_a_store_that_differed_is_salvaged_until_a_repair_has_replaced_it(source: Source) -> None:
    source.close()
    data_dir = DataDir(str(source.root))
    write_marker(OsDisk(), data_dir, StateDiffers())
    quarantine_differing_store(OsDisk(), data_dir, "a test")
    (problem,) = saved(source)[0].lost
    assert "has differed" in problem


def test_a_quarantined_store_that_differed_is_salvaged_alone_or_with_its_log(source: Source, tmp_path: Path) -> None:
    source.put(b"logged", b"only")
    source.close()
    data_dir = DataDir(str(source.root))
    write_marker(OsDisk(), data_dir, StateDiffers())
    store = quarantine_differing_store(OsDisk(), data_dir, "a test")
    log = Quarantine(OsDisk(), data_dir.path).add(LOST, map(str, Path(data_dir.wal).iterdir()), "a test")
    with pytest.raises(OfflineError, match=r"holds no log.*--accept-loss"):
        salvage(store, str(tmp_path / "store.db"))
    reports = salvage(store, str(tmp_path / "store.db"), accept_loss=True), salvage(log, str(tmp_path / "log.db"))
    assert [(one.keys, "has differed" in one.lost[0]) for one in reports] == [(2, True), (3, True)]


@pytest.mark.parametrize(
    ("kind", "names", "message"),
    [(DAMAGED, ["manifest", REASON], "was repaired"), (LOST, [REASON], "deleted"), (LOST, ["manifest"], "incomplete")],
)
def test_a_partial_quarantine_is_refused(tmp_path: Path, kind: str, names: list[str], message: str) -> None:
    (directory := tmp_path / f"quarantine/0001-{kind}").mkdir(parents=True)
    for name in names:
        (directory / name).touch()
    with pytest.raises(OfflineError, match=message):
        salvage(str(directory), str(tmp_path / "salvaged.db"))


def test_the_empty_store_of_a_joining_member_is_not_complete(tmp_path: Path) -> None:
    source = Source(tmp_path / "data", voters=3)
    source.close(member=4)
    report, _ = saved(source)
    assert (report.keys, report.complete) == (0, False)
    assert "still joining" in report.lost[0]


# Paths


def test_paths_that_would_do_harm_are_refused(source: Source, tmp_path: Path) -> None:
    source.close()
    (tmp_path / "backup.db").write_bytes(b"good")
    (tmp_path / "link").symlink_to(source.root)
    before = fingerprint(tmp_path)
    for directory, file, words in (
        ("data", "backup.db", "exists, and may be a better backup"),
        ("data", "link/salvaged.db", "inside the data directory"),
        ("data", "nowhere/salvaged.db", "cannot write in .*nowhere"),
        ("nowhere", "salvaged.db", "not a data directory"),
    ):
        with pytest.raises(OfflineError, match=words):
            salvage(str(tmp_path / directory), str(tmp_path / file))
    assert fingerprint(tmp_path) == before
    assert salvage(str(tmp_path / "data"), str(tmp_path / "salvaged.db")).complete


def test_a_file_that_appears_during_a_salvage_is_kept(source: Source, tmp_path: Path) -> None:
    source.close()
    file = tmp_path / "backup.db"
    with pytest.raises(OfflineError, match="exists, and may be a better backup"):
        salvage(str(source.root), str(file), progress=lambda *_: file.write_bytes(b"good"))
    assert file.read_bytes() == b"good"


def test_a_file_on_another_disk_helps_if_the_temporary_copy_is_damaged(
    source: Source, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.close()
    failing, healthy = tmp_path / "failing", tmp_path / "healthy"
    failing.mkdir()
    healthy.mkdir()
    # Otherwise a store as small as this one would be copied only in memory.
    monkeypatch.setattr("raftkv.admin.salvage.store.FLUSH_BYTES", 1)

    def damage_failing_disk(*_: object) -> None:
        for segment in failing.rglob("*.seg"):
            segment.write_bytes(segment.read_bytes().replace(b"intact", b"broken"))

    with pytest.raises(OfflineError, match="choose a FILE on another disk"):
        salvage(str(source.root), str(failing / "salvaged.db"), progress=damage_failing_disk)
    assert os.listdir(failing) == []
    assert salvage(str(source.root), str(healthy / "salvaged.db"), progress=damage_failing_disk).complete
    assert keys_at(load(healthy / "salvaged.db"))[b"good"].value == b"intact"
