"""The simulation finds known bugs that are put back on purpose, with the faults that provoke them."""

import json
import re

import pytest

from tests.simulation.mutants import MUTANTS
from tests.simulation.searching import GUARANTEES, sim

pytestmark = pytest.mark.plain_python("mutants replace methods")

CHANGES = (
    "crash,crash-all,power-failure,partition,isolation,one-way-partition,flapping-links,message-loss,slow-network,pause,"
    "leader-transfer,member-changes"
)
GROWTH = "member-changes,isolation,crash,one-way-partition,power-failure,partition,slow-disk"
QUICKLY_FOUND = [
    ("does-not-persist-votes", 40, "crash-after-vote", ("I6",)),
    ("keeps-one-copy-of-votes", 20, "vote-damage", ("I6", "I24")),
    ("counts-recovering-votes", 20, "lost-copy", ("I4",)),
    ("counts-own-recovering-vote", 20, "lost-copy", ("I4", "I32")),
    ("elects-without-added-voters", 30, "forgotten-change", ("I4",)),
    ("recovering-members-never-vote", 20, "lost-tail", ("I23",)),
    ("keeps-match-index", 40, "lost-tail", ("I23", "I24", "I32")),
    ("accepts-acknowledgements-of-lost-entries", 20, "late-acknowledgement", ("I23", "I24", "I32")),
    ("heartbeats-commit-lost-entries", 20, "lost-tail", ("I5", "I24")),
    ("recovers-when-the-leader-knows", 20, "late-acknowledgement", ("I32",)),
    ("never-recovers", 20, "lost-tail", ("I23",)),
    ("erases-tail-before-marking", 150, "lost-tail", ("I4", "I24", "I32")),
    ("restarts-end-recovery", 20, "lost-tail", ("I24", "I32")),
    ("ignores-the-extent", 20, "lost-tail", ("I24", "I32")),
    ("recovers-after-kills", 20, "cut-write", ("I42",)),
    ("trusts-the-extent-after-reboots", 20, "lost-tail", ("I4", "I24", "I32")),
    ("log-stays-behind-store", 20, "lost-tail", ("I24",)),
    ("proposes-twice", 40, None, ("I21",)),
    ("leases-expire-early", 40, None, ("I16",)),
    ("renews-expired-leases", 120, None, ("I16",)),
    ("leaks-uncommitted-bytes", 30, "overload,isolation,crash", ("I17", "I23")),
    ("leaks-inflight-bytes", 30, "overload,isolation,crash", ("I23",)),
    ("defragments-without-applied-index", 120, "defragmentation,isolation,crash", ("I5", "I24")),
    ("role-changes-keep-applied-index", 120, "defragmentation,isolation,crash", ("I5", "I24")),
    ("defragments-over-snapshot", 120, "defragmentation,isolation,crash", ("I5", "I24")),
    ("campaigns-before-installing-snapshot", 200, "defragmentation,isolation,crash", ("I10",)),
    ("snapshots-keep-old-users", 120, "defragmentation,isolation,crash", ("I5",)),
    ("flushes-over-snapshot", 60, "overtaken-flush", ("I5", "I24")),
    ("does-not-sync-segments", 20, "torn-flush", ("I24",)),
    ("no-directory-sync-before-rename", 40, "torn-commit", ("I24",)),
    ("no-directory-sync-after-rename", 40, "torn-flush", ("I24",)),
    ("removes-segments-early", 40, "torn-commit", ("I24",)),
    ("leaves-files-behind", 40, "torn-flush", ("I29",)),
    ("does-not-verify-values", 40, "store-damage", ("I5", "I11", "I14", "I24", "DecodeError")),
    ("damage-becomes-a-result", 40, "store-damage", ("I5", "I26")),
    ("repairs-without-majority", 60, "differing-state", ("I34",)),
    ("repairs-with-older-store", 20, "lasting-damage", ("I34",)),
    ("repairs-forget-votes", 20, "lasting-damage", ("I34",)),
    ("damaged-members-leave-together", 40, "damaged-pair", ("I36",)),
    ("leaves-without-majority", 20, "damaged-pair", ("I36",)),
    ("remembers-read-errors", 20, "read-hiccup", ("I23", "I24")),
    ("applies-without-rereading", 40, "read-hiccup", ("I24",)),
    ("compares-only-keys", 20, "differing-state", ("I23",)),
    ("hashes-current-state", 20, "heard-damage", ("I35",)),
    ("hashes-compacted-history", 60, "heard-damage,purge,slow-network", ("I35",)),
    ("deletes-differing-stores", 20, "differing-state", ("I34",)),
    ("repairs-repeated-differences", 40, "differing-state", ("I34",)),
    ("accepts-stores-that-do-not-fit", 20, "small-disk", ("I43",)),
    ("every-member-raises-alarms", 20, "small-disk", ("I43",)),
    ("alarms-outlast-their-members", 20, "small-disk", ("I43",)),
    ("never-deletes-kept-files", 20, "small-disk,lost-volume", ("I43",)),
    ("forgets-known-peers", 20, "heard-damage", ("I37",)),
    ("flushes-part-of-a-revision", 40, "slow-entry", ("I5",)),
    ("reads-see-part-of-a-revision", 40, "slow-entry", ("I11", "I14")),
    ("commits-old-terms-by-counting", 100, "short-terms", ("I4", "I5")),
    ("ignores-stale-messages", 100, "lost-campaign", ("I17", "I23")),
    ("renews-without-quorum", 100, "paused-leader", ("I16",)),
    ("counts-replaced-writes", 100, "replaced-write", ("I9",)),
    ("concurrent-member-changes", 100, "partitioned-change", ("I1", "I4", "I5")),
    ("campaigns-with-unapplied-members", 100, "partitioned-change", ("I1", "I4", "I5")),
    ("stalled-leaders-keep-leading", 20, "long-stall", ("I27",)),
    ("transfers-to-slow-disks", 20, "long-stall", ("I27",)),
    ("transfers-without-quorum", 40, "long-stall", ("I27",)),
    ("trusts-dead-leaders", 20, "leader-death", ("I31",)),
    ("skips-pre-vote-after-death", 20, "leader-death", ("I31",)),
    ("successors-split-the-vote", 20, "leader-death", ("I31",)),
    ("succession-ignores-logs", 40, "leader-death", ("I31",)),
    ("reads-wait-for-dead-leaders", 20, "leader-death", ("I31",)),
    ("replaces-live-members", 20, "second-process", ("I33",)),
    ("replaces-without-majority", 60, "second-process", ("I33",)),
    ("new-leaders-assume-silence", 40, "lost-volume", ("I33",)),
    ("forgets-to-promote", 60, "lost-volume", ("I23",)),
    ("rejoins-with-the-old-id", 60, "lost-volume", ("I4", "I5", "I6", "I24", "I32")),
    ("forgets-rollbacks", 20, "rolled-back-volume", ("I44",)),
    ("accepts-removed-members", 40, CHANGES, ("I10", "I23")),
    ("ignores-announced-addresses", 40, "address-changes,crash,isolation", ("I23",)),
    ("snapshots-keep-old-members", 40, CHANGES, ("I5", "I10", "I24")),
    ("followers-trim-too-much", 40, "backup,crash", ("I40", "I41")),
    ("restores-forget-users", 40, "backup", ("I38",)),
    ("expires-copies-by-age", 20, "backup", ("I39",)),
    ("merges-delete-first", 20, "backup", ("I39",)),
]
"""Mutants with the maximum number of seeds, the fault types and the guarantees that may be violated."""
OTHERS = {
    "acknowledges-before-fsync": None,
    "sends-votes-before-fsync": None,
    "truncates-damaged-records": "bit-flip",
    "refuses-torn-writes": None,
    "votes-for-outdated-logs": None,
    "truncates-matching-suffix": None,
    "accepts-mismatched-appends": None,
    "heartbeats-commit-too-much": None,
    "reads-without-quorum": None,
    "late-responses-confirm-reads": "paused-leader",
    "reads-before-first-commit": None,
    "reads-before-applying": None,
    "reads-join-sent-rounds": "slow-network,overload",
    "responses-confirm-later-rounds": "slow-network,overload",
    "applied-index-ahead": None,
    "revision-not-persisted": None,
    "skips-between-pages": None,
    "stale-applied-index-after-snapshot": None,
    "unchecked-txn-ranges": None,
    "progress-overtakes-events": "slow-cpu,client-partition",
    "future-watches-start-early": None,
    "watches-skip-snapshot": "defragmentation,isolation,crash",
    "silent-gaps-after-compaction": None,
    "new-leaders-do-not-extend-leases": None,
    "locks-for-expired-leases": None,
    "promotes-unstarted-learners": None,
    "concurrent-rejoins": "lost-volume",
    "retries-failed-fsync": None,
    "accepts-old-lease-expiries": None,
    "inconsistent-range-batches": "overload,slow-cpu",
    "compaction-drops-deletions": "purge",
    "followers-do-not-help": "backup,crash",
    "copies-only-once": "backup,crash-all",
    "cuts-take-all-table-changes": "backup,slow-disk,overload",
}
"""The other mutants, with their fault types. None: the seed draws them."""
OUTDATED = re.compile("TypeError|AttributeError|NameError")
"""Errors of a mutant that no longer fits the code it replaces. They stop a member too, but prove nothing."""


@pytest.mark.parametrize(("mutant", "seeds", "faults", "guarantees"), QUICKLY_FOUND)
def test_a_known_bug_is_found(mutant: str, seeds: int, faults: str | None, guarantees: tuple[str, ...]) -> None:
    arguments = () if faults is None else ("--faults", faults)
    done = sim("--seeds", str(seeds), "--seconds", "10", "--jobs", "1", *arguments, mutant=mutant)
    assert done.returncode == 1, done.stderr
    (found,) = json.loads(done.stdout)["violations"]
    assert found["violation"].startswith(guarantees)
    assert not OUTDATED.search(found["violation"])
    assert f"to see one: raftkv sim --seed {found['seed']}" in done.stderr


def test_promoted_learners_that_do_not_vote_are_found_in_small_clusters() -> None:
    """Two voters need each other for a quorum, even if one of them has not yet applied its own promotion."""
    arguments = ("--seconds", "12", "--jobs", "1", "--nodes", "1", "--faults", GROWTH)
    assert sim("--seeds", "12", *arguments).returncode == 0
    done = sim("--seeds", "40", *arguments, mutant="promoted-learners-do-not-vote")
    assert done.returncode == 1, done.stderr
    assert "I23" in done.stderr


@pytest.mark.soak
@pytest.mark.parametrize("mutant", OTHERS)
def test_every_other_known_bug_is_found(mutant: str) -> None:
    faults = OTHERS[mutant]
    arguments = ("--seconds", "8") if faults is None else ("--seconds", "10", "--faults", faults)
    done = sim("--seeds", "2000", "--jobs", "1", *arguments, mutant=mutant)
    assert done.returncode == 1, done.stderr
    (found,) = json.loads(done.stdout)["violations"]
    assert not OUTDATED.search(found["violation"])
    assert sim("--seed", str(found["seed"]), *arguments).returncode == 0, "the seed also fails without the mutant"


def test_every_mutant_is_searched_for() -> None:
    """docs/explanations/guarantees.md says why the search cannot find these."""
    searched = {*(mutant for mutant, *_ in QUICKLY_FOUND), *OTHERS, "promoted-learners-do-not-vote"}
    assert set(MUTANTS) - searched == {
        "accepts-concurrent-snapshots",
        "damaged-leaders-take-turns",
        "does-not-borrow-values",
        "does-not-scan",
        "members-in-repair-do-not-vote",
        "members-in-repair-forget-votes",
        "members-in-repair-keep-their-entries",
    }


def test_the_documentation_lists_every_mutant() -> None:
    section = GUARANTEES.read_text().partition("\n## The mutants\n")[2].partition("\n## ")[0]
    assert sorted(re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE)) == sorted(MUTANTS)
    assert f"All {len(MUTANTS)} are found" in section
