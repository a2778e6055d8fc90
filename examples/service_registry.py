"""Register this instance of a service, and print all instances whenever they change.

python examples/service_registry.py web-1 10.0.0.1:8080
"""

import asyncio
import contextlib
import sys

from raftkv.client import AsyncClient, codecs


async def main(name: str, address: str) -> None:
    async with AsyncClient() as client:
        services = client.namespace("services/", codec=codecs.TEXT)
        # The key is written again after a lost lease, and expires 10 seconds after a crash.
        async with services.register(name, address, ttl=10), services.mirror() as instances:
            async for current in instances.views():
                print("instances:", dict(current), flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: service_registry.py NAME ADDRESS")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1], sys.argv[2]))
