"""The form for a new job says what each key does, and offers what may be read."""

from pathlib import Path

import pytest

from curation.fetch.input_policy import InputPolicy
from pipelines.service.jobs.form import fields, folders, sections

pytestmark = pytest.mark.quick


def test_every_field_says_what_it_does() -> None:
    assert not [field.path for field in fields() if not field.about]
    about = {field.path: field.about for field in fields()}
    assert about["clips.max"] == "Longer shots are split into several clips."
    assert about["input.column"].endswith("are tried too: url, video and so on."), "a description has several lines"
    assert about["resources.images.gpus"] == about["resources.flow.gpus"]


def test_what_matters_to_most_jobs_comes_first_and_nothing_twice() -> None:
    grouped = [field.path for _, group in sections() for field in group]
    assert grouped[:2] == ["input.uris", "output"]
    assert sorted(grouped) == sorted(field.path for field in fields())


def test_only_folders_that_may_be_read_are_offered(tmp_path: Path) -> None:
    films, elsewhere = tmp_path / "films", tmp_path / "elsewhere"
    for folder in (films / "b", films / "a", films / ".hidden", elsewhere):
        folder.mkdir(parents=True)
    (films / "film.mp4").touch()
    (films / "link").symlink_to(elsewhere)
    policy = InputPolicy.of([str(films), "s3://bucket/films", str(tmp_path / "gone")])
    assert folders(policy) == [str(films), str(films / "a"), str(films / "b"), "s3://bucket/films", f"{tmp_path}/gone"]


def test_a_preset_can_be_chosen_among_the_first_fields() -> None:
    (preset,) = (field for field in sections()[0][1] if field.path == "decision.preset")
    assert (preset.kind, preset.proposed, preset.choices[:3]) == ("choice", "clean", ("clean", "finetune", "none"))
