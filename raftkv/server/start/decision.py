"""Decide: what a member does at its start, as a pure function of its settings, its directory and its peers.

`raftkv.server.start.cases` has the action for each case. The rules for a first start are those of
docs/design.md#wiped-members: a member that has lost its data has forgotten its votes, so it must never take part under
its old ID again.

etcd instead checks whether the member has published its client URLs. That happens after its first acknowledgement, and
the check is skipped if the peers do not respond. The leader's match index would not do either, because it is lost with
the leader.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from raftkv.pb.peer_pb2 import Description, KnownMembers, RestoreOffer
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol import cluster_version
from raftkv.replica.members.replacement import listed_at
from raftkv.replica.runtime.failures import AUTO_REJOIN_HINT, explain_conflict
from raftkv.server.assembly import replica_options
from raftkv.server.config import Config
from raftkv.server.config.settings import check_first_start
from raftkv.server.datadir.data_dir import PREPARED, member_directory
from raftkv.server.datadir.identity import Identity, first_members, founded_with, mistaken_for
from raftkv.server.datadir.markers import CONFLICTS
from raftkv.server.repair.rejoin import NO_MAJORITY
from raftkv.server.restore.offers import Offers, decided_token, read_offers
from raftkv.server.start.cases import Case
from raftkv.server.start.directory import Directory
from raftkv.server.start.survey import Cluster, Survey
from raftkv.store.engine import StoreDamaged
from raftkv.system import quoting

CALLERS_SECONDS = 2.0
"""Time within which running members try again to open their streams to this one."""
PATIENCE_SECONDS = 10.0
"""Time for which a limited wait lasts, in addition to two election timeouts."""
MAX_NAMED_TIMELINES = 5
"""Most timelines in one suggested command, because the log and systemd cut long messages."""
_ARCHIVED = "no cluster is founded, because the --backup-url"
"""The supervisor of an embedded member looks for this phrase in the log."""
_ADD_FIRST = "run `raftctl member add` first, and use the --initial-cluster it prints"
_CLUSTER_EXISTS = (
    "To restore, stop all members and move `member` out of each data directory. To return to that cluster, "
    "put this member's data back"
)
_FORGOTTEN = (
    "it has forgotten its votes and must not vote again. If its --data-dir was only moved or not mounted, put it back, "
    f"but never an older copy. Otherwise remove the member and add it as a new one. {AUTO_REJOIN_HINT}"
)


@dataclass(frozen=True, slots=True)
class Decision:
    """What to do, and why."""

    case: Case
    reason: str = ""
    """For the operator. That of a wait or a refusal includes the remedy."""
    identity: Identity | None = None
    """To found or join: the member's identity. To replace: that of the cluster."""
    known: KnownMembers = field(default_factory=KnownMembers)
    """To found or join: the members."""
    leader: str = ""
    """To replace: the URL of the leader."""
    token: str = ""
    """To restore: the token of the new cluster, once that is decided."""
    proof: str = ""
    """What shows that this member has run before. An empty member records it, so that it never founds a cluster."""


def decide(config: Config, directory: Directory, survey: Survey | None) -> Decision:
    """Return what a member does next.

    Args:
        config: the settings. `force_new_cluster` is unset if the previous start had that flag too.
        directory: what the data directory holds.
        survey: what the peers have answered; None if they have not been asked.

    Raises:
        ConfigError: the directory is empty, and the --initial-… flags that it needs contradict each other.
    """
    if config.force_new_cluster and directory.identity and (forced := _force(config, directory, survey)):
        return forced
    if settled := _by_directory(config, directory):
        return settled

    # The directory is empty. With --auto-rejoin, it may also hold lost data, or that of a removed member.
    restores = directory.empty and bool(config.restore_from)
    if not config.auto_rejoin:
        check_first_start(config)
    if survey is None:
        return Decision(Case.NOT_ASKED)
    listens = (config.auto_rejoin or restores) and not _has_peers(config, directory, survey)
    if listens and survey.seconds < CALLERS_SECONDS:
        return Decision(Case.LISTENING, "its cluster may have grown since its flags were written")
    if restores and (restoring := _restore(config, directory, survey)):
        return restoring
    if not survey.clusters:
        return _without_cluster(config, directory, survey)

    clusters, urls = survey.clusters, survey.spelled(config.initial_advertise_peer_urls)
    # As in etcd, the token does not matter in the state `existing`.
    if not (directory.identity or directory.history) and config.initial_cluster_state == "new":
        clusters = [one for one in clusters if one.identity.given_token == config.initial_cluster_token]
    if not clusters:
        return Decision(
            Case.OTHER_TOKEN,
            f"{_named(survey.clusters)} has another token: check --initial-cluster and --initial-cluster-token of "
            "both. To enter that cluster, use --initial-cluster-state existing. To found a new one, stop that one",
        )
    expecting = [one for one in clusters if one.has_added(urls) or (one.leader and listed_at(one.members, urls))]
    chosen = expecting or [one for one in clusters if one.leader] or clusters
    if len(chosen) > 1:
        return Decision(Case.AMBIGUOUS, f"{_named(chosen)} answer: stop the members of all but one")
    return _with_cluster(config, directory, survey, chosen[0])


def _force(config: Config, directory: Directory, survey: Survey | None) -> Decision | None:
    """Decide on --force-new-cluster. Return None to ignore it, because a leader lists a member at this URL."""
    if survey is None:
        return Decision(Case.NOT_ASKED)
    for cluster in survey.clusters:
        # A copy of the data at another URL may be forced at any time, because that takes no member from the cluster.
        urls = survey.spelled(config.initial_advertise_peer_urls)
        # This process may also have answered itself, at a URL that its flags omit.
        urls += [url for url, answer in survey.answers.items() if answer == survey.own]
        # The stored URL counts too: a member may still run there after `member update`.
        current = {one.ID for one in cluster.members}
        if listed_at([*cluster.members, *(one for one in directory.members if one.ID in current)], urls):
            if cluster.leader:
                return None
            voters = {one.ID for one in cluster.members if not one.isLearner}
            running = {one.identity.member_id for one in cluster.answers.values() if one.HasField("known")}
            if 2 * len(voters & running) > len(voters) and not _overdue(config, survey):
                return Decision(Case.FORCE_DELAYED, "--force-new-cluster is set, but a majority runs")
    if not directory.opens:
        return Decision(Case.FORCE_IMPOSSIBLE, _described(directory.lost or directory.damage))
    return Decision(Case.FORCED)


def _by_directory(config: Config, directory: Directory) -> Decision | None:
    """Decide the cases that need no peers. Return None for all others."""
    path = member_directory(config.data_dir)
    if directory.conflict:
        # This data may be the better copy, so no repair or rejoin may give it up.
        return Decision(
            Case.CONFLICT,
            f"{explain_conflict('an earlier run found the conflict')}. If the only cause was a member of an earlier "
            f"cluster, stop that one for good instead, and delete {path}/wal/{CONFLICTS}",
        )
    if directory.lost:
        remedy = f"{AUTO_REJOIN_HINT}; to restore, move {path} away" if config.restore_from else AUTO_REJOIN_HINT
        return None if config.auto_rejoin else Decision(Case.LOST, f"{directory.lost}. {remedy}")
    if identity := directory.identity:
        if directory.removed:
            reason = (
                f"{identity.member_id:x}: the member has been permanently removed from the cluster, and "
                f"{config.data_dir} can no longer be used: add a new member with an empty --data-dir"
            )
            return None if config.auto_rejoin else Decision(Case.REMOVED, reason)
        if directory.damage:
            return Decision(Case.DAMAGED_ALONE if directory.alone else Case.DAMAGED, _described(directory.damage))
        if directory.lost_writes:
            return Decision(
                Case.LOST_WRITES,
                f"the log in {path} has lost records that were synced, and it lists no other voter, so acknowledged "
                "writes may be missing. Check the disk, and restore a backup. To continue with the remaining data "
                "instead, start once with --force-new-cluster",
            )
        if other := mistaken_for(config, identity, directory.members):
            return Decision(
                Case.WRONG_DIRECTORY,
                f"{config.data_dir} belongs to member {identity.member_id:x}, but the flags name member {other:x}: "
                "use another --data-dir, or the --name and URLs it was created with",
            )
        return Decision(Case.INTACT)
    if directory.offer and not config.restore_from:
        reason = f"{config.data_dir} holds an unfinished restore: set --restore-from again, or delete {path}/{PREPARED}"
        return Decision(Case.UNFINISHED_RESTORE, reason)
    return None


def _restore(config: Config, directory: Directory, survey: Survey) -> Decision | None:
    """Decide on --restore-from for an empty member (docs/design.md#restores). Return None to ignore the flag."""
    offers = offers_in(config, survey)
    if directory.offer and survey.own.restore.stage == RestoreOffer.DECIDING:
        return Decision(Case.RESTORE_DECIDED, token=directory.offer.cluster_token)
    if directory.offer and (token := decided_token(config, directory.offer, offers)):
        return Decision(Case.RESTORE_DECIDED, token=token)
    # Without a leader, the operator may be about to delete the remaining data in order to restore. But an added member
    # cannot wait for a leader, because the election may need its vote.
    if any(one.leader or one.has_added(survey.spelled(config.initial_advertise_peer_urls)) for one in survey.clusters):
        return None
    check_first_start(config)
    if offers.obstacles or offers.deciding:
        remedy = f". {_CLUSTER_EXISTS}" if survey.clusters else ""
        return Decision(Case.RESTORE_BLOCKED, ("; ".join(offers.obstacles) or "another member is deciding") + remedy)
    return Decision(Case.RESTORE_READY)


def _without_cluster(config: Config, directory: Directory, survey: Survey) -> Decision:
    problem = describe_loss(config, directory)
    is_new = config.initial_cluster_state == "new"
    if directory.empty and is_new:
        if not directory.took_part:
            return _found(config, survey)
        problem += ", but an earlier start has learned that this member took part"
        remedy = f"If that cluster is gone for good, delete {member_directory(config.data_dir)}"
        if not config.auto_rejoin:
            return Decision(Case.RAN_BEFORE, f"{problem}: {_FORGOTTEN}. {remedy}")
        problem += f". {remedy}"
    if not _has_peers(config, directory, survey):
        state = "" if is_new else "--initial-cluster-state is existing, but "
        return Decision(
            Case.NO_PEERS,
            f"{state}{problem}. It cannot join, because --initial-cluster names no other member: name all of them, "
            "as `raftctl member add` prints them. If this is the only member, put its --data-dir back, or restore a "
            "backup (`raftctl snapshot restore`)",
        )
    if not config.auto_rejoin and not survey.saw_cluster and _overdue(config, survey):
        return Decision(
            Case.UNREACHABLE,
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs "
            f"({_missing(survey)}): start a member there, or correct --initial-cluster",
        )
    reason = f"no member responds for its cluster ({_missing(survey)}), and {problem}"
    return Decision(Case.NO_ANSWER, _advised(config, survey, reason))


def _found(config: Config, survey: Survey) -> Decision:
    """Found a cluster if all initial members are empty, and none has an archive with a timeline.

    An empty majority proves nothing, because it may have lost its data while the rest is down.
    """
    identity, members = first_members(config)
    names = {url: name for name, urls in config.initial_cluster for url in urls}
    others = {one.ID: names[one.peerURLs[0]] for one in members if identity.member_id != one.ID}
    answers = [survey.answers[url] for url, name in names.items() if name != config.name and url in survey.answers]
    if restoring := [one.restore.name for one in answers if one.HasField("restore")]:
        return Decision(Case.TOO_FEW_FOUNDERS, f"member {restoring[0]} has --restore-from: give it to all members")
    founders = survey.answers_of([one for one in members if one.ID in others], identity, may_have_moved=False)
    archives = {others[one.identity.member_id]: one.archive for one in founders}
    if missing := sorted({*others.values()} - archives.keys()):
        absent = f"{', '.join(missing)} {'is' if len(missing) == 1 else 'are'} missing"
        reason = f"{absent}, and a new cluster needs all initial members: {_missing(survey, identity)}"
        return Decision(Case.TOO_FEW_FOUNDERS, reason)
    if survey.timelines:
        return Decision(Case.ARCHIVED, _ways_on(config, survey.timelines))
    # Members without the flag wait too, or a majority of them would found the cluster, and the others would join it.
    archives[config.name] = survey.own.archive
    if holders := [name for name, state in archives.items() if state == Description.HAS_TIMELINE]:
        reason = f"{_ARCHIVED} of member {holders[0]} holds a timeline: that member's log says what to do"
        return Decision(Case.ARCHIVED, reason)
    if listing := [name for name, state in archives.items() if state == Description.NOT_LISTED]:
        return Decision(Case.ARCHIVE_NOT_LISTED, f"member {listing[0]} cannot list its --backup-url yet")
    return Decision(Case.NEW_CLUSTER, identity=identity, known=KnownMembers(initial_members=members))


def _with_cluster(config: Config, directory: Directory, survey: Survey, cluster: Cluster) -> Decision:
    name, urls = f"cluster {cluster.identity.cluster_id:x}", survey.spelled(config.initial_advertise_peer_urls)
    known = _member_list(config, cluster)
    if not known.members:
        return Decision(Case.NO_ANSWER, _advised(config, survey, f"no member of {name} serves"))
    own = listed_at(known.members, urls)
    proof = _proof_of_start(directory, cluster, known, own) if own else ""
    if problem := cluster_version.too_new(name, cluster.known.cluster_version):
        return Decision(Case.TOO_OLD, problem, proof=proof)

    # Has this process lost the data of a current member?
    if directory.identity:
        # A member that was replaced keeps its place. One that an operator has removed must be added again.
        former = directory.identity.member_id
        replaced = any(former in one.predecessors for one in known.lineages)
        is_lost = replaced or (not directory.removed and any(former == one.ID for one in known.members))
    else:
        is_lost = own is not None and bool(proof or (directory.lost and not cluster.has_added(urls)))
    if is_lost:
        problem = describe_loss(config, directory) + (f", but {proof}" if directory.empty else "")
        if not config.auto_rejoin:
            return Decision(Case.TOOK_PART, f"{problem}: {_FORGOTTEN}", proof=proof)
        if not cluster.leader:
            reason = f"{problem}, and there is no leader at {', '.join(sorted({*survey.answers, *survey.silent}))}"
            return Decision(Case.NO_LEADER, _advised(config, survey, reason), proof=proof)
        return Decision(Case.REPLACEABLE, problem, cluster.identity, leader=cluster.leader, proof=proof)

    # etcd's check of --initial-cluster. A member that lags may not know of the addition yet, so it is given time.
    # Without a leader, a listed member skips the check, because the election may need its vote.
    is_new, is_needed = config.initial_cluster_state == "new", own is not None and not cluster.leader
    if not (is_new or is_needed or config.auto_rejoin) and (difference := _difference(config, survey, cluster)):
        return Decision(Case.OTHER_MEMBERS if _overdue(config, survey) else Case.NOT_ADDED, difference)
    if own is None:
        remedy = "Add one with `raftctl cluster add` or `member reconcile`, or stop this process or correct its flags"
        return Decision(Case.NOT_ADDED, f"{name} has no member at {','.join(urls)}. {remedy}")
    if proof:
        remedy = "Stop this process if that member runs elsewhere. If its data is lost, remove it, and add it again"
        return Decision(Case.TAKEN, f"{name} has member {own.ID:x} at {urls[0]}, which has started before. {remedy}")
    if not _is_first_start(config, survey, cluster, known, own):
        reason = f"too few voters confirm that this is a first start: {_missing(survey, cluster.identity)}"
        return Decision(Case.UNCONFIRMED, reason)
    return Decision(Case.ADDED, describe_loss(config, directory), replace(cluster.identity, member_id=own.ID), known)


def _is_first_start(config: Config, survey: Survey, cluster: Cluster, known: KnownMembers, own: Member) -> bool:
    """Return whether more than half of the other voters deny knowing a member.

    A member that has taken part is known to a majority that includes itself (`raftkv.server.start.registration`), so
    one of them would know it. A voter whose record is damaged is unsure, and cannot deny. An empty one may have lost
    its record, so it counts only among founders whose directories an operator has looked at.
    """
    others = [one for one in known.members if not one.isLearner and one.ID != own.ID]
    answers = survey.answers_of(others, cluster.identity, may_have_moved=not cluster.leader)
    denials = [one for one in answers if not one.unsure and own.ID not in one.known_peers]
    is_founder = any(own.ID == one.ID for one in known.initial_members)
    if config.auto_rejoin or config.initial_cluster_state != "new" or not is_founder:
        denials = [one for one in denials if not one.empty]
    return len(denials) > len(others) // 2


def _member_list(config: Config, cluster: Cluster) -> KnownMembers:
    """Return the cluster's members. If only members in repair answer, a founder takes them from its own flags."""
    if not cluster.lists and config.initial_cluster_state == "new" and founded_with(config, cluster.identity):
        _, members = first_members(replace(config, initial_cluster_token=cluster.identity.cluster_token))
        return KnownMembers(members=members, initial_members=members)
    known = KnownMembers()
    known.CopyFrom(cluster.known)
    known.members.extend(one for one in cluster.members if one not in cluster.known.members)
    return known


def _proof_of_start(directory: Directory, cluster: Cluster, known: KnownMembers, member: Member) -> str:
    """Return what shows that a member has run before; empty if nothing does."""
    # Scripts search for this phrase of etcd.
    bootstrapped = f"member {member.ID:x} has already been bootstrapped"
    for answer in cluster.answers.values():
        named = any(member.ID == one.ID and one.name for one in answer.known.members)
        if named or (member.ID in answer.known_peers and not answer.empty):
            return f"{bootstrapped} (member {answer.identity.member_id:x} knows that it took part in this cluster)"
    if directory.took_part and any(member.ID == one.ID for one in known.initial_members):
        return f"{bootstrapped} (an earlier start has learned that this member took part)"
    return ""


def _difference(config: Config, survey: Survey, cluster: Cluster) -> str:
    """Return how the members differ from --initial-cluster, in etcd's words; empty if they do not."""
    given = sorted(survey.spelled(urls) for _, urls in config.initial_cluster)
    listed = sorted(sorted(one.peerURLs) for one in cluster.known.members)
    if given == listed:
        return ""
    count = " member count is unequal," if len(given) != len(listed) else ""
    added = cluster.has_added(survey.spelled(config.initial_advertise_peer_urls))
    remedy = "list them all in --initial-cluster" if added else _ADD_FIRST
    return (
        f"error validating peerURLs:{count} the members of cluster {cluster.identity.cluster_id:x} are at "
        f"{', '.join(map(','.join, listed))}: {remedy}"
    )


def _has_peers(config: Config, directory: Directory, survey: Survey) -> bool:
    others = dict(config.initial_cluster).keys() - {config.name}
    stored = not directory.alone if directory.identity else len(directory.members) > 1
    return bool(others) or stored or survey.saw_cluster


def _overdue(config: Config, survey: Survey) -> bool:
    return survey.seconds >= PATIENCE_SECONDS + 2 * replica_options(config).election_seconds


def offers_in(config: Config, survey: Survey) -> Offers:
    """Return what a survey says about a restore."""
    with_data = {url: answer for one in survey.clusters for url, answer in one.answers.items()}
    return read_offers(config, survey.own.restore, {**survey.silent, **survey.answers}, with_data)


# Reasons


def describe_loss(config: Config, directory: Directory) -> str:
    """Return why a member has no usable data."""
    if directory.lost:
        return directory.lost.problem
    if directory.identity:
        return f"{config.data_dir} belongs to member {directory.identity.member_id:x}, which was removed or replaced"
    return f"there is no data in {config.data_dir}"


def _ways_on(config: Config, timelines: Sequence[str]) -> str:
    """Return why no cluster is founded beside this member's archive, and what the operator can do."""
    url = quoting.command(config.backup_url)
    named = " ".join(quoting.command("--timeline", one) for one in timelines[:MAX_NAMED_TIMELINES])
    return (
        f"{_ARCHIVED} holds a timeline. If the data of {config.data_dir} was only moved or not mounted, stop this "
        "member, and put the data back. If it is lost, restore it: give all members "
        f"--restore-from {url}. For a new cluster, use another --backup-url, or delete the backup for good with "
        f"`raftctl backup prune {url} {named} --force`"
    )


def _advised(config: Config, survey: Survey, reason: str) -> str:
    """Add the advice on a lost majority, but only after more time than an ordinary election takes."""
    return f"{reason}. {NO_MAJORITY}" if survey.seconds > 4 * replica_options(config).election_seconds else reason


def _described(error: Exception | None) -> str:
    return error.message.removeprefix("raftkv: ") if isinstance(error, StoreDamaged) else str(error)


def _named(clusters: Sequence[Cluster]) -> str:
    return " and ".join(f"cluster {one.identity.cluster_id:x} at {', '.join(one.answers)}" for one in clusters)


def _missing(survey: Survey, wanted: Identity | None = None) -> str:
    """Return why each peer that does not answer for the `wanted` cluster is of no help."""
    problems = [f"no answer at {url}: {problem}" for url, problem in survey.silent.items()]
    for url, answer in survey.answers.items():
        if not answer.HasField("identity") or (answer.empty and wanted is None):
            problems.append(f"{url} has no data, and waits for an existing cluster")
        elif wanted is None:
            problems.append(f"{url} has another history (to enter it, add a member with an empty --data-dir)")
        elif not wanted.shares_history(answer.identity):
            problems.append(
                f"{url} is of another cluster (check --initial-cluster and --initial-cluster-token of both)"
            )
        elif answer.unsure:
            problems.append(f"member {answer.identity.member_id:x} must be repaired first")
    return "; ".join(problems) or "only some of them have data"
