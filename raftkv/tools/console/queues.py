"""The calls that find and describe the queues and schedules of the Python client, and run or remove a schedule."""

import time

from raftkv.client import AsyncClient, GetRange, RunInfo, ScheduleStatus, rpcs
from raftkv.client._core.jobs import Record, job_id
from raftkv.client._core.scope import QUEUE_MARK, key_range, queue_of
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.prefix import prefix_end
from raftkv.tools.console.site import Json, SiteError
from raftkv.tools.console.values import key_bytes, key_text

SEARCHED_KEYS = 2000
"""Maximum number of keys in one response of a search."""
SEARCH_REQUESTS = 25
"""Maximum number of requests for one page. The store has no index of queues, so a search reads the names of keys."""
QUEUE_PAGE = 50
READ_RECORDS = 200
"""Maximum number of running jobs, and of delayed ones, that are read to find the workers and an error."""
OVERDUE_SECONDS = 10
"""Time after which a due time without a run is shown as overdue. It allows for differences between clocks."""


class Queues:
    """Lists queues and schedules for the page. Methods may raise `ClientError`."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def queue_names(self, prefix: str = "", start: str = "") -> Json:
        """Return a page of names and kinds with a prefix, from the key `start` on, and the start of the next page."""
        key, end = key_range(None, prefix=key_bytes(prefix))
        key = max(key, key_bytes(start))
        names: list[Json] = []
        for _ in range(SEARCH_REQUESTS):
            request = RangeRequest(key=key, range_end=end, limit=SEARCHED_KEYS, keys_only=True)
            response = await self._client.call(rpcs.RANGE, request)
            for kv in response.kvs:
                if kv.key < key:
                    continue
                if len(names) == QUEUE_PAGE:
                    return {"names": names, "next": key_text(key)}
                if (queue := queue_of(kv.key)) is None:
                    key = kv.key + b"\0"
                else:
                    name, mark = queue
                    names.append({"name": key_text(name), "kind": "queue" if mark == QUEUE_MARK else "schedule"})
                    key = prefix_end(name + mark)
            if not response.more:
                return {"names": names, "next": ""}
        return {"names": names, "next": key_text(key)}

    async def queue(self, name: str) -> Json:
        """Return the counts, workers and latest error of a queue."""
        reads = {
            "waiting": GetRange(prefix="waiting/", limit=1),
            "delayed": GetRange(prefix="postponed/", limit=READ_RECORDS),
            "reserved": GetRange(prefix="reserved/", limit=READ_RECORDS),
            "owners": GetRange(prefix="owners/", limit=READ_RECORDS),
            "dead": GetRange(prefix="dead/", limit=1, descending=True),
            "idle": GetRange(prefix="idle/", limit=1),
        }
        state = await self._client.namespace(key_bytes(name) + QUEUE_MARK).txn(then=reads.values())
        found = {folder: state[read] for folder, read in reads.items()}
        owned = {item.key.split("/")[1] for item in found["owners"]}
        items = [*found["reserved"], *found["delayed"], *found["dead"]]
        records = {job_id(item.key): Record.decode(item.value) for item in items}
        return {
            "name": name,
            "counts": {folder: keys.count for folder, keys in found.items()},
            "workers": sorted({record.owner for job, record in records.items() if record.owner and job in owned}),
            "error": next((record.error for record in records.values() if record.error), ""),
        }

    async def schedule(self, name: str) -> Json:
        """Return the status of a schedule. It is None if the schedule is gone, or with a `problem` if it is damaged."""
        try:
            status = await self._client.schedule(key_bytes(name)).status()
        except ValueError as error:
            return {"name": name, "status": None, "problem": str(error)}
        return {"name": name, "status": status and _status(status), "problem": ""}

    async def run_schedule(self, name: str) -> Json:
        """Add a run that is due now, and return its due time."""
        try:
            due = await self._client.schedule(key_bytes(name)).run_now()
        except (LookupError, ValueError) as error:
            raise SiteError(str(error), 409) from error
        return {"due": due.isoformat()}

    async def remove_schedule(self, name: str) -> Json:
        """Delete a schedule with its history, and return whether it existed."""
        return {"removed": await self._client.schedule(key_bytes(name)).remove()}


def _status(status: ScheduleStatus) -> Json:
    return {
        "timetable": status.timetable,
        "next": status.next_due.isoformat(),
        "overdue": time.time() - status.next_due.timestamp() > OVERDUE_SECONDS,
        "early": status.ran_early and status.ran_early.isoformat(),
        "current": status.current and _run(status.current),
        "success": status.last_success and _run(status.last_success),
        "error": status.last_error and _run(status.last_error),
        "failures": [_run(run) for run in reversed(status.failures)],
    }


def _run(run: RunInfo) -> Json:
    due = " to ".join(one.isoformat() for one in sorted({run.due, run.last_due}))
    return {"due": due, "state": run.state, "attempts": run.attempts, "error": run.error, "owner": run.owner}
