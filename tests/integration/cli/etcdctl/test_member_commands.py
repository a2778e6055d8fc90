"""The commands that accept a member's name, and `endpoint health` during an election."""

import re
import subprocess
from collections.abc import Iterator

import pytest

from raftkv.testing import MemberGroup, until
from tests.support.programs import stand_in
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment
from tests.support.programs.servers import KINDS, serve_members
from tests.support.remedies import attempt, run


@pytest.fixture
def two(request: pytest.FixtureRequest, tmp_path) -> Iterator[MemberGroup]:
    with serve_members(getattr(request, "param", "raftkv"), tmp_path, 2, "--strict-reconfig-check=false") as running:
        yield running


@pytest.mark.parametrize("two", KINDS, indirect=True)
def test_members_are_found_by_name(two: MemberGroup) -> None:
    third = two.add_member(learner=True)
    assert f"{third.id:x} updated" in run(two, f"raftctl member update {third.name} --peer-urls {third.peer_url}")
    assert f"{third.id:x} promoted" in run(two, f"raftctl member promote {third.name}")
    two.wait_ready()
    until(lambda: attempt(two, f"raftctl move-leader {third.name}").status == 0, "the leader has moved")
    removed = two.members[0]
    assert f"{removed.id:x} removed" in run(two, f"raftctl member remove {removed.name} --endpoints {third.endpoint}")
    run(two, f"raftctl member add x --learner --peer-urls http://127.0.0.1:9 --endpoints {third.endpoint}")
    # The new member has no name yet, and must not be taken for an empty one.
    for unknown in (removed.name, "x", ""):
        refused = attempt(two, f"raftctl member remove '{unknown}' --endpoints {third.endpoint}")
        assert (refused.status, f'no member has the name or ID "{unknown}"' in refused.stderr) == (128, True)


@pytest.mark.parametrize("twin", [False, True], ids=["an ID", "a name"])
def test_a_name_that_also_fits_another_member_is_refused(two: MemberGroup, twin: bool) -> None:
    first, second = two.members
    name = first.name if twin else f"{first.id:x}"
    second.kill()
    second.set_flag("--name", name)
    second.start()
    two.wait_ready()
    until(lambda: f"{second.id:x}, started, {name}," in run(two, "raftctl member list"), "the name is published")
    for command in ("move-leader", "member remove", "member promote", "member update --peer-urls http://127.0.0.1:9"):
        refused = attempt(two, f"raftctl {command} {name}")
        assert (refused.status, refused.stdout, "fits 2 members" in refused.stderr) == (128, b"", True)
    for suggested in (found := re.findall(r"(\w+) for the member", refused.stderr)):
        (meant,) = (one for one in two.members if one.id == int(suggested, 16))
        assert f"{meant.id:x} updated" in run(two, f"raftctl member update {suggested} --peer-urls {meant.peer_url}")
    assert len(set(found)) == 2


def test_health_waits_for_an_election(two: MemberGroup) -> None:
    first, second = two.members
    second.kill()
    until(lambda: not first.status().leader_id, "the survivor has no leader")
    health = ("--endpoints", first.endpoint, "endpoint", "health")
    command = [stand_in.raftctl(), *LONG_TIMEOUTS, *health]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as waiting:
        try:
            late = raftctl("--command-timeout", "3s", *health)
            assert (late.status, "unhealthy cluster" in late.stderr) == (1, True)
            with pytest.raises(subprocess.TimeoutExpired):
                waiting.wait(2)
            second.start()
            assert (b" is healthy" in waiting.communicate(timeout=2 * CALL_SECONDS)[0], waiting.returncode) == (True, 0)
        finally:
            waiting.kill()
