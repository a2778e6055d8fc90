"""One process of the application: it bills every night, and sends mail from a queue. Both write to PostgreSQL.

Its argument is `Settings` as JSON. It prints a line when it works, and stops gracefully at the end of its input.
"""

import asyncio
import contextlib
import json
import logging
import signal
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from raftkv.client import AsyncClient, Client, JobLost, Put
from tests.integration.client.month.shared import BACKOFF_SECONDS, MAX_ATTEMPTS, NAME, ZONE, Clock


@dataclass(frozen=True)
class Settings:
    directory: str
    endpoint: str
    dsn: str
    asynchronous: bool
    cron: str
    time_limit: float
    ttl: int


class Application:
    """Each task, a due time or a job, does what the file `faults/TASK` says."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._directory = Path(settings.directory)
        self._connections: dict[str, psycopg.Connection[Any]] = {}

    def run(self) -> None:
        def work(job: Any) -> None:
            task, fault = self._begin(job)
            if fault == "hang":
                threading.Event().wait()
            if fault == "overrun":
                job.wait_lost()
            if fault == "cancel":
                raise asyncio.CancelledError
            with self._completing(job, task, fault):
                job.complete(then=[Put(f"completed/{task}", "")])

        with Client(self._settings.endpoint, timeout=60) as client:
            workers = [self._start(recipe, work) for recipe in self._recipes(client)]
            _serve()
            for worker in workers:
                worker.close()

    async def run_async(self) -> None:
        async def work(job: Any) -> None:
            task, fault = self._begin(job)
            if fault == "hang":
                await asyncio.Future()
            if fault == "overrun":
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.Future()
            if fault == "cancel":
                subtask = asyncio.create_task(asyncio.sleep(1))
                subtask.cancel()
                await subtask
            with self._completing(job, task, fault):
                await job.complete(then=[Put(f"completed/{task}", "")])

        async with AsyncClient(self._settings.endpoint, timeout=60) as client:
            workers = [await self._start(recipe, work) for recipe in self._recipes(client)]
            await asyncio.to_thread(_serve)
            for worker in workers:
                await worker.close()

    def _recipes(self, client: Client | AsyncClient) -> list[Any]:
        retries: dict[str, Any] = {"max_attempts": MAX_ATTEMPTS, "backoff": BACKOFF_SECONDS}
        return [
            client.schedule(NAME, cron=self._settings.cron, timezone=ZONE, **retries),
            client.queue(NAME, **retries),
        ]

    def _start(self, recipe: Any, work: object) -> Any:
        return recipe.start(work, ttl=self._settings.ttl, time_limit=self._settings.time_limit)

    def _begin(self, job: Any) -> tuple[str, str]:
        """Return the name of the task and the fault of this attempt."""
        task = job.due.isoformat() if hasattr(job, "due") else job.value.decode()
        file = self._directory / "faults" / task
        faults = file.read_text().split() if file.exists() else []
        fault = faults[job.attempt - 1] if job.attempt <= len(faults) else ""
        if fault == "raise":
            raise ZeroDivisionError(task)
        if fault == "exit":
            sys.exit(1)
        return task, fault

    @contextlib.contextmanager
    def _completing(self, job: Any, task: str, fault: str) -> Iterator[None]:
        """Do the real work. The block completes the job."""
        self._insert(type(job).__name__, task)
        if fault in ("crash", "freeze"):
            signal.raise_signal(signal.SIGKILL if fault == "crash" else signal.SIGSTOP)
        try:
            if fault == "overrun":
                job.check()
            yield
        except JobLost:
            logging.warning("%s is fenced off", task)
            raise
        if fault == "crash-afterwards":
            signal.raise_signal(signal.SIGKILL)

    def _insert(self, user: str, task: str) -> None:
        """Write a row. As in Django, a connection is kept until it has failed."""
        connection = self._connections.pop(user, None) or psycopg.connect(self._settings.dsn, autocommit=True)
        connection.execute("INSERT INTO work VALUES (%s) ON CONFLICT DO NOTHING", [task])
        self._connections[user] = connection


def _serve() -> None:
    print("ready", flush=True)
    sys.stdin.read()


def main(settings: Settings) -> None:
    logging.basicConfig(filename=Path(settings.directory) / "log", format="%(process)d %(levelname)s %(message)s")
    Clock(Path(settings.directory)).install(setattr)
    if settings.asynchronous:
        asyncio.run(Application(settings).run_async())
    else:
        Application(settings).run()


if __name__ == "__main__":
    main(Settings(**json.loads(sys.argv[1])))
