"""`raftkv lab` with small limits, so that a test reaches them in seconds instead of hours."""

import signal

from raftkv.lab import event_log, receipts
from raftkv.lab.command import lab

PAGE_RECEIPTS = 25
KEPT_SECONDS = 2
"""Length of the event log from the signal SIGUSR1 on."""

if __name__ == "__main__":
    receipts.PAGE_RECEIPTS = PAGE_RECEIPTS
    signal.signal(signal.SIGUSR1, lambda *_: setattr(event_log, "KEPT_SECONDS", KEPT_SECONDS))
    lab.main(prog_name="raftkv lab")
