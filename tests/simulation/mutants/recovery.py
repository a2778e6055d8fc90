"""Mutants of the ways in which a member recovers from lost or damaged data."""

import asyncio
from typing import Any
from unittest.mock import patch

from raftkv.pb import peer_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import InstallSnapshot
from raftkv.raft.progress import Progress
from raftkv.replica.driver import applier
from raftkv.replica.integrity import state_hashes
from raftkv.replica.integrity.repairs import Repairs
from raftkv.replica.integrity.scrubber import Scrubber
from raftkv.replica.integrity.state_hashes import StateHashes
from raftkv.replica.integrity.value_fetcher import ValueFetcher
from raftkv.replica.members import replacement
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.persistence.snapshot_transfer import REPAIR_TERM
from raftkv.replica.state import changes
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir import markers
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.server.member.lifecycle import MemberLifecycle
from raftkv.server.repair.log_voter import LogVoter
from raftkv.server.repair.store_repair import StoreRepair
from raftkv.store.engine.files import SegmentFile
from raftkv.store.wal import LoggedState, WalContents
from tests.simulation.mutants.registry import replaces, searched, staged

# Starting


@searched("I56", seeds=10, faults="crash")
@replaces(MemberLifecycle, "_catch_up")
def serves_once_it_has_a_leader(original: Any) -> Any:
    """A restarted member serves as soon as it knows a leader, before it has applied what it has missed."""

    async def catch_up(self: MemberLifecycle, replica: Any) -> None:
        await replica.api.leadership.wait()
        self._caught_up.set()
        self._follow(replica)

    return catch_up


# Rejoining


@searched("I33", seeds=20, faults="second-process")
@replaces(replacement, "_check_silent")
def replaces_live_members(original: Any) -> Any:
    """The leader replaces a follower as soon as a process with its name asks."""
    return lambda node, old, attempts: original(node, old, attempts) if old == node.id else None


@searched("I33", seeds=40, faults="lost-volume", first=3)
@replaces(Progress, "observed_silence")
def new_leaders_assume_silence(original: Any) -> Any:
    """A member that has not responded to a new leader yet counts as silent for ever."""
    return property(lambda self: self.silent_ticks)


@searched("I33", seeds=60, faults="second-process", first=2)
@replaces(replacement, "_check_majority")
def replaces_without_majority(original: Any) -> Any:
    """The leader proposes a replacement although the other voters do not respond."""
    return lambda node, old: None


@searched(seeds=2000, faults="lost-volume", soak=True)
@replaces(replacement, "_check_no_other")
def concurrent_rejoins(original: Any) -> Any:
    """The leader replaces a member while another one still rejoins."""
    return lambda node, membership, old: None


@searched("I23", seeds=60, faults="lost-volume", first=5)
@replaces(Membership, "_replace")
def forgets_to_promote(original: Any) -> Any:
    """A member that loses its data again before its promotion stays a learner."""

    def replace_member(self: Membership, change: Any) -> Any:
        self.lineage(change.old).promote = False
        return original(self, change)

    return replace_member


@searched("I4", "I5", "I6", "I24", "I32", seeds=60, faults="lost-volume", first=5)
@replaces(MemberChanges, "replace")
def rejoins_with_the_old_id(original: Any) -> Any:
    """A member that has lost its data gets its ID back."""

    async def keep(self: MemberChanges, request: Any) -> int:
        await self._wait_for_earlier_changes()
        return replacement.choose(self.node, self.membership, request)

    return keep


@searched("I44", seeds=20, faults="rolled-back-volume", first=2)
@replaces(markers, "write_marker")
def forgets_rollbacks(original: Any) -> Any:
    """A member that has noticed a rollback of its data stops, but writes nothing."""
    return lambda disk, data_dir, error: None


# Repair


@searched("I34", seeds=60, faults="differing-state", first=7)
@replaces(Repairs, "send_store")
def repairs_without_majority(original: Any) -> Any:
    """A member offers its store for a repair although no majority confirms its hash."""

    async def send_store(self: Repairs, to: int, *, only_as_leader: bool) -> Any:
        try:
            return await original(self, to, only_as_leader=only_as_leader)
        except StatusError as error:
            if "no majority" not in error.message:
                raise
            assert self._flushed_at is not None
            index = self._flushed_at.index
            return peer_pb2.ConfirmedStore(index=index, hash=await self.checker.answer(index))

    return send_store


@searched("I34", seeds=20, faults="lasting-damage", first=2)
@replaces(Repairs, "send_store")
def repairs_with_older_store(original: Any) -> Any:
    """A repair installs the last flush of another member, which may be older than the damaged store."""

    async def send_store(self: Repairs, to: int, *, only_as_leader: bool) -> Any:
        metadata = StoreCopy(self.state.store.backend).metadata()
        self.outgoing.send(InstallSnapshot(self.node.id, to, REPAIR_TERM, metadata))
        return peer_pb2.ConfirmedStore(index=metadata.index)

    patch.object(StoreRepair, "_is_usable", lambda *_: True).start()
    return send_store


@searched("I34", seeds=20, faults="lasting-damage", first=2)
@replaces(StoreRepair, "_replace")
def repairs_forget_votes(original: Any) -> Any:
    """A repair takes the term of the new store, without a vote."""

    def without_vote(self: StoreRepair, metadata: Any, loaded: Any) -> None:
        self._voter._hard_state = LoggedState(term=0, voted_for=0, commit=0)
        original(self, metadata, loaded)

    return without_vote


@searched("I36", seeds=40, faults="damaged-pair")
@replaces(Repairs, "hash_at")
def damaged_members_leave_together(original: Any) -> Any:
    """A member tells the others neither that it is damaged nor that it is about to leave."""
    return lambda self, index: _state_hash(self.hashes.at(index))


async def _state_hash(hashing: Any) -> Any:
    found = await hashing
    return peer_pb2.StateHash(version=found.version, digest=found.digest)


@searched("I36", seeds=20, faults="damaged-pair")
@replaces(Repairs, "_may_leave")
def leaves_without_majority(original: Any) -> Any:
    """A damaged member leaves without asking whether the others can do without it."""
    return lambda self: asyncio.sleep(0, True)


@searched("I23", "I24", seeds=20, faults="read-hiccup", first=14)
@replaces(SegmentFile, "passed_scrub")
def remembers_read_errors(original: Any) -> Any:
    """A file counts as damaged for good after one failed read."""
    Scrubber.lasting_damage = lambda self: asyncio.sleep(0, self.store.backend.damage)
    return lambda self: None


@searched("I24", seeds=40, faults="read-hiccup", first=10)
@replaces(applier, "REREAD_SECONDS")
def applies_without_rereading(original: Any) -> Any:
    """A member stops for a repair when one read for an entry fails."""
    return ()


@staged("tests/simulation/test_repair.py")
@replaces(LogVoter, "serve")
def members_in_repair_do_not_vote(original: Any) -> Any:
    """A member in repair takes no part in elections."""
    return lambda self, url, member: asyncio.sleep(0)


@staged("tests/simulation/test_repair.py")
@replaces(LogVoter, "_extension")
def members_in_repair_keep_their_entries(original: Any) -> Any:
    """A member in repair with the longest log only refuses its vote."""
    return lambda self, node, request: None


@staged("tests/simulation/test_repair.py")
@replaces(LogVoter, "_record")
def members_in_repair_forget_votes(original: Any) -> Any:
    """A member in repair does not write its vote to its log."""
    return lambda self, hard_state: None


@staged("tests/simulation/test_repair.py")
@replaces(ValueFetcher, "fetch_value")
def does_not_fetch_values(original: Any) -> Any:
    """The transfer of a snapshot ends at a damaged value."""

    async def fetch_value(self: ValueFetcher, wanted: Any) -> bytes:
        raise wanted.damage

    return fetch_value


@staged("tests/simulation/test_repair.py")
@replaces(Repairs, "_intact_members")
def damaged_leaders_take_turns(original: Any) -> Any:
    """A damaged leader transfers leadership to any voter, also to a damaged one."""
    return lambda self: asyncio.sleep(0, self.node.conf_state.voters)


@searched("I23", seeds=20, faults="differing-state")
@replaces(changes, "_replicated_items")
def compares_only_keys(original: Any) -> Any:
    """Members compare the history of their keys, but not leases, users and members."""
    return lambda tables: ()


@searched("I35", seeds=20, faults="heard-damage")
@replaces(StateHashes, "_hash")
def hashes_current_state(original: Any) -> Any:
    """A member hashes the state that it has when it is asked, instead of that at the check."""
    return lambda self, tables, index: original(self, self.state.store.tables(), index)


@searched("I35", seeds=60, faults="heard-damage,purge,slow-network", first=12)
@replaces(state_hashes, "stored_compaction")
def hashes_compacted_history(original: Any) -> Any:
    """A member hashes the state at a check although it has compacted its history since."""
    return lambda tables: 0


@staged("tests/simulation/test_repair.py")
@replaces(Scrubber, "_read")
def does_not_scrub(original: Any) -> Any:
    """The background scrub reads nothing."""
    return lambda self, chunks, bytes_per_second: asyncio.sleep(0)


@searched("I34", seeds=20, faults="differing-state")
@replaces(Quarantine, "add")
def deletes_differing_stores(original: Any) -> Any:
    """Of a store that has differed, the segments are not quarantined."""
    return lambda self, kind, paths, reason: original(self, kind, [p for p in paths if not p.endswith(".seg")], reason)


@searched("I34", seeds=40, faults="differing-state", first=2)
@replaces(Quarantine, "check_differences")
def repairs_repeated_differences(original: Any) -> Any:
    """A member that differs for the second time is repaired again."""
    return lambda self: None


@searched("I37", seeds=20, faults="heard-damage")
@replaces(KnownPeers, "repair")
def forgets_known_peers(original: Any) -> Any:
    """A damaged list of known peers is replaced by an empty one."""
    return lambda self, membership, contents: original(self, membership, WalContents(b""))
