"""Reading the cgroup's memory limit, and the budget that follows from it."""

from __future__ import annotations

from dataclasses import asdict, replace
from pathlib import Path

import pytest
from raftkv_node.server.runtime.memory_limit import MemoryBudget, cgroup_memory_limit, resident_bytes
from raftkv_node.store.watch.hub import DEFAULT_STREAM_LIMIT_BYTES

V1 = "40 36 0:36 {root} {mount}/memory rw,relatime shared:9 - cgroup cgroup rw,memory\n"
V1_CPU = "37 36 0:33 / {mount}/cpu rw,relatime - cgroup cgroup rw,cpu\n"
V2 = "46 36 0:42 {root} {mount} rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n"
NO_V1_LIMIT = "9223372036854771712"


@pytest.mark.parametrize(
    ("cgroups", "mounts", "root", "files", "expected"),
    [
        pytest.param("0::/", V2, "/", {"memory.max": "268435456"}, 256 << 20, id="v2 container"),
        pytest.param("0::/", V2, "/", {"memory.max": "max"}, 0, id="v2 without a limit"),
        pytest.param("0::/a/b", V2, "/", {"a/b/memory.max": "max", "a/memory.max": "500"}, 500, id="v2 parent"),
        pytest.param("0::/a/b", V2, "/", {"a/b/memory.max": "300", "a/memory.max": "500"}, 300, id="v2 lowest"),
        pytest.param("0::/../x", V2, "/", {"memory.max": "300"}, 0, id="v2 outside the namespace"),
        pytest.param("4:memory:/pod/c", V1, "/pod/c", {"memory/memory.limit_in_bytes": "700"}, 700, id="v1 container"),
        pytest.param(
            "4:memory:/a", V1, "/", {"memory/a/memory.limit_in_bytes": NO_V1_LIMIT}, 0, id="v1 without a limit"
        ),
        pytest.param(
            "4:memory:/a\n1:cpu:/b\n0::/b",
            V1_CPU + V1 + V2,
            "/",
            {"memory/a/memory.limit_in_bytes": "900", "memory/b/memory.limit_in_bytes": "1"},
            900,
            id="both versions",
        ),
        pytest.param("nonsense", V2, "/", {"memory.max": "300"}, 0, id="unknown format"),
    ],
)
def test_the_lowest_limit_of_the_own_cgroup_and_its_ancestors_applies(
    tmp_path: Path, cgroups: str, mounts: str, root: str, files: dict[str, str], expected: int
) -> None:
    mount = tmp_path / "control groups"
    (tmp_path / "cgroup").write_text(cgroups + "\n")
    (tmp_path / "mountinfo").write_text(mounts.format(root=root, mount=str(mount).replace(" ", "\\040")))
    for name, text in files.items():
        (mount / name).parent.mkdir(parents=True, exist_ok=True)
        (mount / name).write_text(text + "\n")
    assert cgroup_memory_limit(tmp_path) == expected


def test_a_system_without_proc_has_no_limit(tmp_path: Path) -> None:
    assert (cgroup_memory_limit(tmp_path), resident_bytes(tmp_path)) == (0, 0)


def test_resident_memory_excludes_mapped_files(tmp_path: Path) -> None:
    (tmp_path / "status").write_text("VmRSS:\t 111 kB\nRssAnon:\t 100 kB\nRssFile:\t 10 kB\nRssShmem:\t 1 kB\n")
    assert resident_bytes(tmp_path) == 101 << 10


@pytest.mark.parametrize("limit_mib", [1, 128, 256, 1024, 4096])
def test_every_size_is_positive_and_full_streams_are_still_recognized(limit_mib: int) -> None:
    budget = MemoryBudget.for_limit(limit_mib << 20)
    assert min(asdict(budget).values()) > 0
    assert budget.connection_bytes > DEFAULT_STREAM_LIMIT_BYTES


def test_a_generous_limit_keeps_the_default_sizes() -> None:
    assert replace(MemoryBudget.for_limit(4 << 30), limit_bytes=0, read_bytes=0) == MemoryBudget.for_limit(None)
