"""A web service that carries its own store, with live settings and a job that runs in one worker of all copies.

export PEERS=a=127.0.0.1:2380,b=127.0.0.1:2381,c=127.0.0.1:2382
NAME=a uvicorn --app-dir examples fastapi_service:app --workers 2 --port 8001    # and b on 8002, c on 8003
curl -X PUT 'localhost:8001/settings/greeting?value=Bonjour'; curl localhost:8002
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator

from fastapi import FastAPI, HTTPException, Request

from raftkv.client import AsyncClient, LeadershipLost, OutcomeUnknown, Unavailable, codecs
from raftkv.embed import EmbeddedMember
from raftkv.errors import NoLeader

NAME = os.environ.get("NAME", "a")
logging.basicConfig(level=logging.INFO)


async def issue_invoices(client: AsyncClient) -> None:
    counters = client.namespace("counters/", codec=codecs.INTEGER)
    # When this worker stops, another one takes over at once. After a crash, that takes 5 seconds.
    async for term in client.election("billing", ttl=5).terms(f"{NAME} {os.getpid()}"):
        while not await term.wait_lost(1):
            # The fence rejects the write if another worker has taken over in the meantime.
            with contextlib.suppress(LeadershipLost, NoLeader, OutcomeUnknown, Unavailable):
                number = await counters.update("invoices", lambda last: last + 1, default=0, fence=term)
                logging.info("invoice %d", number)


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    async with EmbeddedMember(NAME, os.path.abspath(f"{NAME}.raftkv"), os.environ.get("PEERS")) as client:
        stored = client.namespace("settings/", codec=codecs.TEXT)
        async with stored.mirror() as settings, asyncio.TaskGroup() as tasks:
            job = tasks.create_task(issue_invoices(client))
            yield {"stored": stored, "settings": settings}
            job.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def greet(request: Request) -> dict[str, object]:
    # The mirror is in memory, so this also works without a quorum.
    return {"greeting": request.state.settings.get("greeting", "Hello"), "worker": os.getpid()}


@app.put("/settings/{name}", status_code=204)
async def change(request: Request, name: str, value: str) -> None:
    try:
        await request.state.stored.put(name, value)
    except (NoLeader, OutcomeUnknown, Unavailable) as error:
        raise HTTPException(503, str(error)) from error
