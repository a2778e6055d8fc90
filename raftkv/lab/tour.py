"""The scenes of the guided tour. Sources refer to Ongaro's dissertation, "Consensus: Bridging Theory and Practice"."""

import asyncio
import contextlib
import time
from collections.abc import Callable

from raftkv.admin.console.site import Json
from raftkv.client import AsyncClient, ClientError
from raftkv.lab.stage import STEP_SECONDS, Observations, Scene, Stage
from raftkv.raft.messages import RequestVote, RequestVoteResponse
from raftkv.testing import ActiveFault

LOOK_SECONDS = 0.5
"""Time for which a scene holds a state that would otherwise be too brief to see."""

SCENES: list[Scene] = []


def scene(
    title: str, text: str, action: str, look_for: tuple[str, ...], source: str, slow_motion: bool = False
) -> Callable[[Callable[[Stage], Observations]], None]:
    """Add the decorated script to the tour.

    Args:
        title: heading of the scene, which also identifies it.
        text: explanation of the part of Raft that it shows.
        action: label of the button that starts it.
        look_for: the expected events, in order. The script yields once for each.
        source: the sections of the dissertation that cover it.
        slow_motion: whether the page replays it slowly afterwards.
    """
    return lambda script: SCENES.append(Scene(title, text, action, look_for, source, script, slow_motion))


@scene(
    "One write",
    "The leader appends each write to its log and sends the entry to the followers. Once a majority has the entry on "
    "disk, it is committed, and the client gets its response. The lab stops all other traffic, and then replays the "
    "write in slow motion.",
    action="Replicate a write",
    look_for=(
        "The leader appends an entry and sends it to the followers.",
        "A follower stores it and replies.",
        "With a majority, the leader commits it and responds.",
        "The next message tells the followers that it is committed.",
    ),
    source="section 3.5",
    slow_motion=True,
)
def one_write(stage: Stage) -> Observations:
    def in_flight(message: Json) -> float:
        return float(message["time"] + message["seconds"] / 2)

    def settled() -> bool:
        ends = {stage.state(name)[field] for name in stage.cluster.names() for field in ("last", "commit")}
        return not stage.traffic.calls and len(ends) == 1

    with stage.traffic.switched(on=False):
        stage.wait(settled)
        write = stage.traffic.write(stage.leader)
        if write["outcome"] != "ok":
            raise TimeoutError(write["error"])
        sent = stage.event(lambda one: one["time"] > write["began"] and one["entries"], kind="AppendEntries")
        index = sent["prev_log_index"] + len(sent["entries"])
        yield f"{stage.leader} sent entry {index}", in_flight(sent)
        stored = stage.event(kind="AppendEntriesResponse", rejected=False, index=index)
        yield f"{stored['from']} has entry {index}", in_flight(stored)
        committed = stage.event(lambda state: state["commit"] >= index, track=stage.leader)
        done = stage.event(track="operation", began=write["began"])["time"]
        yield f"after {(done - write['began']) * 1000:.0f} ms", committed["time"]
        known = [stage.event(lambda state: state["commit"] >= index, track=name) for name in stage.followers]
        yield f"every commit index is {index}", max(state["time"] for state in known)


@scene(
    "An election",
    "A leader stays in office by sending heartbeats. Each one resets a follower's election timer, the ring around it. "
    "A follower whose timer runs out first asks whether it could win. If so, it starts a new term and requests votes.",
    action="Silence the leader",
    look_for=(
        "A follower times out and becomes a pre-candidate.",
        "A candidate raises the term and votes for itself.",
        "A majority of votes makes a new leader.",
        "The old leader follows it.",
    ),
    source="sections 3.4 and 9.6",
)
def election(stage: Stage) -> Observations:
    with contextlib.ExitStack() as faults:
        for follower in stage.followers:
            faults.enter_context(stage.cluster.cut_direction(stage.leader, follower))
        first = stage.event(lambda state: state["track"] in stage.followers, role="pre-candidate")
        yield f"{first['track']} timed out after {first['time'] - stage.began:.1f} s", first["time"]
        candidate = stage.event(role="candidate")
        yield f"{candidate['track']} started term {candidate['term']}", candidate["time"]
        leader, term = stage.new_leader()
        yield f"{leader} leads term {term}"
        stage.event(track=stage.leader, role="follower", term=term)
        yield f"{stage.leader} is a follower in term {term}"


@scene(
    "A lost leader",
    "The followers of a crashed leader see its connections close, and hold an election at once. "
    "A write is acknowledged once a majority has it on disk. Members vote only for a candidate whose log is at least "
    "as up to date as their own, so every new leader has all acknowledged writes.",
    action="Crash the leader",
    look_for=(
        "The others elect a new leader without waiting for a timeout.",
        "Writes succeed again.",
        "No acknowledged write is lost.",
        "The old leader restarts as a follower and catches up.",
    ),
    source="section 3.6",
)
def lost_leader(stage: Stage) -> Observations:
    lost_before = stage.event(track="checks")["lost"]
    with stage.cluster.kill(stage.leader):
        killed = stage.now()
        yield "{} leads term {}".format(*stage.new_leader())
        elected = stage.now()
        yield f"{stage.write()['time'] - killed:.2f} s after the crash"
        stage.event(lambda checks: checks["audited"] > elected, lost=lost_before)
        yield "the latest writes were read back from the new leader"
    yield f"{stage.leader} has committed entry {stage.caught_up(stage.leader)}"


@scene(
    "A minority rejects writes",
    "When the network splits, at most one side has a majority. The other side can neither commit entries nor elect a "
    "leader. It refuses its clients, so the two sides never disagree.",
    action="Cut off a minority",
    look_for=(
        "The majority keeps committing writes.",
        "The minority asks for pre-votes in vain. Its term stays the same.",
        "It rejects writes.",
        "Once reconnected, it catches up.",
    ),
    source="sections 3.5 and 9.6",
)
def minority(stage: Stage) -> Observations:
    group = stage.followers[stage.quorum - 1 :]
    member = group[0]
    with stage.cluster.separate(group):
        yield f"a write through {stage.write()['member']} succeeded"
        stage.event(track=member, role="pre-candidate", term=stage.term)
        yield f"{member} is still in term {stage.term}"
        refused = stage.event(lambda put: put["member"] in group, kind="put", error="etcdserver: no leader")
        yield f"{refused['member']} responded “{refused['error']}”"
    yield f"up to entry {min(map(stage.caught_up, group))}"


@scene(
    "A stale leader returns",
    "A leader that is cut off and frozen does not notice that it was replaced. That does no harm: it cannot commit "
    "without a majority, and the first message from a later term deposes it.",
    action="Freeze the leader",
    look_for=(
        "The leader appends an entry that it cannot commit.",
        "It wakes up after an election: there are two leaders, in different terms.",
        "Once reconnected, it follows the new leader.",
        "Its uncommitted entry is replaced.",
    ),
    source="sections 3.3 and 3.5",
)
def stale_leader(stage: Stage) -> Observations:
    cluster, old = stage.cluster, stage.leader
    with cluster[old].client() as client, contextlib.ExitStack() as faults:
        # Connect first, because the write must arrive before the leader steps down.
        client.admin.status()
        faults.enter_context(cluster.separate([old]))
        with contextlib.suppress(ClientError):
            client.put("/lab/stale", "never acknowledged", timeout=0.3)
        with cluster.pause(old):
            index = stage.state(old)["last"]
            stage.wait(lambda: all(stage.state(name)["last"] < index for name in stage.followers))
            yield f"only {old} has entry {index}"
            leader, term = stage.new_leader()
            stage.wait(lambda: stage.state(leader)["commit"] >= index)
        stage.wait(lambda: stage.state(old)["role"] == stage.state(leader)["role"] == "leader")
        yield f"{old} in term {stage.term}, {leader} in term {term}"
        time.sleep(LOOK_SECONDS)
    stage.event(track=old, role="follower", term=term)
    yield f"{old} is a follower in term {term}"
    stage.event(lambda state: term_at(state, index) == term, track=old)
    yield f"entry {index} now has term {term}, not {stage.term}"


def term_at(state: Json, index: int) -> int | None:
    """Return the term of an entry in a member's log, if it is among those that the member reported."""
    return dict(enumerate(state["terms"], state["last"] - len(state["terms"]) + 1)).get(index)


@scene(
    "A split vote",
    "Each member has one vote per term, so simultaneous candidates can block each other. Random timeouts make this "
    "rare. To force it, the lab freezes the leader, holds back all pre-votes and releases them together.",
    action="Force a tie",
    look_for=(
        "All remaining members become candidates in the same term.",
        "Each has voted for itself, and refuses the others.",
        "That term has no leader. Random timeouts decide a later one.",
    ),
    source="section 3.4 and chapter 9",
)
def split_vote(stage: Stage) -> Observations:
    cluster, rivals, tied = stage.cluster, stage.followers, stage.term + 1

    def voters(rival: str, kind: str, granted: bool) -> int:
        return len({vote["from"] for vote in stage.events(to=rival, kind=kind, term=tied, granted=granted)})

    def hold(name: str, kind: type[RequestVote | RequestVoteResponse], *, pre_vote: bool) -> ActiveFault:
        return cluster.hold_back(name, lambda one: isinstance(one.message, kind) and one.message.pre_vote == pre_vote)

    # Stop the writes until all logs are equal, because a member with a shorter log would get no pre-votes.
    with stage.traffic.switched(on=False):
        stage.wait(lambda: not stage.traffic.calls)
        stage.wait(lambda: len({stage.state(name)["last"] for name in cluster.names()}) == 1)
        # Pause the leader instead of killing it: followers that see its connections close agree on a successor.
        frozen = cluster.pause(stage.leader)
    with frozen:
        with hold("vote requests", RequestVote, pre_vote=False):
            with hold("pre-votes", RequestVoteResponse, pre_vote=True):
                stage.wait(lambda: all(voters(one, "PreVoteResponse", True) + 1 >= stage.quorum for one in rivals))
            for rival in rivals:
                stage.event(track=rival, role="candidate", term=tied)
        yield f"{', '.join(rivals)} in term {tied}"
        stage.wait(lambda: all(voters(one, "RequestVoteResponse", False) == len(rivals) - 1 for one in rivals))
        yield f"each has 1 vote, and needs {stage.quorum}"
        yield "{} leads term {}".format(*stage.new_leader())


@scene(
    "A lost disk",
    "Raft relies on members to remember their votes and entries. A member with an empty disk could vote twice in a "
    "term, or help to elect a leader that lacks a committed entry. It can only return as a new member.",
    action="Wipe a follower",
    look_for=(
        "The others keep committing writes.",
        "The wiped member refuses to start under its old ID.",
        "It is removed, added with a new ID, and catches up.",
    ),
    source="section 3.8",
)
def lost_disk(stage: Stage) -> Observations:
    member = stage.cluster[stage.followers[0]]
    old_id, reason = member.id, "it has forgotten its votes and must not vote again"
    with stage.cluster.wipe(member):
        yield f"a write through {stage.write()['member']} succeeded"
        logged = len(member.log())
        member.start()
        stage.wait(lambda: not member.running() and reason in member.log()[logged:])
        yield f"{member} exited: “{reason}”"
    stage.caught_up(member.name)
    yield f"{old_id:x} is now {member.id:x}"


@scene(
    "A damaged disk",
    "Raft assumes that disks return what was written, but real ones sometimes do not. A member whose store fails a "
    "checksum fetches a new one from the others. It keeps its log, term and vote, so it needs no new ID.",
    action="Flip a bit",
    look_for=(
        "A follower finds a flipped bit in its store.",
        "It stops serving, and the others keep committing writes.",
        "It is sent a store whose hash a majority confirms.",
        "It returns by itself, with the same ID, and catches up.",
    ),
    source="sections 3.8 and 5.1",
)
def damaged_disk(stage: Stage) -> Observations:
    cluster = stage.cluster
    # Pick the follower with the fewest repairs, because a member backs off between consecutive repairs.
    member = min(stage.followers, key=lambda name: cluster[name].log().count("repaired the store"))
    damage = cluster.damage_store(member)
    yield f"{member} reports a wrong checksum in {damage.path.name}"
    left = stage.event(track=member, role="repairing")
    yield f"a write through {stage.write()['member']} succeeded"
    yield f"{stage.event(kind='InstallSnapshot', to=member)['from']} sent its store"
    back = stage.event(lambda state: state["time"] > left["time"], track=member, damaged=False)
    yield f"after {back['time'] - left['time']:.1f} s; it has committed entry {stage.caught_up(member)}"


@scene(
    "A membership change",
    "The list of members is itself stored in the log. It changes by one member at a time, so any old majority "
    "overlaps any new one. A new member catches up before it may vote.",
    action="Add a member",
    look_for=(
        "A learner joins and catches up. The quorum stays the same.",
        "A second entry in the log makes it a voter.",
        "Writes continue.",
        "A third entry removes it again.",
    ),
    source="sections 4.1 and 4.2.1",
)
def membership(stage: Stage) -> Observations:
    def quorum(voters: int) -> str:
        stage.wait(lambda: stage.state(stage.leader)["voters"] == voters)
        return f"the quorum is {voters // 2 + 1} of {voters}"

    size = len(stage.cluster.members)
    member = stage.cluster.add_member(learner=True)
    try:
        stage.event(track=member.name, role="learner")
        yield f"{member} has entry {stage.caught_up(member.name)}; {quorum(size)}"
        time.sleep(LOOK_SECONDS)
        stage.cluster.promote(member)
        yield quorum(size + 1)
        yield f"a write through {stage.write()['member']} succeeded"
    finally:
        stage.cluster.remove_member(member)
    yield quorum(size)


@scene(
    "A snapshot transfer",
    "A log cannot grow forever, so members discard old entries once they are in the store. If a follower needs "
    "entries that are gone, the leader sends it a copy of the whole store instead.",
    action="Cut off a follower",
    look_for=(
        "After a burst of writes, the leader discards entries that the follower lacks.",
        "Once reconnected, the follower is sent a snapshot.",
        "The snapshot replaces its log, and replication continues from there.",
    ),
    source="section 5.1",
)
def snapshot(stage: Stage) -> Observations:
    member = stage.followers[0]

    def compacted() -> bool:
        return all(stage.state(name)["snapshot"] > stage.state(member)["last"] for name in stage.cluster.names(member))

    with stage.cluster.separate([member]):
        asyncio.run(_write_until(lambda: compacted() or stage.cancelled.is_set(), stage.cluster[stage.leader].endpoint))
        stage.check()
        last = stage.state(member)["last"]
        yield f"{member} ends at {last}, {stage.leader} begins at {stage.state(stage.leader)['snapshot'] + 1}"
    yield f"{stage.event(kind='InstallSnapshot', to=member)['from']} sent InstallSnapshot"
    installed = stage.event(lambda state: state["commit"] > state["snapshot"] > last, track=member)
    yield f"the log of {member} now begins at {installed['snapshot'] + 1}"


async def _write_until(done: Callable[[], bool], endpoint: str) -> None:
    async def put() -> None:
        with contextlib.suppress(ClientError):
            await client.put("/lab/burst", "")

    async with asyncio.timeout(STEP_SECONDS), AsyncClient(endpoint) as client, asyncio.TaskGroup() as puts:
        while not done():
            puts.create_task(put())
            # Space the writes out to grow the log, because writes that arrive together share one entry.
            await asyncio.sleep(0.012)
