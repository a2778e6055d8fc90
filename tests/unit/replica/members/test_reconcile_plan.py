"""The steps towards a list of members never cost the quorum, and lead to that list.

Guarantees: safe-membership.
"""

import itertools
from collections.abc import Collection, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb.members_pb2 import ReconcileStep
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol.status import StatusError
from raftkv.replica.members import reconcile_plan as plan
from raftkv.replica.members.probes import Finding, Presence
from raftkv.replica.members.reconcile_plan import ADD, PROMOTE, REMOVE, UPDATE, Refusal

NAMES = "abcdefg"
ABSENT, CONNECTED, DETACHED, OUTDATED, FOREIGN = Presence


def finding(presence: Presence) -> Finding:
    return Finding(presence, "url", "" if presence is CONNECTED else f"is {presence.name}")


def entry(name: str, scheme: str = "http") -> Member:
    return Member(name=name, peerURLs=[f"{scheme}://{name}:2380"])


def entries(names: Collection[str], scheme: str = "http") -> list[Member]:
    return [entry(name, scheme) for name in sorted(names)]


class Model:
    """A cluster that carries out decisions, and checks each. Members are named by one letter."""

    def __init__(self, names: Collection[str]) -> None:
        self._ids = itertools.count(1)
        self.members = {one.name: one for one in entries(names)}
        for one in self.members.values():
            one.ID = next(self._ids)
        self.leader = min(names)
        self.down: set[str] = set()
        """The unhealthy members. The leader is one of them if its disk is full, stalled or damaged."""
        self.log: list[str] = []

    @property
    def voters(self) -> set[str]:
        return {name for name, one in self.members.items() if not one.isLearner}

    def has_quorum(self) -> bool:
        return 2 * len(self.voters - self.down) > len(self.voters)

    def rejoin(self, name: str) -> None:
        self.members[name].ID, self.members[name].isLearner = next(self._ids), True

    def steps(self, wanted: Sequence[Member]) -> list[ReconcileStep]:
        return plan.needed_steps(list(self.members.values()), wanted, allow_removal=True)

    def step(self, wanted: Sequence[Member]) -> bool:
        """Make one decision, and return whether it has changed anything."""
        if not (steps := self.steps(wanted)):
            return False
        problems = {one.ID: "is down" for name, one in self.members.items() if name in self.down}
        leader = self.members[self.leader].ID
        found = {one.ID: finding(ABSENT if one.ID in problems else CONNECTED) for one in self.members.values()}
        seen = plan.Observation(
            members=list(self.members.values()),
            leader=leader,
            problems=problems,
            at_listed=found,
            at_wanted=found,
            max_learners=1,
        )
        step, successors, obstacle = plan.decide(steps, seen)
        if successors:
            self.leader = next(name for name, one in self.members.items() if successors[-1] == one.ID)
            assert self.leader in self.voters - self.down
            self.log.append(f"lead {self.leader}")
        elif step is not None:
            self._apply(step, {one.name for one in wanted})
        else:
            assert obstacle
        assert self.has_quorum()
        return bool(successors) or step is not None

    def _apply(self, step: ReconcileStep, wanted: set[str]) -> None:
        name = step.member.name
        self.log.append(f"{ReconcileStep.Action.Name(step.action).lower()} {name}")
        if step.action == ADD:
            assert self.voters == {*self.members}
            self.members[name] = Member(ID=next(self._ids), name=name, peerURLs=step.member.peerURLs, isLearner=True)
            return
        assert step.member.ID == self.members[name].ID
        assert name != self.leader or self.voters == {name}
        if step.action == PROMOTE:
            assert name not in self.down
            self.members[name].isLearner = False
        elif step.action == UPDATE:
            assert name not in self.down & self.voters
            self.members[name].peerURLs[:] = step.member.peerURLs
        else:
            assert name not in wanted
            assert name not in self.voters or wanted <= self.voters - self.down
            del self.members[name]

    def run(self, wanted: Sequence[Member]) -> list[str]:
        self.log = []
        while self.step(wanted):
            assert len(self.log) < 50
        return self.log


names = st.sets(st.sampled_from(NAMES), min_size=1)
lists = st.builds(entries, names, st.sampled_from(["http", "https"]))


@pytest.mark.slow
@given(names, st.lists(st.tuples(lists, st.sets(st.sampled_from(NAMES)), st.integers(1, 9), st.booleans())), lists)
def test_any_lists_failures_and_rejoins_keep_the_quorum_and_the_last_list_is_reached(
    first: set[str], runs: list[tuple[list[Member], set[str], int, bool]], last: list[Member]
) -> None:
    model = Model(first)
    for wanted, down, calls, rejoins in runs:
        model.down = down
        if not model.has_quorum():
            model.down = set()
        if rejoins and (lost := sorted(model.down & model.voters - {model.leader})):
            model.rejoin(lost[0])
        for _ in range(calls * any(one.name in model.voters for one in wanted)):
            model.step(wanted)
    model.down = set()
    if any(one.name in model.voters for one in last):
        model.run(last)
        assert model.voters == {*model.members}
        assert {name: one.peerURLs for name, one in model.members.items()} == {one.name: one.peerURLs for one in last}


def test_new_members_come_first_then_the_unhealthy_leave_and_the_leader_last() -> None:
    model = Model("abcde")
    model.down = {"c"}
    assert model.run(entries("def")) == ["add f", "promote f", "remove c", "remove b", "lead f", "remove a"]


def test_an_unhealthy_leader_leaves_before_the_healthy_voters() -> None:
    model = Model("abc")
    model.down = {"a"}
    assert model.run(entries("c")) == ["lead c", "remove a", "remove b"]


def test_a_sole_voter_moves_before_new_members_must_reach_it() -> None:
    assert Model("a").run(entries("ab", "https")) == ["update a", "add b", "promote b"]


def test_a_listed_member_that_is_down_holds_up_removals_but_not_additions() -> None:
    model = Model("abcde")
    model.down = {"b"}
    assert model.run(entries("abf")) == ["add f", "promote f"]


def test_urls_change_as_members_answer_at_them_and_the_leaders_last() -> None:
    model = Model("abc")
    model.down = {"b"}
    assert model.run(entries("abc", "https")) == ["update c"]
    model.down = set()
    assert model.run(entries("abc", "https")) == ["update b", "lead c", "update a"]
    assert Model("a").run(entries("a", "https")) == ["update a"]


def decide_move(listed: Sequence[Presence], wanted: Presence) -> plan.Decision:
    """Decide on moving the last voter, given what runs at each voter's URL and at its new one. The first one leads."""
    *others, last = voters = NAMES[: len(listed)]
    model, found = Model(voters), dict(enumerate(map(finding, listed), 1))
    seen = plan.Observation(
        members=list(model.members.values()),
        leader=1,
        problems={voter: one.problem for voter, one in found.items() if one.problem},
        at_listed=found,
        at_wanted={len(listed): finding(wanted)},
        max_learners=1,
    )
    return plan.decide(model.steps([*entries(others), entry(last, "https")]), seen)


@pytest.mark.slow
@pytest.mark.parametrize("voters", [2, 3, 4, 5])
def test_no_move_cuts_off_a_running_member_or_relies_on_a_detached_one(voters: int) -> None:
    for *others, old, new in itertools.product(Presence, repeat=voters):
        if decide_move([CONNECTED, *others, old], new).step and new is not CONNECTED:
            assert new is DETACHED
            assert old in (ABSENT, FOREIGN)
            assert 2 * (1 + others.count(CONNECTED)) > voters


@pytest.mark.parametrize(
    ("listed", "wanted", "obstacle"),
    [
        ([ABSENT], CONNECTED, ""),
        ([CONNECTED], ABSENT, ""),
        ([ABSENT], DETACHED, "a copy"),
        ([DETACHED], CONNECTED, "a copy"),
        ([CONNECTED, CONNECTED], CONNECTED, ""),
        ([CONNECTED, CONNECTED, ABSENT], DETACHED, ""),
        ([CONNECTED, DETACHED, ABSENT], DETACHED, "a quorum without it; b is DETACHED"),
        ([CONNECTED, CONNECTED, CONNECTED, ABSENT, ABSENT], DETACHED, ""),
    ],
)
def test_a_move_is_made_or_explained(listed: list[Presence], wanted: Presence, obstacle: str) -> None:
    decision = decide_move(listed, wanted)
    assert obstacle in decision.obstacle
    assert (decision.step is None) == bool(obstacle)


@pytest.mark.parametrize("old", Presence)
@pytest.mark.parametrize("has_no_data", [False, True])
def test_a_voter_is_lost_only_if_it_is_gone_and_its_successor_has_no_data(old: Presence, has_no_data: bool) -> None:
    model = Model("abc")
    at_listed, at_wanted = {2: finding(CONNECTED), 3: finding(old)}, {3: Finding(ABSENT, "new", "waits", has_no_data)}
    seen = plan.Observation(list(model.members.values()), 1, {}, at_listed, at_wanted, max_learners=1)
    is_lost = has_no_data and old in (ABSENT, FOREIGN)
    assert [one.name for one in plan.lost_voters(seen)] == ["c"] * is_lost
    decision = plan.decide(model.steps([*entries("ab"), entry("c", "https")]), seen)
    assert decision.step is None
    assert ("`raftctl member remove 3`" in decision.obstacle) == is_lost


@pytest.mark.parametrize(("old", "new"), [(CONNECTED, ABSENT), (CONNECTED, CONNECTED), (ABSENT, ABSENT)])
def test_a_member_with_two_ports_moves_to_tls_once_all_running_ones_can_call_it(old: Presence, new: Presence) -> None:
    model = Model("abc")
    at_listed = {one: Finding(presence, "http://old") for one, presence in enumerate((CONNECTED, CONNECTED, old), 1)}
    at_wanted = {one: Finding(found, "https://new", "-") for one, found in enumerate((ABSENT, CONNECTED, new), 1)}
    seen = plan.Observation(list(model.members.values()), 1, {}, at_listed, at_wanted, max_learners=1)
    assert (plan.decide(model.steps(entries("abc", "https")), seen).step is None) == ((old, new) == (CONNECTED, ABSENT))


def test_a_learner_that_has_not_started_is_found_by_its_url() -> None:
    members = [Member(ID=1, name="a", peerURLs=entry("a").peerURLs), Member(ID=2, peerURLs=entry("b").peerURLs)]
    members[1].isLearner = True
    (step,) = plan.needed_steps(members, entries("ab"), allow_removal=False)
    assert (step.action, step.member.ID, step.member.name) == (PROMOTE, 2, "b")
    assert [one.action for one in plan.needed_steps(members, entries("ac"), allow_removal=True)][:2] == [REMOVE, ADD]


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        (entries("ab"), "omits c"),
        (entries("xyz"), "none of the voters"),
        ([*entries("ab"), Member(name="x", peerURLs=entry("c").peerURLs)], "has x at a peer URL of c"),
    ],
)
def test_a_list_is_refused(wanted: list[Member], reason: str) -> None:
    with pytest.raises(Refusal, match=reason):
        plan.needed_steps(list(Model("abc").members.values()), wanted, allow_removal=False)


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        ([], "is empty"),
        ([Member(name="a")], "needs a name and a peer URL"),
        ([Member(name="a", peerURLs=["a:2380"])], "scheme must be"),
        ([entry("a"), entry("a", "https")], "a is listed twice"),
        ([entry("a"), Member(name="b", peerURLs=entry("a").peerURLs)], "http://a:2380 is listed twice"),
    ],
)
def test_a_list_is_invalid(wanted: list[Member], reason: str) -> None:
    with pytest.raises(StatusError, match=reason):
        plan.check_list(wanted)


@pytest.mark.slow
@given(lists, lists, st.lists(st.booleans()))
def test_of_two_callers_at_most_one_is_stopped_and_both_end(
    one: list[Member], other: list[Member], turns: list[bool]
) -> None:
    model = Model("abc")
    wishes = [[*(member for member in wanted if member.name != "a"), entry("a")] for wanted in (one, other)]
    expected: dict[int, list[ReconcileStep]] = {0: [], 1: []}
    stopped = []
    for caller in (*turns, *[0, 1] * 50):
        if caller not in expected:
            continue
        try:
            plan.check_not_opposed(model.steps(wishes[caller]), expected[caller])
        except Refusal:
            stopped.append(expected.pop(caller))
            continue
        model.step(wishes[caller])
        expected[caller] = model.steps(wishes[caller])
        if not expected[caller]:
            del expected[caller]
    assert not expected
    assert len(stopped) <= (wishes[0] != wishes[1])


def test_a_rejoin_opposes_no_caller() -> None:
    model = Model("abcde")
    expected = model.steps(entries("abc"))
    model.rejoin("b")
    model.rejoin("e")
    plan.check_not_opposed(model.steps(entries("abc")), expected)


def test_only_removals_are_made_but_not_before_a_listed_learner_votes() -> None:
    def left(wanted: list[Member]) -> list[tuple[int, str]]:
        return [(step.action, step.member.name) for step in plan.only_removals(model.steps(wanted))]

    model = Model("abcd")
    model.rejoin("b")
    assert left(entries("abcde", "https")) == []
    assert left(entries("acde")) == [(REMOVE, "b")]
    assert left(entries("abc", "https")) == [(PROMOTE, "b"), (REMOVE, "d")]
    with pytest.raises(Refusal, match="e must be added"):
        left(entries("abce"))
