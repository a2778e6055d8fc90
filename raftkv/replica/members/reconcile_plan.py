"""Which membership changes lead to a list of members, and which of them is safe now (see `reconciler`).

These are pure functions of what the leader has observed. The steps come in this order:

1. Remove unlisted learners. They do not vote, and may use up --max-learners.
2. Update the peer URLs of listed members, each once it runs at its new ones, and nowhere else.
3. Add the missing members as learners, and promote each once it is healthy.
4. Remove unlisted voters, once nothing else is left and all listed members are healthy. Unhealthy ones go first, and
   a healthy leader last.

No step leaves the healthy voters without a majority, even if callers with different lists alternate.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from raftkv.pb.members_pb2 import ReconcileStep
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.urls import url_problem
from raftkv.raft import NodeId
from raftkv.replica.members.probes import Finding, Presence

ADD, PROMOTE, UPDATE, REMOVE = ReconcileStep.ADD, ReconcileStep.PROMOTE, ReconcileStep.UPDATE, ReconcileStep.REMOVE


class Refusal(StatusError):
    """The list cannot be reached, however long the caller waits."""

    def __init__(self, reason: str) -> None:
        super().__init__(Code.FAILED_PRECONDITION, f"raftkv: {reason}")


class Observation(NamedTuple):
    """What the leader has just found out about its cluster."""

    members: Sequence[Member]
    leader: NodeId
    problems: Mapping[NodeId, str]
    """Why members are not healthy, as the end of a sentence that begins with the member's name."""
    at_listed: Mapping[NodeId, Finding]
    """What runs at each member's current peer URLs. The leader is included only if it is to move."""
    at_wanted: Mapping[NodeId, Finding]
    """What runs at the new peer URLs of the members that are to move."""
    max_learners: int


class Decision(NamedTuple):
    """What the leader does now. Without a step or successors, it waits."""

    step: ReconcileStep | None = None
    successors: tuple[NodeId, ...] = ()
    """Voters of which one must take over leadership, because the next step concerns the leader."""
    obstacle: str = ""


def check_list(wanted: Sequence[Member]) -> None:
    """Raise StatusError (INVALID_ARGUMENT) unless there are members, and each has its own name and valid URLs."""
    urls = [url for one in wanted for url in one.peerURLs]
    problems = [] if wanted else ["the list of members is empty"]
    problems += ["every member needs a name and a peer URL" for one in wanted if not (one.name and one.peerURLs)]
    problems += filter(None, (url_problem(url, listen=False) for url in urls))
    for values in (urls, [one.name for one in wanted]):
        problems += [f"{value} is listed twice" for value, count in Counter(values).items() if count > 1]
    if problems:
        raise StatusError(Code.INVALID_ARGUMENT, f"raftkv: {problems[0]}")


def needed_steps(members: Sequence[Member], wanted: Sequence[Member], *, allow_removal: bool) -> list[ReconcileStep]:
    """Return all changes that turn `members` into the voters `wanted`.

    Raises:
        Refusal: the list is ambiguous, keeps no voter, or omits members although removal is not allowed.
    """
    pairs = [(one, _find(members, one)) for one in wanted]
    kept = [found.ID for _, found in pairs if found is not None]
    unlisted = sorted((one for one in members if one.ID not in kept), key=_name)
    if len(kept) != len({*kept}):
        raise Refusal("two entries of the list match the same member: correct their names or peer URLs")
    if all(found is None or found.isLearner for _, found in pairs):
        raise Refusal(
            f"the list has none of the voters ({_names(one for one in members if not one.isLearner)}): check that "
            "this is the right cluster. To replace all members, keep one of them until a second run"
        )
    if unlisted and not allow_removal:
        raise Refusal(f"the list omits {_names(unlisted)}: list all members, or use --allow-removal")

    def step(action: ReconcileStep.Action, one: Member, found: Member | None) -> ReconcileStep:
        member = Member(ID=found.ID if found else 0, name=one.name, peerURLs=sorted(one.peerURLs))
        member.isLearner = found is None or found.isLearner
        return ReconcileStep(action=action, member=member)

    return [
        *(step(REMOVE, one, one) for one in unlisted if one.isLearner),
        *(step(UPDATE, one, found) for one, found in pairs if found and {*found.peerURLs} != {*one.peerURLs}),
        *(step(PROMOTE, one, found) for one, found in pairs if found and found.isLearner),
        *(step(action, one, None) for one, found in pairs if found is None for action in (ADD, PROMOTE)),
        *(step(REMOVE, one, one) for one in unlisted if not one.isLearner),
    ]


def only_removals(steps: Sequence[ReconcileStep]) -> list[ReconcileStep]:
    """Return the removals among `needed_steps`, and the promotions that must precede the removal of a voter.

    Raises:
        Refusal: a voter would leave before the members that replace it have been added.
    """
    if not any(step.action == REMOVE and not step.member.isLearner for step in steps):
        return [step for step in steps if step.action == REMOVE]
    if missing := [step.member for step in steps if step.action == ADD]:
        raise Refusal(f"{_names(missing)} must be added before a voter is removed: use --allow-removal instead")
    return [step for step in steps if step.action != UPDATE]


def _find(members: Sequence[Member], wanted: Member) -> Member | None:
    """Return the member that a list entry stands for. IDs cannot tell, because a rejoin changes them.

    A member has no name until its first start, so its URLs count first.
    """
    at_urls = [one for one in members if not {*one.peerURLs}.isdisjoint(wanted.peerURLs)]
    for one in at_urls:
        if one.name not in ("", wanted.name):
            raise Refusal(
                f"the list has {wanted.name} at a peer URL of {one.name}: correct it, or first remove or move "
                f"{one.name} in a separate run"
            )
    found = at_urls or [one for one in members if one.name == wanted.name]
    if len(found) > 1:
        ids = " and ".join(f"{one.ID:x}" for one in found)
        raise Refusal(f"{wanted.name} could be any of the members {ids}: remove one (`raftctl member remove`)")
    return found[0] if found else None


def check_not_opposed(steps: Iterable[ReconcileStep], expected: Sequence[ReconcileStep]) -> None:
    """Raise Refusal if one of the `steps` is not among the `expected` ones. A first call expects none, and passes.

    Otherwise two callers with different lists would undo each other's steps forever. A promotion does not count,
    because a rejoin makes one necessary.
    """
    known = [(step.action, step.member.peerURLs) for step in expected]
    for step in steps:
        if expected and step.action != PROMOTE and (step.action, step.member.peerURLs) not in known:
            what = {ADD: "removed", REMOVE: "added or moved", UPDATE: "moved"}[step.action]
            raise Refusal(
                f"someone else has {what} {_name(step.member)} meanwhile: make sure that no run with another list is "
                "active, and try again"
            )


def decide(steps: Sequence[ReconcileStep], seen: Observation) -> Decision:
    """Choose one of the `needed_steps` that is safe now, or say why there is none. `steps` is not empty.

    Raises:
        Refusal: members must be added, but learners are not allowed.
    """
    if not seen.max_learners and any(step.action == ADD for step in steps):
        raise Refusal("members are added as learners, but the leader has --max-learners 0: raise it")
    voters = [one.ID for one in seen.members if not one.isLearner]
    leaving = [step for step in steps if step.action == REMOVE and step.member.ID in voters]
    staying = [voter for voter in voters if all(voter != step.member.ID for step in leaving)]
    obstacles = []
    for step in steps:
        # A sole voter has no successor. Its move cannot wait for one, because new members must reach it to catch up.
        needs_successor = seen.leader == step.member.ID and len(voters) > 1
        if step not in leaving and (step.member.ID or step.action == ADD):
            if obstacle := _obstacle(step, seen, voters):
                obstacles.append(obstacle)
            elif not needs_successor:
                return Decision(step)
    if obstacles:
        return Decision(obstacle=obstacles[0])
    if any(step.action == UPDATE for step in steps):
        # Only another member can test the path to the leader's new URLs, so a successor makes this change.
        return _hand_over(voters, seen)
    if unhealthy := [one for one in seen.members if one.ID in staying and one.ID in seen.problems]:
        problem = f"{_name(unhealthy[0])} {seen.problems[unhealthy[0].ID]}"
        return Decision(obstacle=f"no voter is removed until all listed members are healthy, but {problem}")
    step = min(leaving, key=lambda step: (step.member.ID not in seen.problems, seen.leader == step.member.ID))
    if seen.leader == step.member.ID:
        return _hand_over(staying, seen)
    return Decision(step)


def lost_voters(seen: Observation) -> list[Member]:
    """Return the voters that cannot be moved, because they are gone and the process at their new URLs has no data."""
    waiting = [one for one in seen.members if one.ID in seen.at_wanted and seen.at_wanted[one.ID].has_no_data]
    gone = [one for one in waiting if seen.at_listed[one.ID].presence in (Presence.ABSENT, Presence.FOREIGN)]
    return [one for one in gone if not one.isLearner and seen.leader != one.ID]


def _obstacle(step: ReconcileStep, seen: Observation, voters: Sequence[NodeId]) -> str:
    """Return why a step that removes no voter must wait; empty if it need not."""
    member = step.member
    if step.action == ADD and len(seen.members) - len(voters) >= seen.max_learners:
        return f"{member.name} is added once there are fewer learners than --max-learners"
    if step.action == PROMOTE and member.ID in seen.problems:
        return f"{member.name} {seen.problems[member.ID]}"
    if step.action == UPDATE and (problem := _move_problem(member.ID, seen, voters)):
        return f"{member.name} {problem}"
    return ""


def _move_problem(member: NodeId, seen: Observation, voters: Sequence[NodeId]) -> str:
    """Return why a member's peer URLs must not change yet; empty if they may."""
    old, new = seen.at_listed[member], seen.at_wanted[member]
    if new.presence is Presence.FOREIGN:
        return new.problem
    if any(member == one.ID for one in lost_voters(seen)):
        return (
            f"does not answer at {old.url}, and has no data at {new.url}. To replace it, run `raftctl member remove "
            f"{member:x}`, and reconcile again. To move it, start it there with its data"
        )
    if (
        new.has_no_data
        and member in voters
        and old.presence not in (Presence.ABSENT, Presence.FOREIGN)
        and len(voters) > 1
    ):
        return f"still runs at {old.url}, and has no data at {new.url}. To replace it, stop the old process"
    if new.presence is Presence.ABSENT:
        # No quorum needs the URL of a learner or a sole voter, and any other leader hands over first.
        return new.problem if member in voters and member != seen.leader else ""
    if old.presence is new.presence is Presence.CONNECTED:
        return _tls_problem(seen) if _adds_tls(old, new) else ""
    runs_at_old = old.presence not in (Presence.ABSENT, Presence.FOREIGN)
    if runs_at_old or (member == seen.leader and new.presence is not Presence.CONNECTED):
        return (
            f"answers at {new.url}, but still runs at {old.url}. Unless it is only catching up, one of the two is a "
            "copy of its data. Stop both, and start the member at the new URL with its current data"
        )
    if new.presence is Presence.OUTDATED:
        return new.problem
    # A detached process may still be an old copy: only an earlier leader may know what the member has acknowledged.
    # So the quorum must not need it. A voter that has just moved counts only once it is connected.
    others = [one for one in seen.members if one.ID in voters and one.ID not in (member, seen.leader)]
    missing = [one for one in others if seen.at_listed[one.ID].presence is not Presence.CONNECTED]
    connected = 1 + len(others) - len(missing)
    if new.presence is Presence.DETACHED and 2 * connected <= len(voters):
        reasons = "".join(f"; {_name(one)} {seen.at_listed[one.ID].problem}" for one in missing)
        return f"is moved once the other voters have a quorum without it{reasons}"
    return ""


def _adds_tls(old: Finding, new: Finding) -> bool:
    return old.url.startswith("http:") and new.url.startswith("https:")


def _tls_problem(seen: Observation) -> str:
    """Return why a member that runs at both URLs must keep its plain one: another may not have certificates yet."""
    for one in seen.members:
        if one.ID in seen.at_wanted and seen.leader != one.ID:
            old, new = seen.at_listed[one.ID], seen.at_wanted[one.ID]
            if _adds_tls(old, new) and old.presence is Presence.CONNECTED and new.presence is Presence.ABSENT:
                return f"is moved once all members can call it with TLS, but {_name(one)} {new.problem}"
    return ""


def _hand_over(voters: Iterable[NodeId], seen: Observation) -> Decision:
    successors = tuple(voter for voter in voters if voter != seen.leader and voter not in seen.problems)
    return Decision(successors=successors, obstacle="another healthy voter must take over leadership first")


def _name(member: Member) -> str:
    return member.name or f"the member at {','.join(member.peerURLs)}"


def _names(members: Iterable[Member]) -> str:
    return ", ".join(sorted(map(_name, members)))
