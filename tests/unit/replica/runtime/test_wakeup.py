"""Wakeups: requests share a run, and an error stops the member."""

import pytest

from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup
from tests.support.replica.alone import settle


@pytest.mark.loop("virtual")
async def test_requests_of_one_iteration_share_a_run_and_an_error_stops_the_member() -> None:
    fail_stop, runs = FailStop(1), [None]
    wakeup = Wakeup(fail_stop)
    wakeup.subscribe(runs.pop)
    wakeup.set()
    wakeup.set()
    await settle()
    assert (runs, fail_stop.stopped) == ([], False)
    wakeup.run()
    assert isinstance(fail_stop.failed.result(), IndexError)
