"""A program for a plain installation that uses both clients: `use_client.py ENDPOINTS`. It prints `OK`."""

import asyncio
import multiprocessing
import sys
import warnings

from raftkv.client import AsyncClient, Client

TIMEOUT_SECONDS = 60


def use_blocking(endpoints: str) -> None:
    with Client(endpoints, timeout=TIMEOUT_SECONDS) as client:
        with client.watch("blocking") as changes, client.lease(300) as lease:
            client.put("blocking", "1", lease=lease)
            assert changes.next(TIMEOUT_SECONDS).value == b"1"
            found = client.get("blocking")
            assert found is not None
            assert (found.value, found.lease) == (b"1", lease.id)
            if "fork" in multiprocessing.get_all_start_methods():
                # A fork warns if the process has threads.
                warnings.filterwarnings("ignore", "This process", DeprecationWarning)
                child = multiprocessing.get_context("fork").Process(
                    target=client.put, args=("blocking", "2"), kwargs={"lease": lease.id}
                )
                child.start()
                child.join(TIMEOUT_SECONDS)
                assert (child.exitcode, changes.next(TIMEOUT_SECONDS).value) == (0, b"2")
        assert client.get("blocking") is None


async def use_asyncio(endpoints: str) -> None:
    async with AsyncClient(endpoints, timeout=TIMEOUT_SECONDS) as client:
        async with client.watch("asyncio") as changes, client.lease(300) as lease:
            await client.put("asyncio", "1", lease=lease)
            assert (await changes.next(TIMEOUT_SECONDS)).value == b"1"
            found = await client.get("asyncio")
            assert found is not None
            assert (found.value, found.lease) == (b"1", lease.id)
        assert await client.get("asyncio") is None


if __name__ == "__main__":
    use_blocking(sys.argv[1])
    asyncio.run(use_asyncio(sys.argv[1]))
    print("OK")
