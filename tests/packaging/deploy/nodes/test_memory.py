"""A member stays within the memory limit of its container."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packaging.deploy.chart import CHART
from tests.packaging.deploy.nodes import stalled_lists
from tests.packaging.deploy.nodes.stalled_lists import LIMITS, PREFIX
from tests.support.nodes.cluster import SECONDS, Cluster
from tests.support.programs.etcd_build import find

pytestmark = [pytest.mark.soak, pytest.mark.etcd]


def test_eight_lists_of_100_mb_do_not_kill_a_member(kubernetes: Cluster) -> None:
    with kubernetes.namespace() as space:
        # Less than the chart's default, which would hold all eight responses at once.
        resources = {"requests": {"cpu": "300m"}, "limits": {"memory": "512Mi"}}
        done = space.helm("install", "raftkv", CHART, "--wait", f"--timeout={SECONDS}s", resources=resources)
        assert done.returncode == 0, done.stderr
        host = space.host("raftkv-0.raftkv-peers")
        space.run("python", "-m", stalled_lists.__name__, host)

        get = f"{find('etcdctl')} --endpoints={host}:2379 --command-timeout=5m get --prefix {PREFIX}"
        with space.writer("raftkv") as writer, ThreadPoolExecutor(len(LIMITS)) as pool:
            lists = list(pool.map(lambda limit: space.execute("sh", "-c", f"{get} --limit={limit} | wc -l"), LIMITS))
            report = writer.check()

        pods = space.get("pods", "--selector=app.kubernetes.io/name=raftkv")["items"]
        assert [pod["status"]["containerStatuses"][0]["lastState"] for pod in pods] == [{}] * 3
        assert [int(each.stdout) // 2 for each in lists] == list(LIMITS), [each.stderr for each in lists]
        (peak,) = re.findall(r"VmHWM:\s+(\d+) kB", (space.process("raftkv-0") / "status").read_text())
    print(f"\neight lists of 100 MB: at most {int(peak) >> 10} of 512 MiB resident; {report}")
