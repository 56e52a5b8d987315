"""A process in a container or a Slurm job plans for its own CPUs and memory, not for those of the node."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from curation import machine

pytestmark = pytest.mark.quick
MIB = 2**20
Confine = Callable[[str, list[str], dict[str, object]], None]


@pytest.fixture
def confine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Confine]:
    """Gives this process, on a node of 64 CPUs, its lines of /proc/self/cgroup, mounts, and files below those."""

    def write(groups: str, mounted: list[str], files: dict[str, object]) -> None:
        lines = [f"30 20 0:26 {each.replace('SYS', f'{tmp_path}/sys')}" for each in mounted]
        for name, content in {"../cgroup": groups, "../mountinfo": "\n".join(lines), **files}.items():
            path = (tmp_path / "sys" / name).resolve()
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{content}\n")

    monkeypatch.setattr(machine, "PROCESS", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(64)), raising=False)
    machine._cpu_quota.cache_clear()
    yield write
    machine._cpu_quota.cache_clear()


V2 = ["/ SYS rw shared:4 - cgroup2 cgroup2 rw,nsdelegate"]
V1 = ["/docker/a SYS/cpu rw - cgroup cgroup rw,cpu,cpuacct", "/docker/a SYS/memory rw - cgroup cgroup rw,memory"]
IN_V1 = "4:memory:/docker/a/b\n3:cpuset:/\n2:cpu,cpuacct:/docker/a/b\n0::/"


@pytest.mark.parametrize(
    ("groups", "mounted", "files", "cpus"),
    [
        ("0::/", V2, {"cpu.max": "1600000 100000"}, 16),
        ("0::/", V2, {"cpu.max": "max 100000"}, 64),
        ("0::/", V2, {"cpu.max": "20000 100000"}, 1),
        ("0::/", V2, {"cpu.max": "125000 50000"}, 3),
        ("0::/", V2, {"cpu.max": "12800000 100000"}, 64),
        ("0::/pod/app", V2, {"pod/cpu.max": "400000 100000", "pod/app/cpu.max": "800000 100000"}, 4),
        ("0::/pod/app", V2, {"pod/app/cpu.max": "200000 100000", "other/cpu.max": "100000 100000"}, 2),
        (IN_V1, V1, {"cpu/cpu.cfs_quota_us": 300000, "cpu/cpu.cfs_period_us": 100000}, 3),
        (IN_V1, V1, {"cpu/b/cpu.cfs_quota_us": 200000, "cpu/b/cpu.cfs_period_us": 100000}, 2),
        (IN_V1, V1, {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000}, 64),
        ("0::/", [r"/ SYS/a\040b rw - cgroup2 none rw"], {"a b/cpu.max": "500000 100000"}, 5),
    ],
)
def test_the_smallest_quota_above_the_process_counts(confine: Confine, groups, mounted, files, cpus) -> None:
    confine(groups, mounted, files)
    assert machine.cpu_count() == cpus


def test_memory_is_that_of_the_tightest_group_and_its_file_cache_is_free(confine: Confine) -> None:
    files = {"pod/memory.max": 100 * MIB, "pod/memory.current": 70 * MIB, "pod/app/memory.max": "max"}
    confine("0::/pod/app", V2, files | {"pod/memory.stat": f"anon 5\ninactive_file {10 * MIB}"})
    assert (machine.total_memory(), machine.free_memory()) == (100 * MIB, 40 * MIB)


def test_memory_under_version_1_where_no_limit_is_a_huge_number(confine: Confine) -> None:
    files = {"memory/b/memory.limit_in_bytes": 2**63 - 4096, "memory/memory.limit_in_bytes": 64 * MIB}
    files |= {"memory/memory.usage_in_bytes": 32 * MIB, "memory/memory.stat": f"total_inactive_file {8 * MIB}"}
    confine(IN_V1, V1, files)
    assert (machine.total_memory(), machine.free_memory()) == (64 * MIB, 40 * MIB)


def test_without_cgroups_the_whole_machine_counts(confine: Confine) -> None:
    assert machine.cpu_count() == 64
    assert machine.total_memory() == os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
