"""Finds the clients that cause the most load, for `raftctl top`, the console and the doctor.

Each member reports the activity of its own clients. A client is a host together with a user. A row of the table is a
client together with a key or a prefix.
"""

import asyncio
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from string import digits
from typing import NamedTuple

from raftkv import errors
from raftkv.admin import relays
from raftkv.admin.wording import plural, printable, size
from raftkv.client import AsyncClient, ClientError, Member, Refused
from raftkv.client.rpcs import Rpc
from raftkv.pb.members_pb2 import Activity, TopRequest, TopResponse
from raftkv.protocol.status import Code

TOP = Rpc("/raftkvpb.Members/Top", TopRequest, TopResponse, repeatable=True, leader=False)
SECONDS, MAX_SECONDS = 300, 3600
"""Default period, and the longest one that members remember."""
LIMIT = 3
"""Default number of rows for each measure. The table then fits into 24 lines."""
ROW_SHARE = 1 / 8
"""Minimum share of a client's load for which a key or prefix gets its own row."""
_SEGMENT = re.compile(rb"[^/:]*[/:]|[^/:]+")
_WORD = re.compile(rb"/?[A-Za-z]+(?=\d)|.+?[-_.|# ]|.+", re.DOTALL)
"""A part of a key's first segment, such as `job-` in `job-17`, or `user` in `user42`."""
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
    """The rows by measure. The first one belongs to the heaviest client."""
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
        start, end = period(self.seconds + self.until), period(self.until)
        if self.until and not self.seconds:
            return f"There are no samples of this period: {covered} started less than {end} ago."
        when = f"from {start.removesuffix(end.lstrip(digits))} to {end} ago" if self.until else f"in the last {start}"
        return f"Clients of {covered} {when}. ~ marks an estimate."

    def gaps(self) -> list[str]:
        """Return a sentence for each member whose clients are missing, entirely or in part."""
        # Members that start together differ by a few seconds.
        late = {name: seconds for name, seconds in self.members.items() if seconds < 0.9 * self.seconds - 5}
        return [
            *(f"Could not reach {name}, so its clients are missing: {why}." for name, why in self.unreached.items()),
            *(f"{name} covers only {period(seconds)} of this period." for name, seconds in late.items()),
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


def split(keys: Mapping[bytes, float]) -> list[tuple[bytes, float]]:
    """Divide a client's load among keys and prefixes, and return each with its amount. No load counts twice.

    These are hierarchical heavy hitters: the deepest prefix with `ROW_SHARE` of the load gets a row, and its keys are
    removed. Rows are ordered by amount times depth, so that a hot key precedes a vague remainder such as `/registry/`.

    >>> split({b"/a/hot": 40} | {b"/a/%d" % number: 6 for number in range(10)})
    [(b'/a/hot', 40.0), (b'/a/', 60.0)]
    """
    needed, rows = ROW_SHARE * sum(keys.values()), []
    left = [(_prefixes(key), amount) for key, amount in keys.items()]
    while left:
        sums: defaultdict[tuple[int, bytes], float] = defaultdict(float)
        for prefixes, amount in left:
            for one in prefixes:
                sums[one] += amount
        needed = min(needed, sums[0, b""])  # A small remainder gets one row, too.
        depth, amount, prefix = max((one[0], total, one[1]) for one, total in sums.items() if total >= needed)
        rows.append((depth * amount, prefix, amount))
        left = [one for one in left if (depth, prefix) not in one[0]]
    return [row[1:] for row in sorted(rows, reverse=True)]


def _prefixes(key: bytes) -> set[tuple[int, bytes]]:
    """Return a key and its prefixes, each with its depth. `/registry/*/shop/` is a namespace in all resources."""
    first, *rest = _SEGMENT.findall(key, 1) or [b""]
    parts = _WORD.findall(key[:1] + first) + rest
    # Ten parts bound the work per key.
    found = {*enumerate(accumulate(parts[:10], initial=b"")), (len(parts), key)}
    return found | {(2, b"/registry/*/" + parts[2])} if parts[:1] == [b"/registry/"] and len(parts) > 3 else found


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
    total, rows = sum(sum(keys.values()) for keys in clients.values()), []
    for client, keys in clients.items():
        # A row ranks by the load that its client's earlier rows leave, so a client cannot hide by spreading its load.
        left = sum(keys.values())
        for prefix, amount in split(keys):
            rows.append((-left, client, prefix, amount))
            left -= amount
    return [
        Load(_safe(host), _safe(user), printable(prefix), amount / divisor, amount / total)
        for _, (host, user), prefix, amount in sorted(rows)[:limit]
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
