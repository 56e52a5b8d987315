"""A release's dataset keeps the rules of its preset, and with them its clips, until it is told to adopt newer ones."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

import clipmill
from curation.plural import plural
from curation.rules import presets
from pipelines.job.job_rules import filters_in
from pipelines.spec import parse_spec
from pipelines.spec.former_models import with_former_models
from tests.pipelines.job.in_process import in_process
from tests.stored.make_datasets import CURATE, pan
from tests.stored.stored import NEWEST, unpacked
from tests.stored.test_stored_jobs import clip_ids, run

FOLDER = Path(__file__).with_name("preset")
RELEASES = sorted(archive.name.partition(".")[0] for archive in FOLDER.glob("*.tar.xz"))
NEWER = "To adopt it, run the job with --preset clean@newest"


@pytest.fixture
def place(release: str) -> Iterator[Path]:
    with unpacked(FOLDER / f"{release}.tar.xz") as folder, in_process():
        yield folder


def filters(out: Path) -> dict:
    return filters_in(clipmill.open(out, "default").record)


@pytest.mark.parametrize(
    "release",
    [pytest.param(each, marks=() if each == NEWEST.name.partition(".")[0] else pytest.mark.long) for each in RELEASES],
)
def test_the_same_command_keeps_the_same_clips(place: Path) -> None:
    out = place / "dataset"
    kept, rules = clip_ids(out, "default"), filters(out)
    assert set() < kept < clip_ids(out)
    run(*CURATE, "-o", out)
    assert (clip_ids(out, "default"), filters(out)) == (kept, rules)


@pytest.mark.parametrize("release", ["1df1ced"])
def test_adding_and_scoring_keep_them_too_and_adopting_says_what_changes(place: Path) -> None:
    out = place / "dataset"
    earlier, kept, rules = clip_ids(out), clip_ids(out, "default"), filters(out)
    (place / "videos/new.mp4").write_bytes(pan(10, 0.3))
    assert NEWER in run("curate", "-o", out, "--add", "--preset", "clean")
    run("score", out)
    assert (clip_ids(out, "default") & earlier, filters(out)) == (kept, rules)

    before, newest = len(clip_ids(out, "default")), presets.read("clean")["rules"]["sharpness"]["min"]
    said = run(*CURATE, "-o", out, "--preset", "clean@newest")
    assert f"sharpness from min 0.28 to min {newest}" in said
    adopted = clip_ids(out, "default")
    assert adopted & earlier != kept
    assert f"keeps {plural(len(adopted), 'clip')} with the newest preset, and kept {before} before" in said
    assert "newer version" not in run(*CURATE, "-o", out)
    assert (clip_ids(out, "default"), filters(out)["sharpness"]["min"]) == (adopted, newest)


@pytest.mark.parametrize("release", ["3bdbaa6"])
def test_a_dataset_keeps_a_version_of_its_preset_that_no_list_has(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    out, read = place / "dataset", presets.read

    def with_black(limit: float) -> None:
        changed = read("clean") | {"rules": read("clean")["rules"] | {"black": {"max": limit}}}
        monkeypatch.setattr(presets, "read", lambda name: changed if name == "clean" else read(name))

    with_black(0.2)
    run(*CURATE, "-o", out, "--preset", "clean@newest")
    with_black(0.3)
    assert NEWER in run(*CURATE, "-o", out)
    assert filters(out)["black"]["max"] == 0.2


@pytest.mark.parametrize("release", ["1df1ced"])
@pytest.mark.parametrize("folder", [pytest.param("parts/1", marks=pytest.mark.long), "elsewhere/1"])
def test_partitions_from_both_sides_of_an_upgrade_merge_with_the_earlier_rules(place: Path, folder: str) -> None:
    said = run(*CURATE, "-o", place / folder, "--partition", "1/2")
    assert (NEWER in said) == (folder == "parts/1")
    run("merge", place / folder, place / "parts/0", "-o", place / "merged")
    assert filters(place / "merged") == filters(place / "dataset")
    assert clip_ids(place / "merged", "default") == clip_ids(place / "dataset", "default")


def test_a_new_partition_takes_the_models_of_the_one_beside_it() -> None:
    with unpacked(FOLDER.with_name("9e80cf6.tar.xz")) as place:
        first = shutil.move(place / "dataset", place / "0")
        job = yaml.safe_load((first / "job.yaml").read_text())
        job["input"]["partition"] = "0/2"
        (first / "job.yaml").write_text(yaml.safe_dump(job))

        def models(output: Path, partition: str) -> dict[str, str]:
            data = {"input": job["input"] | {"partition": partition}, "output": str(output)}
            spec = with_former_models(parse_spec(data | {"models": {"profile": "offline"}}, "test"))
            return {role: choice.implementation.name for role, choice in spec.choices().items()}

        assert models(place / "1", "1/2") == models(first, "0/2") != models(place / "1", "1/3")
