"""The memory limit, and the memory that is left, in invented copies of /proc and /sys."""

import sys
from pathlib import Path

import pytest

from raftkv.system.memory import anonymous_bytes, available_bytes, limit_bytes, release_free_memory
from tests.support.skips import needs_proc

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these files")
V2 = {"memory.max": "900\n", "memory.current": "800\n", "memory.stat": "anon 1\nactive_file 20\ninactive_file 3\n"}
V1 = {
    "memory.limit_in_bytes": "900\n",
    "memory.usage_in_bytes": "800\n",
    "memory.stat": "active_file 0\ntotal_active_file 20\ntotal_inactive_file 3\n",
}
V1_UNLIMITED = V1 | {"memory.limit_in_bytes": "9223372036854771712\n"}
MOUNTS = """\
22 1 0:21 / /proc rw shared:5 - proc proc rw
30 25 0:26 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw,nsdelegate
31 25 0:27 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu
32 25 0:28 /docker/a:b /sys/fs/cgroup/my\\040memory rw - cgroup cgroup rw,blkio,memory
"""
IN_V1 = "5:cpu:/\n4:blkio,memory:/docker/a:b\n0::/"


@pytest.mark.parametrize(
    ("own", "groups", "limit", "left"),
    [
        pytest.param("0::/", {".": V2}, 900, 123, id="namespace"),
        pytest.param("0::/a.slice/b.service", {"a.slice/b.service": V2}, 900, 123, id="MemoryMax"),
        pytest.param("0::/a/b", {"a": V2, "a/b": V2 | {"memory.max": "950\n"}}, 900, 123, id="ancestor"),
        pytest.param("0::/a", {"b": V2}, None, 2048, id="another group"),
        pytest.param("0::/../a", {".": V2}, None, 2048, id="outside the namespace"),
        pytest.param("0::/a", {"a": V2 | {"memory.max": "max\n"}}, None, 2048, id="no limit"),
        pytest.param("0::/a", {"a": V2 | {"memory.max": "max\n", "memory.high": "700\n"}}, 700, 0, id="throttled"),
        pytest.param(IN_V1, {"my memory": V1}, 900, 123, id="version 1 without a namespace"),
        pytest.param(IN_V1, {"my memory": V1_UNLIMITED}, None, 2048, id="version 1 without a limit"),
        pytest.param(
            IN_V1,
            {"my memory": V1_UNLIMITED | {"memory.stat": "hierarchical_memory_limit 600\n"}},
            600,
            2048,
            id="hidden ancestor",
        ),
    ],
)
def test_the_tightest_limit_counts(
    tmp_path: Path, own: str, groups: dict[str, dict[str, str]], limit: int | None, left: int
) -> None:
    assert (limit_bytes(tmp_path), available_bytes(tmp_path)) == (None, None)
    tree = {"proc/meminfo": "MemFree:  1 kB\nMemAvailable:  2 kB\n", "proc/self/cgroup": f"{own}\n"}
    tree["proc/self/mountinfo"] = MOUNTS
    for group, files in groups.items():
        tree |= {f"sys/fs/cgroup/{group}/{name}": text for name, text in files.items()}
    for name, text in tree.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert (limit_bytes(tmp_path), available_bytes(tmp_path)) == (limit, left)


@needs_proc
def test_freed_memory_no_longer_counts() -> None:
    release_free_memory()
    before = anonymous_bytes()
    blocks = [b"x" * 60_000 for _ in range(1000)]
    assert anonymous_bytes() - before > 50_000_000
    # The last block keeps the heap from shrinking by itself.
    del blocks[:-1]
    release_free_memory()
    assert anonymous_bytes() - before < 20_000_000
