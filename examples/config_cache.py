"""Greet each name on standard input, with typed settings that follow the store and keep their last good value.

python examples/config_cache.py
raftctl put config/greeting Bonjour
"""

import contextlib
import sys
from dataclasses import dataclass

from raftkv.client import Client, codecs


@dataclass(frozen=True)
class Settings:
    greeting: str = "Hello"
    punctuation: str = "!"


def main() -> None:
    settings = Settings()
    with Client() as client, client.namespace(codec=codecs.TEXT).mirror("config/") as config:
        for line in sys.stdin:
            # A view sends no request, and shows one revision: settings that changed together are seen together.
            view = config.view()
            if problem := config.problem:
                print(f"the settings may be out of date: {problem}", file=sys.stderr)
            try:
                # A key that cannot be decoded is absent from the view, and would get its default.
                settings = settings if view.undecodable else Settings(**view)
            except (TypeError, ValueError) as error:
                print(f"the new settings are rejected: {error}", file=sys.stderr)
            print(f"{settings.greeting}, {line.strip()}{settings.punctuation}", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
