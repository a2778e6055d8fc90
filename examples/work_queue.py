"""Add numbers to a queue or, without arguments, be a worker that stores their squares.

python examples/work_queue.py 3 4 5
python examples/work_queue.py
"""

import contextlib
import sys
import time

from raftkv.client import Client, JobLost, OutcomeUnknown, Put, Queue, Unavailable, codecs


def work(queue: Queue[int]) -> None:
    while True:
        try:
            # If this process dies, another worker gets the job after 10 seconds.
            with queue.claim(ttl=10) as job:
                time.sleep(0.2)  # the hard work
                # One transaction stores the result and completes the job, so that happens once.
                job.complete(then=[Put(f"squares/{job.value}", job.value**2)])
            print("squared", job.value, flush=True)
        except (JobLost, OutcomeUnknown, Unavailable) as error:
            print(f"the job returns to the queue unless it is done: {error}", file=sys.stderr)


def main(numbers: list[int]) -> None:
    with Client() as client:
        queue = client.namespace(codec=codecs.INTEGER).queue("numbers")
        for number in numbers:
            queue.put(number)
            print("added", number, flush=True)
        if not numbers:
            work(queue)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main([int(argument) for argument in sys.argv[1:]])
