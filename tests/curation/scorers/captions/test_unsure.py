"""A cautious captioner ends its caption where it begins to guess."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from curation.scorers.captions._reading import Reading
from curation.scorers.captions.asking import TimedFrames
from curation.scorers.captions.local import without_guesses
from curation.weights.registry import choose, load, name_of
from pipelines.spec import parse_spec
from pipelines.spec.former_models import with_former_models
from tests.curation import tiny_vlm
from tests.media import film_frames
from tests.synthetic import make_dataset


@pytest.mark.parametrize(
    ("answer", "kept"),
    [
        ("A woman sits in a car, with a *man in the background.", "A woman sits in a car."),
        ("A dog runs. It wears a *hat.", "A dog runs."),
        ("A *kangaroo stands on a hill near a lake.", "A kangaroo stands."),
        ("A bird and a bee are in a *flower.", "A bird and a bee are in a flower."),
        ("A hand holds a small, white, *round thing, possibly a shoe.", "A hand holds a small, white, round thing."),
        ("A close-up of a plastic container filled with *beads.", "A close-up of a plastic container."),
        ("A box on a table is partially filled with *sand.", "A box on a table is partially filled with sand."),
        ("A small cat hidden behind a *sofa.", "A small cat hidden behind a sofa."),
        ("Two children are interacting with a *goat.", "Two children are interacting with a goat."),
        ("A woman puts a cup on a *piano, with a smile.", "A woman puts a cup on a piano."),
        ("A dog runs *on a beach.", "A dog runs on a beach."),
    ],
)
def test_the_phrase_with_the_first_unlikely_word_is_removed_with_what_follows(answer: str, kept: str) -> None:
    tokens = [(each.replace("*", ""), 0.1 if "*" in each else 0.9) for each in re.findall(r" ?\*?\w+|\W", answer)]
    assert without_guesses(answer.replace("*", ""), tokens, 0.15) == kept


def test_the_model_gives_the_probability_of_each_token(tmp_path: Path) -> None:
    choice = choose("small", {"caption_spatial": {"weights": str(tiny_vlm.smolvlm(tmp_path))}})["caption_spatial"]
    choice = replace(choice, options={"size": 64, "tokens": 4})
    model, frame = load(choice), film_frames("bikes.mp4", 1)[0]
    (answer,) = Reading(model._model, [TimedFrames([frame])], 64, False, 1).describe("w1", 4)
    assert [token for token, _ in answer.tokens] == answer.text.split()
    assert all(0 < probability < 1 for _, probability in answer.tokens)
    assert model.caption([frame])[0].text
    assert model.name == name_of(choice)


@pytest.mark.parametrize(
    ("stored", "used"), [("smolvlm2_500m@4cde_01", "smolvlm2_500m"), (None, "smolvlm2_500m_cautious")]
)
def test_a_dataset_of_profile_small_keeps_the_captioner_that_it_has(
    tmp_path: Path, stored: str | None, used: str
) -> None:
    make_dataset(tmp_path, clips=2, media=False, change=lambda _, row: row.update(caption_spatial_model=stored))
    spec = parse_spec({"input": {"uris": ["videos"]}, "output": str(tmp_path), "models": {"profile": "small"}}, "test")
    assert with_former_models(spec).choices()["caption_spatial"].implementation.name == used
