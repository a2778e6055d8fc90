"""Greet each name on standard input, with settings that are cached in memory and follow the store.

python examples/config_cache.py
raftctl put config/greeting Bonjour
"""

import contextlib
import sys
from collections.abc import Mapping

from raftkv.client import Client, codecs


def greet(name: str, settings: Mapping[str, str]) -> str:
    return f"{settings.get('greeting', 'Hello')}, {name}{settings.get('punctuation', '!')}"


def main() -> None:
    with Client() as client, client.namespace(codec=codecs.TEXT).mirror("config/") as config:
        for line in sys.stdin:
            # Lookups send no request, so they also work while the cluster is down.
            if problem := config.problem:
                print(f"the settings may be out of date: {problem}", file=sys.stderr)
            # A view shows one revision: settings that changed together are seen together.
            print(greet(line.strip(), config.view()), flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
