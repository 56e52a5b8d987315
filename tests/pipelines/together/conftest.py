import pytest

from curation import machine
from curation.storage import locks as lease
from tests.simulated_locks import replace_flock


@pytest.fixture
def contested_root(place, request, tmp_path, monkeypatch):
    """On GPFS an owner has a lease, and on NFS a file lock that the server can take away."""
    replace_flock(monkeypatch, lambda file, how: None)
    monkeypatch.setattr(lease, "_is_dead", lambda owner: True)
    monkeypatch.setattr(lease, "_SETTLE_S", 0)
    monkeypatch.setattr(lease, "RENEW_S", 3600)
    if place == "s3":
        return request.getfixturevalue("s3_bucket")
    (tmp_path / "mountinfo").write_text(f"2 1 0:9 / {tmp_path} rw - {place} server:/x rw")
    monkeypatch.setattr(machine, "PROCESS", tmp_path)
    return str(tmp_path)
