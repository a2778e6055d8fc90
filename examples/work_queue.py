"""Add numbers to a queue or, without arguments, be a worker that stores their squares.

python examples/work_queue.py [NUMBER...]
"""

import contextlib
import sys
import time

from raftkv.client import Client, Namespace, Put, Queue, codecs


def work(queue: Queue[int], squares: Namespace[str]) -> None:
    while True:
        job = queue.claim(ttl=10)  # If this process dies, the attempt fails after 10 seconds.
        try:
            with job:
                time.sleep(0.2)  # the hard work
                # One transaction stores the result and completes the job, so that happens once.
                job.complete(then=[Put(squares.key(str(job.value)), f"{job.value**2}")])
            print("squared", job.value, flush=True)
        except Exception as error:
            # The job is tried again after a delay, and is dead after five attempts. The other jobs go on.
            print(f"attempt {job.attempt} of job {job.id} failed: {error}", file=sys.stderr)


def main(numbers: list[int]) -> None:
    with Client() as client:
        queue = client.namespace(codec=codecs.INTEGER).queue("numbers", max_attempts=5)
        for number in numbers:
            queue.put(number)
            print("added", number, flush=True)
        if not numbers:
            work(queue, client.namespace("squares/", codec=codecs.TEXT))


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main([int(argument) for argument in sys.argv[1:]])
