"""Mutants of the rules that keep histories apart, and that guard against the mistakes of operators."""

from dataclasses import replace
from typing import Any
from unittest.mock import patch

from raftkv.backup.archiver import timelines
from raftkv.pb.peer_pb2 import Description, RestartState
from raftkv.replica.driver.founding import Founding
from raftkv.replica.members import reconcile_plan
from raftkv.replica.members.probes import Presence
from raftkv.replica.members.rolling_restart import RollingRestart
from raftkv.server.datadir import first_start, markers
from raftkv.server.datadir.identity import Identity, first_members, founded_with
from raftkv.server.member import starter
from raftkv.server.member.supersession import Supersession
from raftkv.server.restore import new_data_dir
from raftkv.server.restore.history import RestoreHistory
from raftkv.server.start import decision, survey
from raftkv.server.start.archive_check import ArchiveCheck
from raftkv.transport.peer.authentication import PeerAuthenticator
from tests.simulation.mutants.registry import replaces, searched


def _empty_founders(config: Any) -> dict[str, Description]:
    """Return what the initial members would answer if they were empty, by URL."""
    identity, members = first_members(config)
    return {
        one.peerURLs[0]: Description(identity=replace(identity, member_id=one.ID).message(), empty=True)
        for one in members
    }


@searched("I51", "I53", seeds=40, seconds=1, faults="deployment/other-token")
@replaces(starter, "decide")
def joins_any_caller(original: Any) -> Any:
    """An empty member with --auto-rejoin enters any cluster that calls it, whatever its token."""
    patch.object(survey, "founded_with", lambda config, cluster: config.auto_rejoin).start()

    def decide(config: Any, directory: Any, asked: Any) -> Any:
        if asked and asked.clusters:
            config = replace(config, initial_cluster_token=asked.clusters[0].identity.given_token)
        return original(config, directory, asked)

    return decide


@searched("I52", "I24", seeds=20, seconds=1, faults="deployment/offline-restore")
@replaces(PeerAuthenticator, "is_own")
def admits_other_histories(original: Any) -> Any:
    """A member accepts the messages of any member with its cluster ID."""
    return lambda self, cluster_id, history: cluster_id == self.cluster_id


@searched("I51", seeds=20, seconds=1, faults="deployment/edited-list")
@replaces(starter, "decide")
def founds_beside_a_cluster(original: Any) -> Any:
    """A founder takes a member of another cluster for an empty one."""

    def decide(config: Any, directory: Any, asked: Any) -> Any:
        founds = asked and config.initial_cluster_state == "new"
        if founds and not any(founded_with(config, one.identity) for one in asked.clusters):
            empty = {url: answer for url, answer in _empty_founders(config).items() if url in asked.answers}
            asked = replace(asked, answers=empty, clusters=(), saw_cluster=False)
        return original(config, directory, asked)

    return decide


@searched("I51", seeds=10, seconds=1, faults="deployment/empty-majority")
@replaces(decision, "_found")
def founds_with_a_majority(original: Any) -> Any:
    """An empty majority founds a cluster while the other initial members are silent."""

    def found(config: Any, asked: Any) -> Any:
        if 2 * (1 + len(asked.answers)) > len(config.initial_cluster):
            asked = replace(asked, answers=_empty_founders(config) | asked.answers)
        return original(config, asked)

    return found


@searched("I51", seeds=10, seconds=1, faults="deployment/unmounted-site")
@replaces(starter.Starter, "_check_archive")
def founds_beside_its_archive(original: Any) -> Any:
    """A founder does not look at its --backup-url."""
    return lambda self, directory: None


@searched("I51", seeds=20, seconds=1, faults="deployment/unmounted-site", first=2)
@replaces(ArchiveCheck, "state")
def hides_its_archive(original: Any) -> Any:
    """A founder does not tell the others of its timeline, so those without --backup-url found the cluster."""
    return property(lambda self: Description.NO_OBSTACLE if self.timelines else original.fget(self))


@searched("I53", seeds=20, seconds=1, faults="deployment/moved-peer")
@replaces(survey.Surveyor, "ask")
def ignores_moved_peers(original: Any) -> Any:
    """A new member counts the answer of a voter only at its listed URL, even if there is no leader to update that."""

    async def ask(self: Any, *arguments: Any) -> Any:
        return replace(await original(self, *arguments), callers=())

    return ask


@searched("I62", seeds=10, seconds=1, faults="deployment/offline-restore")
@replaces(new_data_dir, "_skip_revisions")
def restore_keeps_the_revision(original: Any) -> Any:
    """A restored cluster continues at the revision of its snapshot."""
    return lambda store, skip, restored: None


@searched("I62", seeds=10, seconds=1, faults="deployment/forced-start")
@replaces(first_start, "SKIPPED_REVISIONS")
def force_keeps_the_revision(original: Any) -> Any:
    """A forced member continues at its own revision, although the others may have gone further."""
    return 0


@searched("I50", "I53", seeds=40, seconds=1, faults="deployment/forced-start", first=7)
@replaces(markers, "use_up_force")
def forces_at_every_start(original: Any) -> Any:
    """A start does not use up --force-new-cluster."""
    return lambda disk, data_dir: None


@searched("I57", seeds=10, seconds=1, faults="deployment/forced-start,deployment/returning-majority")
@replaces(Identity, "message")
def hides_its_ancestors(original: Any) -> Any:
    """A forced member hides the histories from which it was forced, so an older forced majority keeps serving."""
    return lambda self: original(replace(self, ancestors=()))


@searched("I57", seeds=10, seconds=1, faults="deployment/wiped-founder")
@replaces(Supersession, "_yields_to_leader")
def founder_ignores_its_leader(original: Any) -> Any:
    """A sole founder keeps serving, although the leader of a cluster with its ID lists it."""
    return lambda self, request: False


@searched("I53", seeds=10, seconds=1, faults="deployment/empty-majority")
@replaces(Supersession, "_was_alone")
def survivor_yields_to_an_empty_cluster(original: Any) -> Any:
    """A forced member counts as always alone, so the leader of its wiped peers supersedes it."""
    return lambda self: True


@searched("I57", seeds=10, seconds=1, faults="deployment/empty-majority")
@replaces(Supersession, "_has_leader")
def empty_cluster_ignores_the_survivor(original: Any) -> Any:
    """A forced member does not tell its wiped peers that it has removed them, so they serve an empty store."""

    async def has_leader(self: Any) -> bool:
        return False

    return has_leader


@searched("I57", seeds=10, seconds=1, faults="deployment/returning-majority")
@replaces(markers, "read_successor")
def forgets_that_it_is_superseded(original: Any) -> Any:
    """A superseded member serves again after a restart."""
    return lambda disk, data_dir, history: None


@searched("I50", "I51", "I52", "I53", "I24", seeds=20, seconds=1, faults="deployment/repeated-restore", first=5)
@replaces(Founding, "took_part")
def adopts_an_earlier_restore(original: Any) -> Any:
    """A member that was restored again accepts the ID of the restore in which it has taken part before."""
    return lambda self, member: False


@searched("I53", seeds=20, seconds=1, faults="deployment/needless-force")
@replaces(decision, "_force")
def forces_beside_a_leader(original: Any) -> Any:
    """--force-new-cluster works although the others have a leader, so that a healthy majority is superseded."""
    return lambda config, directory, asked: original(config, directory, asked and replace(asked, clusters=()))


@searched("I51", seeds=40, seconds=1, faults="deployment/restore-from", first=13)
@replaces(RestoreHistory, "check_not_repeated")
def repeats_restores(original: Any) -> Any:
    """A forgotten --restore-from restores again when all volumes are missing."""
    return lambda *arguments: None


@searched("I53", seeds=20, seconds=1, faults="deployment/cloned-members", first=2)
@replaces(reconcile_plan, "_move_problem")
def moves_members_to_copies(original: Any) -> Any:
    """`member reconcile` moves a voter as soon as anything answers at its new URL."""
    return lambda member, seen, voters: "is absent" if seen.at_wanted[member].presence is Presence.ABSENT else ""


@searched("I54", seeds=20, seconds=1, faults="deployment/replaced-site")
@replaces(timelines, "replacements_of")
def overlooks_its_successor(original: Any) -> Any:
    """A cluster that was replaced by a restore takes its successor's timeline for an unrelated one."""
    return lambda timeline, manifests: ()


@searched("I53", seeds=20, seconds=1, faults="deployment/new-settings")
@replaces(RollingRestart, "answer")
def hides_its_restart(original: Any) -> Any:
    """A member that is about to restart tells the others only that it serves."""

    async def answer(self: RollingRestart) -> RestartState:
        return RestartState(serving=(await original(self)).serving)

    return answer
