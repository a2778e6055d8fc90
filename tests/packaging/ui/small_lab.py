"""`raftkv lab` with small limits, so that a test reaches them in seconds instead of hours."""

import contextlib
import signal

from raftkv.lab import event_log, receipts, tour
from raftkv.lab.command import lab
from raftkv.lab.stage import Observations, Scene, Stage

PAGE_RECEIPTS = 25
KEPT_SECONDS = 2
"""Length of the event log from the signal SIGUSR1 on."""


def wait_for_cancel(stage: Stage) -> Observations:
    stage.cancelled.wait()
    stage.check()
    yield "never"


ENDLESS = Scene("An endless scene", "It runs until it is cancelled.", "Wait", ("Nothing",), "none", wait_for_cancel)
MINORITY = next(scene for scene in tour.SCENES if scene.script.__name__ == "minority")


def hold_minority(stage: Stage) -> Observations:
    with contextlib.closing(MINORITY.script(stage)) as script:
        yield next(script)
        yield from wait_for_cancel(stage)


HELD = MINORITY._replace(title="A held scene", script=hold_minority)
"""A scene of the tour that waits during its fault until it is cancelled."""

if __name__ == "__main__":
    tour.SCENES += [ENDLESS, HELD]
    receipts.PAGE_RECEIPTS = PAGE_RECEIPTS
    signal.signal(signal.SIGUSR1, lambda *_: setattr(event_log, "KEPT_SECONDS", KEPT_SECONDS))
    lab.main(prog_name="raftkv lab")
