"""The thread for blocking work."""

import asyncio
import threading

from raftkv.replica.runtime.background import WorkerThread


async def test_work_runs_in_order_in_the_thread_and_is_reported_in_the_event_loop() -> None:
    here = threading.current_thread()
    worker = WorkerThread("test")
    seen: list[tuple[int, bool, bool]] = []
    done = asyncio.get_running_loop().create_future()
    for number in range(100):
        outside: list[bool] = []

        def work(outside: list[bool] = outside) -> None:
            outside.append(threading.current_thread() is not here)

        def report(error: BaseException | None, number: int = number, outside: list[bool] = outside) -> None:
            assert error is None
            seen.append((number, outside[0], threading.current_thread() is here))
            if number == 99:
                done.set_result(None)

        worker.run(work, report)
    await done
    assert seen == [(number, True, True) for number in range(100)]
    worker.stop()


async def test_an_error_is_reported_and_the_next_work_runs() -> None:
    worker = WorkerThread("test")
    reported: asyncio.Queue[BaseException | None] = asyncio.Queue()

    def fail() -> None:
        raise OSError("disk")

    worker.run(fail, reported.put_nowait)
    worker.run(lambda: None, reported.put_nowait)
    assert isinstance(await reported.get(), OSError)
    assert await reported.get() is None
    worker.stop()


def test_the_thread_ends_if_the_event_loop_is_closed() -> None:
    gate = threading.Event()

    async def scenario() -> None:
        WorkerThread("late").run(lambda: [gate.wait(20)].clear(), lambda error: None)

    with asyncio.Runner() as runner:
        runner.run(scenario())
    (thread,) = [thread for thread in threading.enumerate() if thread.name == "late"]
    gate.set()
    thread.join(20)
    assert not thread.is_alive()
