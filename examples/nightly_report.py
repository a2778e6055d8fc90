"""Store a report at each due time, in only one of the processes that run this program. Or run it now, or inspect it.

python examples/nightly_report.py [now | status]
"""

import contextlib
import logging
import sys
import threading
from datetime import timedelta

from raftkv.client import Client, Put, Run


def main(command: str) -> None:
    def report(run: Run[bytes]) -> None:
        squares = client.count("squares/")  # the results of work_queue.py
        # One transaction stores the report and completes the run, so that happens once.
        run.complete(then=[Put(f"reports/{run.due.isoformat()}", f"{squares} squares")])
        print("reported", run.due.isoformat(), flush=True)

    with Client() as client:
        schedule = client.schedule("report", cron="0 3 * * *", timezone="Europe/Berlin")
        if command == "now":
            print("due", schedule.run_now().isoformat())
        elif command == "status":
            print(schedule.status())
        else:
            with schedule.start(report, time_limit=timedelta(minutes=10)):
                print("waiting for 03:00 in Berlin", flush=True)
                threading.Event().wait()


if __name__ == "__main__":
    if sys.argv[1:] not in ([], ["now"], ["status"]):
        sys.exit("usage: nightly_report.py [now | status]")
    logging.basicConfig()  # Failed and missed runs are logged.
    with contextlib.suppress(KeyboardInterrupt):
        main("".join(sys.argv[1:]))
