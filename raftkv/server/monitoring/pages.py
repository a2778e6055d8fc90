"""The pages for operators: health checks, metrics, version, members and stack traces."""

import asyncio
import faulthandler
import io
import json
import logging
import tempfile
from collections.abc import Callable, Sequence
from functools import partial

from raftkv import ETCD_API_VERSION, __version__
from raftkv.backup.snapshot.etcd_writer import member_json
from raftkv.pb import rpc_pb2
from raftkv.protocol.tls_report import TlsReport
from raftkv.replica.api import ReplicaApi
from raftkv.server.monitoring.health import HealthChecks
from raftkv.server.router import Page, PageResponse, Query
from raftkv.system import resources
from raftkv.transport.http.exchange import ONLY_TEXT

_METRICS = ((b"content-type", b"text/plain; version=0.0.4; charset=utf-8; escaping=underscores"),)

logger = logging.getLogger(__name__)


class _MetricsPage:
    """Renders the page once for all requests that wait for it. No request gets values from before its arrival."""

    PAUSE_SECONDS = 0.05
    """Minimum time between two renderings, so that a flood of requests cannot take the event loop."""

    def __init__(self, render: Callable[[], bytes]) -> None:
        self._render = render
        self._next: asyncio.Task[bytes] | None = None
        self._earliest = 0.0

    async def __call__(self, query: Query) -> PageResponse:
        self._next = self._next or asyncio.create_task(self._render_next())
        return PageResponse(200, await asyncio.shield(self._next), _METRICS)

    async def _render_next(self) -> bytes:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(max(0.0, self._earliest - clock()))
        self._next = None
        page = self._render()
        self._earliest = clock() + self.PAUSE_SECONDS
        return page


def metrics_pages(checks: HealthChecks, metrics: Callable[[], bytes]) -> dict[str, Page]:
    """Return the pages for monitoring, by path."""
    pages: dict[str, Page] = {"/metrics": _MetricsPage(metrics), "/health": partial(_health, checks)}
    for kind, known in checks.by_kind.items():
        pages[f"/{kind}"] = partial(_checks, checks, kind, None)
        pages |= {f"/{kind}/{name}": partial(_checks, checks, kind, name) for name in known}
    return pages


def client_pages(checks: HealthChecks, metrics: Callable[[], bytes], *, debug: bool) -> dict[str, Page]:
    """Return the pages of the client port, by path. With `debug`, they include stack traces."""
    pages = metrics_pages(checks, metrics) | {"/version": _version}
    return pages | {"/debug/stacks": _stacks} if debug else pages


def peer_pages(cluster_id: int, members: Callable[[], Sequence[rpc_pb2.Member]]) -> dict[str, Page]:
    """Return the pages of the peer port, by path.

    `members` returns the members that this member knows, ordered by ID, and none while it is starting.
    """
    headers = ((b"content-type", b"application/json"), (b"x-etcd-cluster-id", b"%x" % cluster_id))

    async def members_page(query: Query) -> PageResponse:
        known = members()
        if not known:
            return PageResponse(503, b"this member has not started yet\n", ONLY_TEXT)
        return PageResponse(200, _json([member_json(member) for member in known]) + b"\n", headers)

    return {"/members": members_page, "/version": _version}


async def variables_page(replica: ReplicaApi, query: Query) -> PageResponse:
    """Return /debug/vars: etcd's variables, without those of the Go runtime and the progress of followers."""
    node = replica.status
    status = {
        "id": f"{node.id:x}",
        "term": node.term,
        "vote": f"{node.voted_for:x}",
        "commit": node.commit_index,
        "lead": f"{node.leader:x}",
        "raftState": "State" + node.role.name.title().replace("_", ""),
        "applied": replica.state.index,
    }
    variables = {"file_descriptor_limit": resources.file_limit(), "raft.status": status}
    return PageResponse(200, json.dumps(variables).encode(), ((b"content-type", b"application/json; charset=utf-8"),))


async def certificates_page(report: Callable[[], TlsReport], query: Query) -> PageResponse:
    """Return /certificates."""
    return PageResponse(200, report().encode(), ((b"content-type", b"application/json"),))


async def _version(query: Query) -> PageResponse:
    headers = (b"content-type", b"application/json"), (b"x-raftkv-version", __version__.encode())
    return PageResponse(200, _json(dict.fromkeys(("etcdserver", "etcdcluster", "storage"), ETCD_API_VERSION)), headers)


async def _health(checks: HealthChecks, query: Query) -> PageResponse:
    excluded = set(query.get("exclude", ()))
    reason = await checks.health(excluded, serializable=query.get("serializable", [""])[0] == "true")
    body = _json({"health": "false" if reason else "true", "reason": reason})
    return PageResponse(503, body + b"\n", ONLY_TEXT) if reason else PageResponse(200, body)


async def _checks(checks: HealthChecks, kind: str, name: str | None, query: Query) -> PageResponse:
    """Run one check, or those that the query selects."""
    outcome = await checks.run(kind, [name] if name else _selected(kind, list(checks.by_kind[kind]), query))
    lines = [f"[-]{name} failed: {reason}\n" if reason else f"[+]{name} ok\n" for name, reason in outcome.items()]
    if any(outcome.values()):
        return PageResponse(503, ("".join(lines) + "\n").encode(), ONLY_TEXT)
    return PageResponse(200, ("".join(lines if "verbose" in query else ()) + "ok\n").encode(), ONLY_TEXT)


def _selected(kind: str, known: list[str], query: Query) -> list[str]:
    """Return the checks in `allowlist` (by default all), without those in `exclude`."""
    allowed, excluded = query.get("allowlist", known), query.get("exclude", [])
    unknown = sorted({*allowed, *excluded} - {*known})
    if unknown:
        logger.warning("%s has no check named %s", kind, ", ".join(map(repr, unknown)))
    return [name for name in known if name in allowed and name not in excluded]


async def _stacks(query: Query) -> PageResponse:
    """Return the stack traces of all threads and tasks. They do not contain the values of variables."""
    with tempfile.TemporaryFile() as file:
        # faulthandler can only write to a file descriptor.
        faulthandler.dump_traceback(file, all_threads=True)
        file.seek(0)
        threads = file.read().decode("utf-8", "replace")
    tasks = io.StringIO()
    for task in sorted(asyncio.all_tasks(), key=asyncio.Task.get_name):
        print(file=tasks)
        task.print_stack(file=tasks)
    return PageResponse(200, (threads + tasks.getvalue()).encode())


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()
