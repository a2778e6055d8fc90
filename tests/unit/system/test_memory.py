"""The memory that is left, in invented copies of /proc and /sys."""

import sys
from pathlib import Path

import pytest

from raftkv.system.memory import available_bytes

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these files")
V2 = {"memory.max": "900\n", "memory.current": "800\n", "memory.stat": "anon 1\nactive_file 20\ninactive_file 3\n"}
V1 = {
    "memory.limit_in_bytes": "900\n",
    "memory.usage_in_bytes": "800\n",
    "memory.stat": "active_file 0\ntotal_active_file 20\ntotal_inactive_file 3\n",
}


@pytest.mark.parametrize(
    ("own", "limited", "files", "left"),
    [
        pytest.param("0::/", ".", V2, 123, id="container"),
        pytest.param("0::/a.slice/b.service", "a.slice", V2, 123, id="ancestor"),
        pytest.param("0::/a", "b", V2, 2048, id="another group"),
        pytest.param("0::/a", "a", V2 | {"memory.max": "max\n"}, 2048, id="no limit"),
        pytest.param("0::/a", "a", V2 | {"memory.max": "max\n", "memory.high": "700\n"}, 0, id="throttled"),
        pytest.param("5:cpu:/\n4:memory:/docker/a:b\n0::/", "memory", V1, 123, id="container with version 1"),
    ],
)
def test_the_tightest_limit_counts(tmp_path: Path, own: str, limited: str, files: dict[str, str], left: int) -> None:
    assert available_bytes(tmp_path) is None
    tree = {"proc/meminfo": "MemFree:  1 kB\nMemAvailable:  2 kB\n", "proc/self/cgroup": f"{own}\n"}
    for name, text in (tree | {f"sys/fs/cgroup/{limited}/{name}": text for name, text in files.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_bytes(tmp_path) == left
