"""Every case of the decision, from a real survey of prepared answers. The member under test is `a`.

Guarantees: one-history.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest

from raftkv.pb.log_pb2 import Lineage
from raftkv.pb.peer_pb2 import Description, KnownMembers, RestoreOffer
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol.cluster_version import BASE_VERSION
from raftkv.server.config import Config
from raftkv.server.config.flags import parse
from raftkv.server.datadir.identity import DataLost, Identity, RestoredToken, derived_identity, member_id
from raftkv.server.start.cases import Case
from raftkv.server.start.decision import decide
from raftkv.server.start.directory import Directory
from raftkv.server.start.survey import Surveyor
from raftkv.store.engine import StoreDamaged
from raftkv.transport.peer.addresses import Announcement
from raftkv.transport.peer.client import PeerClient

AUTO, FORCE, RESTORE = "--auto-rejoin", "--force-new-cluster", "--restore-from=file:///archive"
EXISTING, OTHER_TOKEN = "--initial-cluster-state=existing", "--initial-cluster-token=other"
TOKEN = "etcd-cluster"


def url(name: str) -> str:
    return f"http://{name}:2380"


def id_of(name: str, token: str = TOKEN) -> int:
    return member_id([url(name)], token)


def settings(names: str, *flags: str, name: str = "a") -> Config:
    listed = ",".join(f"{one}={url(one)}" for one in names)
    return parse(
        [f"--name={name}", f"--initial-advertise-peer-urls={url(name)}", f"--initial-cluster={listed}", *flags], {}
    )


def identity(name: str, founders: str = "abc", history: str = "founded-1", token: str = TOKEN) -> Identity:
    cluster = derived_identity(settings(founders, f"--initial-cluster-token={token}"))
    return replace(cluster, member_id=id_of(name, token), history=history)


def members(names: str, token: str = TOKEN) -> list[Member]:
    """A capital letter stands for a member that has not published its name."""
    return [
        Member(ID=id_of(one.lower(), token), name=one * one.islower(), peerURLs=[url(one.lower())]) for one in names
    ]


def running(
    name: str,
    listed: str = "abc",
    *,
    founders: str = "abc",
    history: str = "founded-1",
    token: str = TOKEN,
    knows: str = "",
    **known: Any,
) -> Description:
    known.setdefault("cluster_version", BASE_VERSION)
    return Description(
        identity=identity(name, founders, history, token).message(),
        known_peers=map(id_of, knows),
        known=KnownMembers(members=members(listed, token), initial_members=members(founders.upper(), token), **known),
    )


def cluster(names: str, listed: str = "abc", **options: Any) -> dict[str, Description]:
    """The first of `names` leads."""
    return {name: running(name, listed, leading=name == names[0], **options) for name in names}


def empty(names: str, founders: str = "abc", **more: Any) -> dict[str, Description]:
    return {name: Description(identity=identity(name, founders, "").message(), empty=True, **more) for name in names}


def restoring(names: str) -> dict[str, Description]:
    return {name: Description(restore=RestoreOffer(name=name), unsure=True) for name in names}


def repairing(name: str, *, unsure: bool = False) -> dict[str, Description]:
    return {name: Description(identity=identity(name).message(), unsure=unsure)}


def data(**changes: Any) -> Directory:
    return replace(Directory(identity=identity("a"), members=members("abc"), opens=True), **changes)


async def decided(
    flags: Iterable[str],
    directory: Directory,
    *rounds: dict[str, Description],
    listed: str = "abc",
    name: str = "a",
    seconds: float = 3.0,
    callers: str = "",
    **own: Any,
) -> Case:
    """Make a survey for each of `rounds`, which has the answers by host. Members with data answer slowly.

    `own` are the fields of a survey that the member adds itself.
    """
    config, answers = settings(listed, *flags, name=name), {}

    async def call(at: str, *_: Any, timeout: float) -> bytes:
        if at not in answers:
            raise ConnectionRefusedError
        await asyncio.sleep(0 if answers[at].empty else 0.9 * timeout)
        return answers[at].SerializeToString()

    async def look_up(host: str) -> list[str]:
        return [host]

    announced = [(rounds[-1][one].identity.member_id, Announcement((url(one),), 9)) for one in callers]
    surveyor, survey = Surveyor(config, directory, PeerClient(call), lambda: announced, look_up), None
    await asyncio.sleep(seconds)
    for by_host in rounds:
        answers = {url(host): answer for host, answer in by_host.items()}
        survey = replace(await surveyor.ask(), **own)
    return decide(config, directory, survey).case


def row(case: Case, what: str, *arguments: Any, **options: Any) -> Any:
    return pytest.param(case, arguments, options, id=f"{case.name}: {what}")


EMPTY, LOST, DAMAGE = Directory(), DataLost("the log is damaged"), StoreDamaged("/manifest", "is missing")
PREPARED = Directory(offer=RestoreOffer(nonce="ab"))
DECIDED = RestoredToken(TOKEN, identity("a").cluster_id, 1, ["ab"]).encode()
LEADERLESS = {name: running(name) for name in "bc"}
ADDED = cluster("bc", "Abc", founders="bc")
FORMER = replace(identity("a", "bc"), member_id=7)
MOVED = {"b": running("b", "Abcd", founders="bcd"), "x": running("c", "Abcd", founders="bcd")}
LATE = cluster("bc", "AbcDe", founders="abcde") | empty("d", "abcde")
HELD, UNLISTED = Description.HAS_TIMELINE, Description.NOT_LISTED
TIMELINE: dict[str, Any] = {"own": Description(archive=HELD), "timelines": ["0" * 16]}
LISTING: dict[str, Any] = {"own": Description(archive=UNLISTED)}
ROWS = [
    row(Case.NOT_ASKED, "empty", [], EMPTY),
    row(Case.FORCE_DELAYED, "during an election", [FORCE], data(), LEADERLESS),
    row(Case.FORCE_IMPOSSIBLE, "damaged", [FORCE], data(opens=False, damage=DAMAGE), {}),
    row(Case.FORCED, "despite markers", [FORCE], data(conflict=True, lost=LOST), {"b": running("b")}),
    row(Case.FORCED, "the election fails", [FORCE], data(), LEADERLESS, seconds=60),
    row(Case.FORCED, "a copy elsewhere", [FORCE], data(), cluster("abc"), listed="x", name="x"),
    row(Case.FORCED, "the leader does not list it", [FORCE], data(), cluster("bc", "bc")),
    row(Case.FORCED, "a stranger leads", [FORCE], data(), cluster("bc", history="restored-1")),
    row(Case.INTACT, "the leader lists it", [FORCE], data(), cluster("bc")),
    row(Case.DAMAGED, "an ignored force", [FORCE], data(opens=False, damage=DAMAGE), cluster("bc")),
    row(Case.CONFLICT, "even if lost", [AUTO], data(conflict=True, lost=LOST)),
    row(Case.LOST, "even with a restore", [RESTORE], Directory(lost=LOST)),
    row(Case.REMOVED, "as in etcd", [], data(removed=True)),
    row(Case.DAMAGED_ALONE, "one member", [AUTO], data(damage=DAMAGE, alone=True)),
    row(Case.LOST_WRITES, "the only voter", [AUTO], data(lost_writes=True)),
    row(Case.WRONG_DIRECTORY, "the flags of b", [], data(), name="b"),
    row(Case.INTACT, "other flags", [OTHER_TOKEN, RESTORE], data(), listed="axy"),
    row(Case.UNFINISHED_RESTORE, "no flag", [], PREPARED),
    row(Case.LISTENING, "alone", [AUTO], EMPTY, {}, listed="a", seconds=0),
    row(Case.RESTORE_DECIDED, "its nonce", [RESTORE], PREPARED, cluster("bc", "Abc", token=DECIDED)),
    row(Case.TOOK_PART, "an old copy of an offer", [RESTORE], PREPARED, cluster("bc", token=DECIDED)),
    row(Case.RESTORE_BLOCKED, "one is silent", [RESTORE], EMPTY, restoring("b")),
    row(Case.RESTORE_BLOCKED, "one has data", [RESTORE, AUTO], EMPTY, LEADERLESS | restoring("b")),
    row(Case.RESTORE_READY, "after a loss", [RESTORE], Directory(took_part=True), restoring("bc")),
    row(Case.NEW_CLUSTER, "alone", [], EMPTY, {}, listed="a", seconds=0),
    row(Case.NEW_CLUSTER, "all three", [], EMPTY, empty("bc")),
    row(Case.NEW_CLUSTER, "all three, unattended", [AUTO], EMPTY, empty("bc")),
    row(Case.TOO_FEW_FOUNDERS, "two of three", [], EMPTY, empty("b"), seconds=600),
    row(Case.TOO_FEW_FOUNDERS, "four of five", [], EMPTY, empty("bcd", "abcde"), listed="abcde"),
    row(Case.TOO_FEW_FOUNDERS, "one at a time", [], EMPTY, empty("b"), empty("c")),
    row(Case.TOO_FEW_FOUNDERS, "the writers of its timeline may be down", [], EMPTY, empty("b"), **TIMELINE),
    row(Case.ARCHIVED, "alone", [], EMPTY, {}, listed="a", **TIMELINE),
    row(Case.ARCHIVED, "its own", [AUTO], EMPTY, empty("bc"), **TIMELINE),
    row(Case.ARCHIVED, "that of a peer", [], EMPTY, empty("b", archive=UNLISTED) | empty("c", archive=HELD)),
    row(Case.ARCHIVE_NOT_LISTED, "its own", [], EMPTY, empty("bc"), **LISTING),
    row(Case.ARCHIVE_NOT_LISTED, "that of a peer", [], EMPTY, empty("b") | empty("c", archive=UNLISTED)),
    row(Case.ADDED, "faster founders have begun the timeline", [], EMPTY, cluster("bc", "Abc"), **TIMELINE),
    row(Case.ADDED, "its archive is silent", [], EMPTY, cluster("bc", "Abc"), **LISTING),
    row(Case.REPLACEABLE, "beside its timeline", [AUTO], EMPTY, cluster("bc"), **TIMELINE),
    row(Case.NEW_CLUSTER, "its old cluster calls", [AUTO], EMPTY, cluster("bc"), listed="a", callers="bc"),
    row(Case.TOO_FEW_FOUNDERS, "two of four", [], EMPTY, empty("b", "abcd"), listed="abcd"),
    row(Case.TOO_FEW_FOUNDERS, "two of three, unattended", [AUTO], EMPTY, empty("b")),
    row(Case.TOO_FEW_FOUNDERS, "other flags", [OTHER_TOKEN], EMPTY, empty("bc")),
    row(Case.TOO_FEW_FOUNDERS, "one restores", [], EMPTY, empty("b") | restoring("c")),
    row(Case.TOO_FEW_FOUNDERS, "a cluster has just stopped", [], EMPTY, cluster("c", "c", founders="c"), empty("b")),
    row(Case.RAN_BEFORE, "a marker", [], Directory(took_part=True), empty("bc")),
    row(Case.NO_PEERS, "only callers", [AUTO, EXISTING], EMPTY, cluster("bc"), listed="a", callers="bc"),
    row(Case.UNREACHABLE, "only empty members", [EXISTING], EMPTY, empty("bc"), seconds=60),
    row(Case.NO_ANSWER, "unattended", [AUTO, EXISTING], EMPTY, {}, seconds=60),
    row(Case.NO_ANSWER, "only strangers", [AUTO], data(lost=LOST), cluster("bc", history="forced-1")),
    row(Case.OTHER_TOKEN, "wiped", [AUTO, OTHER_TOKEN], EMPTY, cluster("bc")),
    row(Case.AMBIGUOUS, "two leaders", [AUTO], EMPTY, cluster("b") | cluster("c", history="forced-1")),
    row(Case.TOO_OLD, "a newer cluster", [AUTO], EMPTY, cluster("bc", cluster_version=1000)),
    row(Case.TOOK_PART, "a slow registrar", [], EMPTY, empty("b") | cluster("c", "ABc", knows="a")),
    row(Case.NO_LEADER, "wiped", [AUTO], EMPTY, LEADERLESS),
    row(Case.REPLACEABLE, "another token", [AUTO, EXISTING, OTHER_TOKEN], EMPTY, cluster("bc")),
    row(Case.REPLACEABLE, "it has grown", [AUTO], EMPTY, cluster("bc", founders="a"), listed="a", callers="b"),
    row(Case.REPLACEABLE, "beside an old member", [AUTO], EMPTY, LEADERLESS | cluster("c", history="restored-1")),
    row(Case.REPLACEABLE, "lost before it had a name", [AUTO], Directory(lost=LOST), cluster("bc", "Abc")),
    row(Case.ADDED, "lost, and added again", [AUTO], Directory(lost=LOST), {"b": running("b", "Ab", founders="b")}),
    row(Case.INTACT, "a force at its successor's URL", [FORCE], data(identity=FORMER), cluster("bc", founders="bc")),
    row(
        Case.AMBIGUOUS,
        "an old member has added it",
        [AUTO],
        EMPTY,
        {"b": running("b", "Ab", founders="b")} | cluster("c"),
    ),
    row(Case.TOO_FEW_FOUNDERS, "one has lost its data", [], EMPTY, empty("b") | {"c": Description(unsure=True)}),
    row(Case.ADDED, "it lists only the others", [AUTO, EXISTING, RESTORE], EMPTY, ADDED, listed="bc"),
    row(
        Case.REPLACEABLE,
        "replaced",
        [AUTO],
        data(removed=True),
        cluster("b", lineages=[Lineage(predecessors=[id_of("a")])]),
    ),
    row(Case.OTHER_MEMBERS, "one is omitted", [EXISTING], EMPTY, ADDED, listed="ab", seconds=60),
    row(Case.NOT_ADDED, "a listed peer has a cluster", [], EMPTY, empty("b") | cluster("c", "c", founders="c")),
    row(Case.NOT_ADDED, "removed", [AUTO], data(removed=True), cluster("bc", "bc"), seconds=60),
    row(
        Case.TAKEN,
        "its successor has no name yet",
        [AUTO],
        data(identity=FORMER, removed=True),
        cluster("b", "Abc", founders="bc", knows="a"),
    ),
    row(Case.UNCONFIRMED, "one of two", [], EMPTY, cluster("b", "Abc")),
    row(Case.UNCONFIRMED, "one is unsure", [], EMPTY, cluster("b", "Abc") | repairing("c", unsure=True)),
    row(Case.UNCONFIRMED, "one is empty, unattended", [AUTO], EMPTY, LATE, listed="abcde"),
    row(Case.UNCONFIRMED, "one is empty, existing", [EXISTING], EMPTY, LATE, listed="abcde"),
    row(Case.UNCONFIRMED, "a copy answers", [AUTO], EMPTY, {"b": ADDED["b"], "x": ADDED["c"]}, callers="x"),
    row(Case.ADDED, "a late founder", [], EMPTY, LATE, listed="abcde"),
    row(Case.ADDED, "the others are in repair", [], EMPTY, repairing("b") | repairing("c")),
    row(Case.ADDED, "as in etcd", [EXISTING], EMPTY, ADDED),
    row(Case.ADDED, "one is omitted", [AUTO], EMPTY, ADDED, listed="ab"),
    row(Case.ADDED, "a voter has moved", [AUTO, EXISTING], EMPTY, MOVED, listed="abcd", callers="x"),
    row(Case.ADDED, "after its removal", [AUTO], data(identity=FORMER, removed=True), ADDED),
]


@pytest.mark.slow
@pytest.mark.parametrize(("case", "arguments", "options"), ROWS)
@pytest.mark.loop("virtual")
async def test_the_decision(case: Case, arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
    assert await decided(*arguments, **options) is case


def test_every_case_has_a_row() -> None:
    assert {one.values[0] for one in ROWS} == set(Case)


@pytest.mark.parametrize("flags", [[], [AUTO], [EXISTING], [AUTO, EXISTING]], ids=str)
@pytest.mark.parametrize("ignored", [FORCE, RESTORE])
@pytest.mark.loop("virtual")
async def test_an_ignored_flag_changes_nothing(flags: list[str], ignored: str) -> None:
    situations = [(EMPTY, answers) for answers in (cluster("bc"), cluster("bc", "bc"), cluster("bc", "Abc"), ADDED)]
    situations += [(one, cluster("bc")) for one in (data(), data(lost=LOST), data(damage=DAMAGE), data(conflict=True))]
    for directory, answers in situations:
        assert await decided([*flags, ignored], directory, answers) is await decided(flags, directory, answers)
