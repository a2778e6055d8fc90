"""Issue a numbered invoice every second, in only one of the processes that run this program.

python examples/elected_job.py worker-1
"""

import contextlib
import sys

from raftkv.client import Client, LeadershipLost, OutcomeUnknown, Unavailable, codecs


def main(name: str) -> None:
    with Client() as client:
        counters = client.namespace("counters/", codec=codecs.INTEGER)
        # If this process dies, another one takes over after 10 seconds.
        for term in client.election("billing", ttl=10).terms(name):
            print("elected with token", term.token, flush=True)
            while not term.wait_lost(1):
                try:
                    # The fence rejects the write if another process has taken over in the meantime.
                    number = counters.update("invoices", lambda last: last + 1, default=0, fence=term)
                    print("invoice", number, flush=True)
                except (LeadershipLost, OutcomeUnknown, Unavailable) as error:
                    print(f"no invoice this time: {error}", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: elected_job.py NAME")
    with contextlib.suppress(KeyboardInterrupt):
        main(sys.argv[1])
