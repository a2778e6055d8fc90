"""What etcd's Go client sees of a watch that loses its permission, as docs/etcd.md#differences describes it."""

import subprocess
from pathlib import Path

from raftkv.testing import until
from tests.integration.client.streams import gauge
from tests.support.programs import etcd_programs
from tests.support.programs.processes import CALL_SECONDS, cluster
from tests.support.users import CHEAP, PASSWORD, client_of, grant, set_up


@etcd_programs.required
def test_the_watch_survives_a_new_role_and_ends_without_a_reason_after_the_last(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *CHEAP) as running:
        with client_of(running) as client:
            set_up(client)
        endpoint = running.members[0].endpoint
        command = [etcd_programs.find("etcdctl"), f"--endpoints={endpoint}", f"--user=ann:{PASSWORD}", "watch", "key"]
        with client_of(running, "root") as root:
            for role in ("old", "new"):
                root.auth.add_role(role)
                grant(root, role, b"key")
            root.auth.grant_role("ann", "old")
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as watch:
                try:
                    assert watch.stdout
                    until(lambda: gauge(endpoint, "watcher"), "etcdctl watches")
                    root.auth.grant_role("ann", "new")
                    root.auth.revoke_role("ann", "old")
                    root.put("key", "sent")
                    assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "key\n", "sent\n"]
                    root.auth.revoke_role("ann", "new")
                    # If the client passed the reason on, etcdctl would print it.
                    assert watch.communicate(timeout=CALL_SECONDS) == ("", "Error: watch is canceled by the server\n")
                finally:
                    watch.kill()
