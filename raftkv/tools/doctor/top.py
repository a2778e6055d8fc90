"""Finds the clients that cause the most load, for `raftctl top`, the console and the doctor.

Each member reports the activity of its own clients. A client is a host together with a user. A row of the table is a
client together with a key or a prefix.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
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
"""Default number of rows for each measure. The table then fits into 24 lines."""
KEY_SHARE, FOLDER_SHARE = 0.4, 0.1
"""Share of a client's remaining load from which a key or prefix gets its own row, and from which a folder may."""
_PATH_SEGMENT = re.compile(rb"[^/:]*[/:]")
_NAME_SEGMENT = re.compile(rb"[A-Za-z]+(?=\d)|.*?[-_.|#/: ]", re.DOTALL)
"""The next part of a key that is no path, such as `job-17` or `user42`."""
RELAY_DELAY_SECONDS = 0.5
"""Time for which a member's own URL is tried alone."""
MEASURES = {
    Activity.CALLS: "calls",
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
    """What one client adds to one measure at one prefix. All texts are safe to print. The fields are in the JSON."""

    host: str
    user: str
    prefix: str
    """The key, the prefix or the method in parentheses; empty if the keys have nothing in common."""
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
    """The rows by measure, the heaviest first."""
    until: float = 0.0
    """Seconds since the end of the period."""

    def rows(self, limit: int | None = None) -> list[tuple[str, ...]]:
        """Return the cells below `HEADINGS`, with at most `limit` rows for each measure."""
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
        return f"Clients of {covered} in {self._period(self.seconds)}. ~ marks an estimate."

    def _period(self, seconds: float) -> str:
        return f"the {period(seconds)} until {period(self.until)} ago" if self.until else f"the last {period(seconds)}"

    def gaps(self) -> list[str]:
        """Return a sentence for each member whose clients are missing, entirely or in part."""
        # Members that start together differ by a few seconds.
        late = {name: seconds for name, seconds in self.members.items() if seconds < 0.9 * self.seconds - 5}
        return [
            *(f"Could not reach {name}, so its clients are missing: {why}." for name, why in self.unreached.items()),
            *(f"{name} remembers only {self._period(seconds)}." for name, seconds in late.items()),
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


def split(keys: Mapping[bytes, float], others: float) -> Iterator[tuple[bytes, float]]:
    """Divide a client's load among keys and prefixes, and yield each with its amount. No load counts twice.

    `others` is the load of all other clients.

    >>> list(split({b"/a/hot": 60, b"/b/1": 14, b"/b/2": 13, b"/b/3": 13}, others=0))
    [(b'/a/hot', 60), (b'/b/', 40)]
    """
    while keys:
        prefix, part = _heaviest_part(keys, others)
        yield prefix, sum(part.values())
        keys = {key: amount for key, amount in keys.items() if key not in part}


def _heaviest_part(keys: Mapping[bytes, float], others: float) -> tuple[bytes, Mapping[bytes, float]]:
    """Follow the heaviest branch of the keys for as long as it stands out. Return its prefix and its keys."""
    prefix, whole = b"", sum(keys.values())
    total, needed = whole + others, KEY_SHARE * whole
    while True:
        children: defaultdict[bytes, dict[bytes, float]] = defaultdict(dict)
        for key, amount in keys.items():
            segment = (_PATH_SEGMENT if _PATH_SEGMENT.match(key, 1) else _NAME_SEGMENT).match(key, len(prefix))
            children[key[: segment.end()] if segment else key][key] = amount
        amount, child = max((sum(part.values()), child) for child, part in children.items())
        # A row with nearly all load, such as /registry/, explains nothing. Its folders may replace it, but only if no
        # bystander can then overtake them.
        if child.endswith(b"/") and needed > amount >= max(FOLDER_SHARE * whole, total - sum(keys.values())):
            needed = KEY_SHARE * amount
        if child == prefix or amount < needed:
            return prefix, keys
        prefix, keys = child, children[child]


def merge(results: Iterable[tuple[Member, TopResponse | ClientError]], limit: int | None = LIMIT) -> Top:
    """Rank the rows in the responses of the members. Keep `limit` for each measure; None: all."""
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


def _rank(activities: Iterable[Activity], divisor: float, limit: int | None) -> list[Load]:
    clients: defaultdict[tuple[str, str], defaultdict[bytes, float]] = defaultdict(lambda: defaultdict(float))
    for one in activities:
        if one.amount > 0:
            clients[one.host, one.user][one.key] += one.amount
    totals = {client: sum(keys.values()) for client, keys in clients.items()}
    total = sum(totals.values())
    rows = [(client, *part) for client, keys in clients.items() for part in split(keys, total - totals[client])]
    # Rows with equal loads keep their places in each refresh.
    rows.sort(key=lambda row: (-row[2], row))
    return [
        Load(_safe(host), _safe(user), printable(prefix), amount / divisor, amount / total)
        for (host, user), prefix, amount in rows[:limit]
    ]


def _safe(text: str) -> str:
    return printable(text.encode())


async def gather(client: AsyncClient, seconds: float = SECONDS, limit: int = LIMIT, until: float = 0.0) -> Top:
    """Ask all members about a period.

    Args:
        client: the client whose credentials are used. Each request may take its timeout.
        seconds, until: the ages at which the period begins and ends (seconds).
        limit: the number of rows for each measure.

    Raises:
        ClientError: no endpoint responds, the user lacks the role root, or the cluster is not raftkv.
    """
    request = TopRequest(seconds=seconds, until_seconds=until)
    try:
        first = await client.call(TOP, request)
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
        return first if member.id == first.header.member_id else await ask(client, member, routes[member.id], request)

    return merge(zip(members, await asyncio.gather(*map(answer, members)), strict=True), limit)._replace(until=until)


async def ask(
    client: AsyncClient, member: Member, urls: Sequence[str], request: TopRequest
) -> TopResponse | ClientError:
    """Return a member's response at the first of its URLs that works, or else the error at its first URL.

    Args:
        client: the client whose credentials and timeout are used.
        member: the member that must respond.
        urls: where to ask, the preferred one first.
        request: the period.
    """

    async def call(rank: int, url: str) -> TopResponse:
        await asyncio.sleep(rank * RELAY_DELAY_SECONDS)
        response = await client.call(TOP, request, endpoint=url)
        if (other := response.header.member_id) != member.id:
            raise Refused(Code.FAILED_PRECONDITION, f"another member, {other:x}, responds at its URL")
        return response

    if not urls:
        return Refused(Code.FAILED_PRECONDITION, "it advertises no client URL that can be used")
    return await relays.first_success(call(rank, url) for rank, url in enumerate(urls))
