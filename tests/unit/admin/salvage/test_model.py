"""Whatever is damaged, a salvaged key has its latest value, and a key that is left out is listed.

The model is an undamaged store in memory, which applies the same random log. If the member does not know how much of
its log is committed, the file must agree with the model after each entry that may be the last committed one.

Guarantees: safe-salvage.
"""

import random
import re
import shutil
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from raftkv.admin.salvage import SalvageReport, salvage
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.load.tasks import finish
from raftkv.pb import auth_pb2, log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.auth import stored_auth
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store, hash_as_etcd
from raftkv.store.mvcc.encoding import decode_kv
from raftkv.testing.damage import FAULTS, damage_file
from tests.support.builders.salvaging import Source, fingerprint, keys_at, load, new_state

KEYS = [b"a", b"b", b"c", b"d", b"e", b"f", b"x", b"y"]
"""The user `limited` may use those before `x`."""
LEASES = (1, 2)


class Workload:
    """Random proposals, whose compares often hold, and which often depend on each other."""

    def __init__(self, rng: random.Random, source: Source, voters: int) -> None:
        self._rng = rng
        self._source = source
        self.model = new_state(Backend(), voters)
        self._values = 0

    def add(self, *proposals: log_pb2.Proposal) -> None:
        self._source.term += self._rng.random() < 0.05
        self._source.add(*proposals)
        finish(self.model.apply(self._source.entries[-1]))

    def enable_auth(self) -> None:
        options = auth_pb2.UserAddOptions(no_password=True)
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a", range_end=b"x")
        self.add(
            *(
                log_pb2.Proposal(user_add=pb.AuthUserAddRequest(name=one, options=options))
                for one in ("root", "limited")
            ),
            log_pb2.Proposal(role_add=pb.AuthRoleAddRequest(name="some")),
            log_pb2.Proposal(role_grant_permission=pb.AuthRoleGrantPermissionRequest(name="some", perm=permission)),
            log_pb2.Proposal(user_grant_role=pb.AuthUserGrantRoleRequest(user="root", role="root")),
            log_pb2.Proposal(user_grant_role=pb.AuthUserGrantRoleRequest(user="limited", role="some")),
            log_pb2.Proposal(auth_enable=pb.AuthEnableRequest()),
        )
        assert self.model.auth.enabled

    def step(self) -> None:
        self.add(*(self._proposal() for _ in range(self._rng.choice((1, 1, 2)))))

    def _proposal(self) -> log_pb2.Proposal:
        rng, lease = self._rng, self._rng.choice(LEASES)
        grants = self.model.leases.grants - rng.randrange(2)
        choices: dict[str, tuple[int, Any]] = {
            "put": (8, lambda: self._put(rng.choice(KEYS))),
            "txn": (10, lambda: self._txn(rng.sample(KEYS, 4))),
            "delete_range": (2, lambda: pb.DeleteRangeRequest(**self._span(rng.choice(KEYS)))),
            "lease_grant": (3, lambda: pb.LeaseGrantRequest(ID=lease, TTL=60)),
            "lease_revoke": (2, lambda: pb.LeaseRevokeRequest(ID=lease)),
            "lease_expiry": (1, lambda: log_pb2.LeaseExpiry(term=self._source.term, grants=max(0, grants), ids=LEASES)),
            "compaction": (1, lambda: pb.CompactionRequest(revision=self._revision())),
        }
        [name] = rng.choices(list(choices), [weight for weight, _ in choices.values()])
        caller = log_pb2.Caller(user=rng.choice(("root", "limited")), revision=self.model.auth.revision)
        return log_pb2.Proposal(caller=caller, **{name: choices[name][1]()})

    def _revision(self) -> int:
        return max(1, self.model.store.revision + self._rng.randrange(-2, 3))

    def _span(self, key: bytes) -> dict[str, bytes]:
        return {"key": key, "range_end": bytes([key[0] + 3]) if self._rng.random() < 0.25 else b""}

    def _put(self, key: bytes) -> pb.PutRequest:
        rng = self._rng
        self._values += 1
        keep_value, keep_lease = rng.random() < 0.15, rng.random() < 0.15
        return pb.PutRequest(
            key=key,
            value=b"" if keep_value else b"value %04d" % self._values,
            ignore_value=keep_value,
            lease=0 if keep_lease else rng.choice((0, 0, *LEASES)),
            ignore_lease=keep_lease,
        )

    def _compare(self) -> pb.Compare:
        rng, key = self._rng, self._rng.choice(KEYS)
        target, field = rng.choice(
            [("VALUE", "value")] * 3
            + [("MOD", "mod_revision"), ("CREATE", "create_revision"), ("VERSION", "version"), ("LEASE", "lease")]
        )
        current = keys_at(self.model.store).get(key)
        expected: dict[str, Any] = {} if current is None else {field: getattr(current, field)}
        return pb.Compare(
            target=target, result=rng.choice(("EQUAL", "EQUAL", "NOT_EQUAL")), **self._span(key), **expected
        )

    def _txn(self, keys: list[bytes]) -> pb.TxnRequest:
        compares = [self._compare() for _ in range(self._rng.choice((1, 1, 2)))]
        return pb.TxnRequest(compare=compares, success=self._branch(keys), failure=self._branch(keys[::-1]))

    def _branch(self, keys: list[bytes]) -> list[pb.RequestOp]:
        operations = []
        for at, key in enumerate(keys[: self._rng.randrange(3)]):
            chance = self._rng.random()
            if chance < 0.6:
                operations.append(pb.RequestOp(request_put=self._put(key)))
            elif chance < 0.8:
                operations.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)))
            elif chance < 0.9:
                operations.append(pb.RequestOp(request_range=pb.RangeRequest(key=key, revision=self._revision())))
            else:
                return [*operations, pb.RequestOp(request_txn=self._txn(keys[at:]))]
        return operations


def damage(rng: random.Random, source: Source) -> None:
    """Damage some values, and sometimes a whole segment or the log."""
    for path in source.segments():
        path.write_bytes(
            re.sub(rb"value ", lambda found: b"VALUE " if rng.random() < 0.3 else found[0], path.read_bytes())
        )
    for file, chance in (("segment", 0.3), ("log", 0.2)):
        if rng.random() < chance and (file == "log" or source.state.store.backend.durable.segments):
            damage_file(source.root, file, rng.choice(("flip", "flip", *FAULTS)), rng)


def check_keys(saved: Store, report: SalvageReport, model: Store) -> None:
    found, expected = keys_at(saved), keys_at(model)
    assert found.keys().isdisjoint(report.missing_keys)
    for key, kv in found.items():
        assert key in expected, "the key was deleted"
        assert (kv.value, kv.lease) == (expected[key].value, expected[key].lease)
        assert kv.mod_revision >= expected[key].mod_revision, "a stale compare could hold"
        assert kv == expected[key] or report.undecided or report.lost
    assert expected.keys() - found.keys() <= report.missing_keys.keys() or report.lost
    assert saved.revision >= model.revision, "a revision would be used twice"


def check_history(saved: Store, model: Store) -> None:
    """Check reads at old revisions, and the previous values that a watcher gets."""
    if saved.compacted_revision > model.revision:
        assert saved.revision == saved.compacted_revision
        return
    for revision in range(max(1, saved.compacted_revision), model.revision + 1):
        assert keys_at(saved, revision) == keys_at(model, revision)
    for key in KEYS:
        kept, true = ([one for one in store.view().records() if one[2] == key] for store in (saved, model))
        assert {*pairwise(kept)} <= {*pairwise(true)}
        assert all(decode_kv(value).value for *_, value in kept if value), "a placeholder was saved"


def run(directory: Path, seed: int) -> list[str]:
    """Salvage one random directory, and return the kinds of things that happened."""
    rng = random.Random(seed)
    voters = rng.choice((1, 1, 3))
    source = Source(directory / "data", voters)
    workload = Workload(rng, source, voters)
    if rng.random() < 0.4:
        workload.enable_auth()
    flushes = []
    for _ in range(rng.randrange(1, 5)):
        for _ in range(rng.randrange(2, 10)):
            workload.step()
        flushes.append(source.flush())
        for _ in range(rng.choice((0, 1, 100))):
            source.state.store.compaction_step(3)
    source.flush()
    for _ in range(rng.randrange(20)):
        workload.step()
    last = len(source.entries)
    commit = rng.randint(max(flushes[-1], last - 4), last)
    source.close(log_after=rng.choice((0, flushes[0], flushes[-1], flushes[-1], flushes[-1])), commit=commit)
    damage(rng, source)

    before, file = fingerprint(source.root), directory / "salvaged.db"
    try:
        report = salvage(str(source.root), str(file))
    except OfflineError as error:
        assert "--accept-loss" in str(error)
        assert not file.exists()
        return ["refused"]
    finally:
        assert fingerprint(source.root) == before
    saved, model = load(file), new_state(Backend(), voters)
    for entry in source.entries:
        finish(model.apply(entry))
        if entry.index >= (last if voters == 1 else commit):
            check_keys(saved, report, model.store)
    check_history(saved, model.store)
    assert stored_auth(saved.backend).users == stored_auth(model.store.backend).users
    if report.complete:
        while model.store.compaction_step():
            pass
        assert hash_as_etcd(saved.view()) == hash_as_etcd(model.store.view())
    kinds = ("complete", "missing_keys", "missing_versions", "undecided", "lost", "recovered")
    return [kind for kind in kinds if getattr(report, kind)]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(100), pytest.param(range(200, 20_000), marks=pytest.mark.soak)])
def test_salvaged_values_are_never_wrong_or_stale(seeds: range, tmp_path: Path) -> None:
    seen: Counter[str] = Counter()
    for seed in seeds:
        try:
            seen.update(run(tmp_path / str(seed), seed))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        shutil.rmtree(tmp_path / str(seed))
    assert len(seen) == 7, seen
    assert min(seen.values()) >= len(seeds) // 50, seen
