"""Run a task for each second, in only one of the processes that run this program.

python examples/periodic_task.py a    # and b and c, in other terminals

Guaranteed: each period is recorded once and in order, even if processes are killed, paused or cut off.
Not guaranteed: that the task itself runs only once, or on time. If the leader fails before it has recorded a period,
the next leader repeats that task, and a paused leader may still be running it. Missed periods run late.
"""

import contextlib
import itertools
import sys
import time

from raftkv.client import Client, ClientError, Put, Term


def lead(client: Client, term: Term[bytes], name: str) -> None:
    last = client.get("last-report")
    for period in itertools.count(int(last.value) + 1 if last else int(time.time())):
        if term.wait_lost(max(0, period - time.time())):
            return
        print("begins", period, flush=True)
        time.sleep(0.3)  # The task goes here.
        # The fence rejects the writes if another process has taken over in the meantime.
        client.txn(then=[Put(f"reports/{period}", name), Put("last-report", str(period))], fence=term)
        print("recorded", period, flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: periodic_task.py NAME")
    with contextlib.suppress(KeyboardInterrupt), Client() as client:
        # If the leader dies or is paused, another process takes over after 5 seconds.
        for term in client.election("reporter", ttl=5).terms(sys.argv[1]):
            try:
                lead(client, term, sys.argv[1])
            except ClientError as error:
                # End the term instead of retrying, so that the fence also rejects a write that is still under way.
                print(f"campaigning again: {error}", file=sys.stderr)
