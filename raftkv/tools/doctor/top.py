"""Finds the clients that cause the most load, for `raftctl top`, the console and the doctor.

Each member reports the activity of its own clients. A client is a host together with a user.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from raftkv import errors
from raftkv.client import AsyncClient, ClientError, Member, Refused
from raftkv.client.rpcs import Rpc
from raftkv.pb.members_pb2 import Activity, TopRequest, TopResponse
from raftkv.protocol.status import Code
from raftkv.tools.doctor import relays
from raftkv.tools.doctor.wording import plural, printable, size

TOP = Rpc("/raftkvpb.Members/Top", TopRequest, TopResponse, repeatable=True, leader=False)
SECONDS, MAX_SECONDS = 300, 3600
"""Default period, and the longest one that members remember."""
LIMIT = 3
"""Default number of clients for each measure. The table then fits into 24 lines."""
EXPLAINED_SHARE = 0.7
"""Share of a client's load that a prefix must have to explain it."""
RELAY_DELAY_SECONDS = 0.5
"""Time for which a member's own URL is tried alone."""
MEASURES = {
    Activity.WRITES: "writes",
    Activity.WRITTEN_BYTES: "written",
    Activity.READ_BYTES: "read",
    Activity.WATCHERS: "watchers",
    Activity.GRANTS: "grants",
    Activity.FAILURES: "failures",
}
"""The names of the measures, in the table and in JSON."""
HEADINGS = ("MEASURE", "LOAD", "SHARE", "HOST", "USER", "KEY OR PREFIX")


class Load(NamedTuple):
    """What one client adds to one measure. All texts are safe to print. The fields are part of the JSON."""

    host: str
    user: str
    prefix: str
    """The key or the prefix that explains the load; empty if there is none."""
    amount: float
    """Estimated calls or bytes per second. For watchers, their exact number."""
    share: float
    """Its fraction of the load of all clients."""


class Top(NamedTuple):
    """The heaviest clients of the members that have responded."""

    seconds: float
    """Length of the period over which the rates are averaged."""
    members: dict[str, float]
    """Seconds that each member has covered, by name."""
    unreached: dict[str, str]
    """Why each of the other members is missing, by name."""
    measures: dict[str, list[Load]]
    """The clients by measure, the heaviest first."""

    def rows(self, limit: int | None = None) -> list[tuple[str, ...]]:
        """Return the cells below `HEADINGS`, with at most `limit` clients for each measure."""
        rows: list[tuple[str, ...]] = []
        for measure, loads in self.measures.items():
            for rank, one in enumerate(loads[:limit]):
                names = (one.host or "-", one.user or "-", one.prefix or "-")
                rows.append(("" if rank else measure, amount_text(measure, one.amount), f"{one.share:.0%}", *names))
            if not loads:
                rows.append((measure, *"-----"))
        return rows

    def summary(self) -> str:
        """Return the sentences that say what the table covers."""
        members = plural(len(self.members) + len(self.unreached), "member")
        covered = f"{len(self.members)} of {members}" if self.unreached else members
        return f"Clients of {covered} in the last {period(self.seconds)}. ~ marks an estimate."

    def gaps(self) -> list[str]:
        """Return a sentence for each member whose clients are missing, entirely or in part."""
        # Members that start together differ by a few seconds.
        late = {name: seconds for name, seconds in self.members.items() if seconds < 0.9 * self.seconds - 5}
        return [
            *(f"Could not reach {name}, so its clients are missing: {why}." for name, why in self.unreached.items()),
            *(f"{name} remembers only the last {period(seconds)}." for name, seconds in late.items()),
        ]


def period(seconds: float) -> str:
    """Format the length of a period, which a member may report as slightly shorter than was asked."""
    return plural(round(seconds / 60), "minute") if seconds >= 120 else f"{seconds:.0f} s"


def amount_text(measure: str, amount: float) -> str:
    """Format a `Load.amount`.

    >>> amount_text("read", 1536), amount_text("writes", 1234.5), amount_text("grants", 0.0333)
    ('~1.5 KiB/s', '~1,234/s', '~0.033/s')
    """
    if measure == "watchers":
        return f"{amount:,.0f}"
    if measure in ("written", "read"):
        return f"~{size(amount)}/s"
    return f"~{amount:,.0f}/s" if amount >= 10 else f"~{amount:.2g}/s"


def explain(keys: Mapping[bytes, float]) -> bytes:
    """Return the key, or else the longest prefix up to a slash, that has `EXPLAINED_SHARE` of the amounts.

    >>> explain({b"/a/b/1": 5, b"/a/b/2": 4, b"/c": 1}), explain({b"/a/b/1": 9, b"/a/b/2": 1})
    (b'/a/b/', b'/a/b/1')
    """
    prefix, needed = b"", EXPLAINED_SHARE * sum(keys.values())
    while True:
        children: defaultdict[bytes, float] = defaultdict(float)
        for key, amount in keys.items():
            if key.startswith(prefix):
                children[key[: key.find(b"/", len(prefix)) + 1 or None]] += amount
        child = max(children, key=children.__getitem__)
        if child == prefix or children[child] < needed:
            return prefix
        if not child.endswith(b"/"):
            return child
        prefix = child


def merge(results: Iterable[tuple[Member, TopResponse | ClientError]], limit: int = LIMIT) -> Top:
    """Rank the clients in the responses of the members. Keep `limit` clients for each measure."""
    answers: dict[str, TopResponse | ClientError] = {}
    for member, answer in results:
        # Members may have the same name, such as "default".
        answers[f"{member.id:x}" if member.name in answers else member.name] = answer
    responses = {name: one for name, one in answers.items() if isinstance(one, TopResponse)}
    # One period serves all members. Otherwise a few calls to a member that has just started would lead the table.
    seconds = max((one.seconds for one in responses.values()), default=0.0)
    activities: defaultdict[int, list[Activity]] = defaultdict(list)
    for response in responses.values():
        for activity in response.activities:
            activities[activity.measure].append(activity)
    return Top(
        seconds,
        {_safe(name): one.seconds for name, one in responses.items()},
        {_safe(name): _safe(relays.cause(one)) for name, one in answers.items() if isinstance(one, ClientError)},
        {
            name: _rank(activities[measure], 1 if measure == Activity.WATCHERS else seconds or 1, limit)
            for measure, name in MEASURES.items()
        },
    )


def _rank(activities: Iterable[Activity], divisor: float, limit: int) -> list[Load]:
    clients: defaultdict[tuple[str, str], defaultdict[bytes, float]] = defaultdict(lambda: defaultdict(float))
    for one in activities:
        if one.amount > 0:
            clients[one.host, one.user][one.key] += one.amount
    # Sorted, so that clients with equal loads keep their places in each refresh.
    amounts = Counter({client: sum(clients[client].values()) for client in sorted(clients)})
    total = amounts.total()
    return [
        Load(_safe(host), _safe(user), printable(explain(clients[host, user])), amount / divisor, amount / total)
        for (host, user), amount in amounts.most_common(limit)
    ]


def _safe(text: str) -> str:
    return printable(text.encode())


async def gather(client: AsyncClient, seconds: float = SECONDS, limit: int = LIMIT) -> Top:
    """Ask all members about the last `seconds`. Each request may take the client's timeout.

    Raises:
        ClientError: no endpoint responds, the user lacks the role root, or the cluster is not raftkv.
    """
    try:
        first = await client.call(TOP, TopRequest(seconds=seconds))
    except (errors.PermissionDenied, errors.UserEmpty) as error:
        problem = "top needs the role root, because it shows the keys of all users: give such a user with --user"
        raise Refused(error.code, problem) from error
    except ClientError as error:
        if error.code is not Code.UNIMPLEMENTED:
            raise
        problem = "top needs raftkv: this server does not record the activity of its clients"
        raise Refused(error.code, problem) from error
    members = sorted((one for one in await relays.list_members(client) if one.name), key=lambda one: one.name)
    routes = await relays.routes(client, members)

    async def answer(member: Member) -> TopResponse | ClientError:
        return first if member.id == first.header.member_id else await ask(client, member, routes[member.id], seconds)

    return merge(zip(members, await asyncio.gather(*map(answer, members)), strict=True), limit)


async def ask(client: AsyncClient, member: Member, urls: Sequence[str], seconds: float) -> TopResponse | ClientError:
    """Return a member's response at the first of its URLs that works, or else the error at its first URL.

    Args:
        client: the client whose credentials and timeout are used.
        member: the member that must respond.
        urls: where to ask, the preferred one first.
        seconds: length of the period.
    """

    async def call(rank: int, url: str) -> TopResponse:
        await asyncio.sleep(rank * RELAY_DELAY_SECONDS)
        response = await client.call(TOP, TopRequest(seconds=seconds), endpoint=url)
        if (other := response.header.member_id) != member.id:
            raise Refused(Code.FAILED_PRECONDITION, f"another member, {other:x}, responds at its URL")
        return response

    if not urls:
        return Refused(Code.FAILED_PRECONDITION, "it advertises no client URL that can be used")
    return await relays.first_success(call(rank, url) for rank, url in enumerate(urls))
