"""Streams that many connections open or lose at once are spread over iterations, and other requests overtake them."""

import asyncio

from raftkv.transport.http import ServerLoad, frames
from raftkv.transport.http.pacer import MAX_SLICE_SECONDS, STREAM_SECONDS, Pacer
from tests.unit.transport.http.memory import GET, POST, App, Client, run, run_iterations, wait

PER_ITERATION = MAX_SLICE_SECONDS / STREAM_SECONDS + 1
CLIENTS = 500


def crowd(app: App, load: ServerLoad) -> list[Client]:
    """Return clients that have each just opened a stream."""
    clients = [Client(app, load=load) for _ in range(CLIENTS)]
    for client in clients:
        client.send(client.headers(1, POST, end=False))
    return clients


def test_streams_start_and_end_in_slices() -> None:
    async def scenario() -> None:
        app = App(wait)
        clients = crowd(app, ServerLoad())
        while (before := len(app.requests)) < CLIENTS:
            await run_iterations(1)
            assert len(app.requests) - before <= PER_ITERATION
        for client in clients:
            client.transport.abort()
        while (before := app.ended) < CLIENTS:
            await run_iterations(1)
            assert app.ended - before <= PER_ITERATION
        await run_iterations()
        assert all(client.forgotten == 1 for client in clients)

    run(scenario)


def test_complete_requests_overtake_waiting_streams() -> None:
    async def scenario() -> None:
        load = ServerLoad()
        app = App(wait)
        clients = crowd(app, load)
        whole, split = Client(App(), load=load), Client(App(), load=load)
        whole.send(whole.headers(1, GET))
        split.send(split.headers(1, POST, end=False))
        split.send(frames.frame(frames.DATA, frames.END_STREAM, 1))
        await run_iterations(1)
        assert whole.status(1) == split.status(1) == "200"
        assert len(app.requests) < len(clients)
        while len(app.requests) < CLIENTS:
            await run_iterations(1)

    run(scenario)


def test_complete_requests_wait_for_the_pacer_if_their_path_is_paced() -> None:
    async def scenario() -> None:
        app, load = App(), ServerLoad(paced_paths=frozenset({"/"}))
        for _ in range(CLIENTS):
            client = Client(app, load=load)
            client.send(client.headers(1, GET))
        await run_iterations(1)
        assert len(app.requests) < CLIENTS
        while len(app.requests) < CLIENTS:
            await run_iterations(1)

    run(scenario)


def test_a_failing_job_does_not_strand_the_others() -> None:
    async def scenario() -> None:
        pacer, done, errors = Pacer(), asyncio.Event(), []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
        pacer.spend(1.0)
        pacer.run(lambda: 1 / 0)
        pacer.run(lambda: done.set() or 0.0)
        await done.wait()
        assert len(errors) == 1

    run(scenario)
