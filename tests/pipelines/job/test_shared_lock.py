"""On a network file system, a job keeps out those of other machines.

The other machine is simulated: the locks that NFS would keep to one machine are not taken.
"""

import errno
import fcntl
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from curation import machine
from curation.storage import locks
from curation.storage.locks import shares_locks
from curation.storage.storage import Storage
from pipelines.catalog.tables.locks import exclusive
from pipelines.errors import Refused
from pipelines.job.output import locked
from tests.simulated_locks import replace_flock

HOLD = """
import sys
from pathlib import Path
from curation.storage.locks import file_locked
with file_locked(Path(sys.argv[1]), wait=False):
    print("held", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def out(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


def mount(monkeypatch: pytest.MonkeyPatch, out: Path, kind: str, options: str) -> None:
    lines = ["1 0 8:1 / / rw - ext4 /dev/a rw", f"2 1 0:9 / {out} rw - {kind} server:/x {options}"]
    (out.parent / "mountinfo").write_text("\n".join(lines))
    monkeypatch.setattr(machine, "PROCESS", out.parent)


def test_a_run_is_refused_though_the_lock_of_the_directory_is_not_shared(
    out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flock = fcntl.flock

    def on_nfs(file, how: int) -> None:
        if not (isinstance(file, int) and stat.S_ISDIR(os.fstat(file).st_mode)):
            flock(file, how)

    replace_flock(monkeypatch, on_nfs)
    with locked(Storage(out)), pytest.raises(Refused, match="another clipmill"), locked(Storage(out)):
        pass
    assert list(out.iterdir()) == []


def test_the_lock_of_a_killed_run_is_free_at_once(out: Path) -> None:
    command = [sys.executable, "-c", HOLD, out / ".lease.lock"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout.readline() == "held\n"
        with pytest.raises(Refused), locked(Storage(out)):
            pass
        holder.kill()
    with locked(Storage(out)):
        pass
    assert list(out.iterdir()) == []


@pytest.mark.parametrize(
    ("kind", "options", "shared"),
    [
        ("nfs4", "rw,vers=4.2,local_lock=none", True),
        ("nfs", "rw,vers=3,nolock,local_lock=all", False),
        ("nfs4", "rw,local_lock=flock", False),
        ("lustre", "rw,flock", True),
        ("lustre", "rw,localflock", False),
        ("lustre", "rw,lazystatfs", False),
        ("gpfs", "rw", False),
        ("beegfs", "rw", False),
        ("fuse.sshfs", "rw", False),
    ],
)
def test_the_mount_says_whether_locks_are_shared(out: Path, monkeypatch, kind: str, options: str, shared: bool) -> None:
    mount(monkeypatch, out, kind, options)
    assert shares_locks(Storage(out / "dataset")) == shared
    assert shares_locks(Storage(out.parent))


def test_a_mount_with_local_locks_gets_a_lease(out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mount(monkeypatch, out, "nfs", "rw,nolock")
    replace_flock(monkeypatch, lambda file, how: None)
    monkeypatch.setattr(locks, "RENEW_S", 0.05)
    with locked(Storage(out)), pytest.raises(Refused, match=r"process \d+ on .* is writing"), locked(Storage(out)):
        pass
    with exclusive(Storage(out)):
        assert (out / "decisions" / locks.NAME).exists()
    assert list(out.rglob(".*")) == []


def test_the_lease_of_another_container_with_this_hostname_is_not_taken(out: Path, monkeypatch) -> None:
    """Its process is not among those that this one sees."""
    monkeypatch.setattr(locks, "RENEW_S", 0.05)
    readlink, exits = os.readlink, []
    with locks.leased(Storage(out)):
        monkeypatch.setattr(os, "readlink", lambda path: "pid:[1]" if str(path).endswith("ns/pid") else readlink(path))
        monkeypatch.setattr(locks, "_born", lambda pid: None)
        monkeypatch.setattr(os, "_exit", exits.append)  # of an owner that was replaced
        with pytest.raises(locks.Held), locks.leased(Storage(out)):
            pass
    assert not exits


def test_a_full_disk_can_still_be_locked(out: Path, monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("curation.storage.locks.file_locked", full)
    with locked(Storage(out)), pytest.raises(Refused), locked(Storage(out)):
        pass
    assert "runs on other machines are not kept out" in caplog.text
