"""A dataset that somebody holds is deleted only when every holder is confirmed."""

import logging

import pytest

from curation.dataset.parts import Part, Parts, write_parts
from curation.dataset.versions import Hold, Versions
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.export.shards.named_versions import keep_version, release_version
from pipelines.store.dependents import register
from tests.pipelines.service.stepped_service import Service, held_job, refused
from tests.synthetic import make_dataset


def test_a_held_dataset_stays_until_all_holders_are_confirmed(
    service: Service, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = held_job(service)

    def holders() -> list[str]:
        return [holder["id"] for holder in service.http.get("/api/jobs/corpus/holders").json()]

    answer = service.http.delete("/api/jobs/corpus")
    refused(answer, 409, "the training run /runs/first holds version")
    refused(answer, 409, "?despite=default/run-1")
    seen = holders()
    keep_version(Versions(Storage(str(root)), "default"), "march")  # after the user was asked
    refused(service.http.delete("/api/jobs/corpus", params={"despite": seen}), 409, "of the shards default as march")
    assert list(root.glob("shards/default/*.tar"))
    assert Service(service.folder, service.ray).state("corpus") == "cancelled", "a restart does not delete it either"

    monkeypatch.setattr(logging.getLogger("clipmill"), "propagate", True)
    with caplog.at_level(logging.INFO, "clipmill.service"):
        service.http.delete("/api/jobs/corpus", params={"despite": holders()}).raise_for_status()
    assert not root.exists()
    assert f"job corpus of local deleted by local, with {root}; " in caplog.text
    assert "the training run /runs/first" in caplog.text


def test_a_damaged_hold_counts_but_a_cache_and_a_released_one_do_not(service: Service) -> None:
    root = held_job(service)
    versions = Versions(Storage(str(root)), "default")
    versions.take(Hold("subset-1", versions.newest(), "cache"))
    (root / "versions/default/run-1/hold.json").write_text("{")
    refused(service.http.delete("/api/jobs/corpus"), 409, "run-1 holds shards, but its record cannot be read")
    (root / "versions/default/run-1/hold.json").unlink()
    release_version(versions, "run-1")
    assert service.http.delete("/api/jobs/corpus").status_code == 204


def test_a_merged_dataset_holds_the_part_whose_clips_it_reads(service: Service) -> None:
    root = held_job(service)
    merged = Dataset(make_dataset(service.folder / "all", clips=1, media=False))
    write_parts(merged.storage, Parts((Part.at("a", Storage(str(root)), merged.storage),)))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pipelines.store.dependents.media_in_use", lambda dataset: {"a/part-00000.tar"})
        assert register(merged) == []
    answer = service.http.delete("/api/jobs/corpus?despite=default/run-1")
    refused(answer, 409, f"the merged dataset {service.folder / 'all'} reads its clips")
