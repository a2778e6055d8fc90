"""The calls that find and describe the queues and schedules of the Python client."""

import re

from raftkv.client import AsyncClient, GetRange, rpcs
from raftkv.client._core.jobs import Record, job_id
from raftkv.client._core.operations import Get
from raftkv.client._core.schedules import PROGRESS_KEY, Progress
from raftkv.client._core.scope import RECIPE_MARK, key_range
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.prefix import prefix_end
from raftkv.tools.console.site import Json
from raftkv.tools.console.values import key_bytes, key_text

SEARCHED_KEYS = 2000
"""Maximum number of keys in one response of a search."""
SEARCH_REQUESTS = 25
"""Maximum number of requests for one page. The store has no index of queues, so a search reads the names of keys."""
QUEUE_PAGE = 50
READ_RECORDS = 200
"""Maximum number of reserved jobs that are read to find the workers."""
_QUEUE_KEY = re.compile(rb"(.*?)%b(?:[a-z]+/|%b\Z)" % (re.escape(RECIPE_MARK), PROGRESS_KEY.encode()), re.DOTALL)


def queue_name(key: bytes) -> bytes | None:
    """Return the name of the queue or schedule that a key belongs to, if there is one."""
    return match[1] if (match := _QUEUE_KEY.match(key)) else None


class Queues:
    """Lists queues and schedules for the page. Methods may raise `ClientError`."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def queue_names(self, prefix: str = "", start: str = "") -> Json:
        """Return a page of the names with a prefix, from the key `start` on, and the start of the next page, if any."""
        key, end = key_range(None, prefix=key_bytes(prefix))
        key = max(key, key_bytes(start))
        names: list[str] = []
        for _ in range(SEARCH_REQUESTS):
            request = RangeRequest(key=key, range_end=end, limit=SEARCHED_KEYS, keys_only=True)
            response = await self._client.call(rpcs.RANGE, request)
            for kv in response.kvs:
                if kv.key < key:
                    continue
                if len(names) == QUEUE_PAGE:
                    return {"names": names, "next": key_text(key)}
                if (name := queue_name(kv.key)) is None:
                    key = kv.key + b"\0"
                else:
                    names.append(key_text(name))
                    key = prefix_end(name + RECIPE_MARK)
            if not response.more:
                return {"names": names, "next": ""}
        return {"names": names, "next": key_text(key)}

    async def queue(self, name: str) -> Json:
        """Return the counts, workers and latest error of a queue, and its timetable if it is a schedule."""
        reads = {
            "waiting": GetRange(prefix="waiting/", limit=1),
            "reserved": GetRange(prefix="reserved/", limit=READ_RECORDS),
            "owners": GetRange(prefix="owners/", limit=READ_RECORDS),
            "dead": GetRange(prefix="dead/", limit=1, descending=True),
            "idle": GetRange(prefix="idle/", limit=1),
        }
        schedule = Get(PROGRESS_KEY)
        state = await self._client.namespace(key_bytes(name) + RECIPE_MARK).txn(then=[schedule, *reads.values()])
        found = {folder: state[read] for folder, read in reads.items()}
        owned = {item.key.split("/")[1] for item in found["owners"]}
        records = {job_id(item.key): Record.decode(item.value) for item in [*found["reserved"], *found["dead"]]}
        progress = None if (stored := state[schedule]) is None else Progress.decode(stored.value)
        return {
            "name": name,
            "counts": {folder: keys.count for folder, keys in found.items()},
            "workers": sorted({record.owner for job, record in records.items() if record.owner and job in owned}),
            "error": next((record.error for record in records.values() if record.error), ""),
            "schedule": progress and {"times": progress.timetable, "last": progress.last, "next": progress.upcoming},
        }
