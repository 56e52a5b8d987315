"""A dataset that is restored from only the paths that the manual lists has lost nothing."""

import re
import shutil
import subprocess
from pathlib import Path

import clipmill
from curation.dataset.shard_listing import entries
from curation.dataset.versions import Hold, Versions
from curation.storage.storage import Storage
from tests.pipelines.job.in_process import in_process
from tests.references import ROOT
from tests.stored.answers import of_dataset, of_shards, run
from tests.stored.make_large import draw_videos, write_job


def paths_to_back_up() -> list[str]:
    """Return the first column of the manual's table."""
    section = (ROOT / "docs/reference/format.md").read_text().partition("\n## Backups\n")[2].partition("\n## ")[0]
    first_cells = re.findall(r"^\| (`.+?) \|", section, re.M)
    return re.findall(r"`([^`]+)`", " ".join(first_cells))


def work_on(dataset: Path) -> None:
    """Do what no job can do again."""
    clips = clipmill.open(dataset)
    ids = [clip.clip_id for clip in clips]
    clips.join({"clip_id": ids, "stars": list(range(len(ids)))})
    run("remove", dataset, "00.mp4", "--yes")
    run("export", dataset)
    run("export", dataset, "--keep", "march")
    run("edit", "replace", dataset, "square", "box", "--source", "01.mp4")
    run("edit", "tag", dataset, "good", "--source", "02.mp4")
    run("edit", "drop", dataset, "--source", "03.mp4")
    run("find", dataset, "box", "--captions", "--save", "boxes")
    run("export", dataset)
    versions = Versions(Storage(str(dataset)), "default")
    versions.take(Hold("of-a-run", str(versions.newest()), "run"))


def state(dataset: Path) -> dict:
    versions = Versions(Storage(str(dataset)), "default")
    of_the_run = [versions.index_of(each["shard"], each["id"]) for each in entries(versions.listing("of-a-run"))]
    return of_dataset(dataset) | {
        "kept version": of_shards(dataset / "versions/default/march"),
        "held version": [index.to_pylist() for index in of_the_run],
    }


def test_a_restored_dataset_has_its_choices_joined_columns_versions_and_removals(tmp_path: Path) -> None:
    dataset, backup = tmp_path / "dataset", tmp_path / "backup"
    draw_videos(tmp_path / "videos", range(4))
    job = write_job(tmp_path, "dataset")
    with in_process():
        run("curate", job)
        work_on(dataset)
        before = state(dataset)
        assert len(before["clips"]) == len(before["kept version"]) == 6
        assert len(before["decisions"]["default"]["kept"]) == 4
        assert len(before["sets"]["boxes"]) == 2
        assert None not in [clip["stars"] for clip in before["clips"].values()]

        backup.mkdir()
        listed = [name.rstrip("/") for name in paths_to_back_up() if (dataset / name).exists()]
        subprocess.run(["cp", "-a", *listed, backup], cwd=dataset, check=True)
        shutil.rmtree(dataset)
        backup.rename(dataset)

        run("verify", dataset)
        assert state(dataset) == before
        run("curate", job)  # the removed video is still among its inputs
        assert state(dataset) == before
        assert (dataset / "report.html").exists()
