"""Which scores a stored clip lacks: never had, of another model, failed, or made of one that is measured again."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from curation.dataset.schema import CLIPS
from curation.scorers.built_in import SCORERS
from curation.scoring.plan import plan
from curation.weights.registry import choose
from pipelines.store.missing_scores import Measure, lacking, measures_of_tasks, read_columns, roles_of, written_columns

pytestmark = pytest.mark.quick


def measures(choices, *, motion):
    return measures_of_tasks(plan(SCORERS, choices, motion=motion))


def test_what_a_model_has_said_stands_and_what_failed_does_not() -> None:
    wanted = {"nsfw": measures(choose("off", {"nsfw": {"implementation": "open_nsfw"}}), motion=False)["nsfw"]}
    cases: list[tuple[str | None, str | None, bool]] = [
        (None, None, True),
        ("open_nsfw", None, False),
        ("another", None, True),
        ("open_nsfw", "too_small", False),
        ("another", "too_small", True),
        ("open_nsfw", "internal_error: RuntimeError: out of memory", True),
        ("open_nsfw", "crashed: the worker process died 3 times", True),
    ]
    clips = pa.table({"nsfw_model": [model for model, _, _ in cases], "nsfw_error": [error for _, error, _ in cases]})
    assert lacking(clips, wanted)["nsfw"].tolist() == [lacks for _, _, lacks in cases]


@pytest.mark.parametrize(
    ("column", "module"),
    [("camera", "motion._camera_label"), ("crop_area", "overlays._network"), ("crop_area", "overlays._face_network")],
)
def test_a_score_of_other_weights_is_lacking(
    column: str, module: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wanted() -> dict[str, Measure]:
        return {column: measures(choose("off", {"text": {"implementation": "fast"}}), motion=True)[column]}

    clips = pa.table({f"{column}_model": [wanted()[column].model], f"{column}_error": pa.nulls(1, pa.string())})
    assert not lacking(clips, wanted())[column].any()
    (tmp_path / "other.npz").write_text("other weights")
    monkeypatch.setattr(f"curation.scorers.{module}.WEIGHTS", tmp_path / "other.npz")
    assert lacking(clips, wanted())[column].all()


def test_a_released_version_without_a_hash_stands_for_the_weights_that_it_had() -> None:
    clips = pa.table({"camera_model": ["camera_network"], "camera_error": pa.nulls(1, pa.string())})
    assert not lacking(clips, {"camera": Measure("motion", "camera_network+0194e005")})["camera"].any()
    assert lacking(clips, {"camera": Measure("motion", "camera_network+12345678")})["camera"].all()


@pytest.fixture
def paper(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The choices of the profile `paper`, whose weights nobody needs to have."""
    monkeypatch.setattr("curation.scoring.plan.name_of", lambda choice: choice.implementation.name)
    return choose("paper")


@pytest.mark.parametrize(
    ("changed", "again", "roles"),
    [
        ("motion_flow", set(), {"flow"}),
        ("black", set(), {"motion"}),
        (
            "caption_spatial",
            {"caption_merged", "caption_flaw", "similarity", "similarity_spatial"},
            {"caption_spatial", "caption_merge", "similarity"},
        ),
        (
            "embedding",
            {"similarity", "similarity_spatial", "similarity_temporal", "aesthetic", "frame_drift"},
            {"similarity", "aesthetic"},
        ),
        ("aesthetic", set(), {"similarity", "aesthetic"}),
    ],
)
def test_what_is_made_of_a_column_goes_with_it(
    paper: dict[str, Any], changed: str, again: set[str], roles: set[str]
) -> None:
    wanted = measures(paper, motion=True)
    clip = {f"{column}_model": measure.model for column, measure in wanted.items()} | {f"{changed}_model": "another"}
    clips = pa.Table.from_pylist([clip], pa.schema([CLIPS.field(name) for name in read_columns(wanted)]))
    found = {column for column, lacks in lacking(clips, wanted).items() if lacks[0]}
    assert found == {changed} | again
    assert roles_of(found, wanted, paper) == roles


def test_columns_are_written_with_what_belongs_to_them() -> None:
    assert written_columns(["nsfw"]) == ["nsfw", "nsfw_error", "nsfw_model", "nsfw_scored_on"]
    assert "merge_fallback" in written_columns(["caption_merged"])
    every = written_columns(each.removesuffix("_model") for each in CLIPS.names if each.endswith("_model"))
    place = CLIPS.names.index("gate") + 1
    assert set(CLIPS.names[place:]) - set(every) == {"duplicate_of"}  # what no score owns would keep old values
