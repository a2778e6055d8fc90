"""Health and readiness checks while a cluster loses and regains its majority."""

import time
from pathlib import Path

from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import START_SECONDS, Process, cluster


def wait_for(member: Process, path: str, expected: tuple[int, str]) -> None:
    deadline = time.monotonic() + START_SECONDS
    while (found := get(member, path)) != expected:
        assert time.monotonic() < deadline, found
        time.sleep(0.05)


def test_a_member_without_a_majority_is_alive_but_not_ready(tmp_path: Path) -> None:
    healthy = (200, '{"health":"true","reason":""}')
    with cluster(tmp_path, 3) as three:
        last, *others = three.members
        for member in three.members:
            wait_for(member, "/health", healthy)
            wait_for(member, "/readyz", (200, "ok\n"))
        for member in others:
            member.kill()
        wait_for(last, "/health", (503, '{"health":"false","reason":"RAFT NO LEADER"}\n'))
        assert get(last, "/health?serializable=true") == healthy
        assert get(last, "/livez") == (200, "ok\n")
        assert get(last, "/readyz?exclude=linearizable_read") == (200, "ok\n")
        until(lambda: 'raftkv_member_state{state="draining"} 1' in get(last, "/metrics")[1], "the member drains")
        status, body = get(last, "/readyz/linearizable_read")
        assert status == 503
        assert body.startswith("[-]linearizable_read failed: raftkv: this member is cut off from the leader")
        assert body.endswith("\n\n")
        others[0].start()
        three.wait_ready(others[0])
        wait_for(last, "/health", healthy)
        assert get(last, "/readyz?verbose")[1].endswith("_read ok\n[+]non_learner ok\n[+]store_writable ok\nok\n")
