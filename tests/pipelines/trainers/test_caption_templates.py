"""A template composes a caption from columns, and says what was measured only where that is certain."""

from typing import Any

import pytest

from curation.clips.correction import Correction
from pipelines.catalog.dataset import DatasetError
from pipelines.trainers._template import Piece, Template
from pipelines.trainers.target import LTX_2, MINIMAX_H3, WAN

pytestmark = pytest.mark.quick
CLIP = {"duration_s": 10.0, "width": 640, "height": 360}
STATIC = {"camera": "static", "camera_confidence": 0.97}
PAN = {"camera": "horizontal", "camera_confidence": 0.97, "flow_dx": 0.8}
SPEECH = {
    "transcript": "Hello {there}.",
    "transcript_language": "de",
    "transcript_words": [{"word": "Hello", "start_s": 1, "end_s": 2}, {"word": "{there}.", "start_s": 7, "end_s": 8}],
}
TRIMMED = {"correction": Correction(None, [], 10.0, "key", ["camera", "face_area"]).as_json()}
EXAMPLE = "{trigger}, {caption} {camera} {dialogue}"


def piece(row: dict[str, Any], end_s: float = 10.0, height_px: int = 360) -> Piece:
    return Piece(CLIP | row, 0.0, end_s, height_px)


@pytest.mark.parametrize(
    ("text", "trigger", "row", "expected"),
    [
        (EXAMPLE, "", {}, "a dog runs"),
        (EXAMPLE, "ohwx", STATIC, "ohwx, a dog runs. The camera holds a static shot."),
        (EXAMPLE, "", SPEECH, 'a dog runs. Someone says in German: "Hello {there}."'),
        ("{caption}", "ohwx", {}, "ohwx, a dog runs"),
        ("{caption}, {place}, {tags}", "", {"place": None, "tags": ["day", "fur"]}, "a dog runs, day, fur"),
        ("{caption}, {place}.", "", {"place": None}, "a dog runs."),
        ("{place}. {caption}", "", {"place": "A beach."}, "A beach. a dog runs"),
        (
            "{caption} ({motion.coarse:.1f}, {faces})",
            "",
            {"motion_coarse": 0.26, "faces": [2.0, 2.0]},
            "a dog runs (0.3, 2)",
        ),
        ("{{{caption}}}\n{language}: {transcript}", "", SPEECH, "{a dog runs} German: Hello {there}."),
    ],
)
def test_fields_are_filled_and_an_empty_one_leaves_no_punctuation(
    text: str, trigger: str, row: dict[str, Any], expected: str
) -> None:
    assert Template(text, WAN, trigger).caption(piece(row), "a dog runs") == expected


def test_each_model_gets_the_words_of_the_piece_in_its_own_form() -> None:
    part = piece(SPEECH, end_s=5.0)
    assert Template("model", WAN).caption(part, "A man.") == "A man."
    assert Template("model", LTX_2).caption(part, "A man.") == 'A man. Someone says in German: "Hello"'
    whole = "integrated_multimodal_description: [Shot 1] A man. A speaker (S1) says: <d>[German] Hello</d>"
    assert Template("model", MINIMAX_H3).caption(part, "A man.") == whole
    assert Template("model", MINIMAX_H3).caption(part, whole) == whole


def test_a_clip_without_a_description_or_words_has_no_caption() -> None:
    assert Template("model", MINIMAX_H3, "ohwx").caption(piece(STATIC), "") == ""
    assert Template("model", MINIMAX_H3).caption(piece(SPEECH), "").endswith("<d>[German] Hello {there}.</d>")


@pytest.mark.parametrize(
    ("part", "expected"),
    [
        (piece(PAN), "The camera moves to the left."),
        (piece(PAN | {"flow_dx": -0.8}), "The camera moves to the right."),
        (piece(PAN | {"camera_confidence": 0.7}), ""),
        (piece(PAN | {"camera_confidence": None}), ""),
        (piece(PAN | {"flow_dx": 0.01}), ""),
        (piece(PAN | {"camera": "complex"}), ""),
        (piece(PAN | TRIMMED | {"face_area": [0.016] * 3}), ""),
        (piece(PAN, end_s=5.0), ""),
        (piece(STATIC, end_s=5.0), "The camera holds a static shot."),
        (piece({"face_area": [0.016] * 3}), "The framing is a medium shot."),
        (piece({"face_area": [0.016] * 3}, height_px=120), "The framing is a close-up."),
        (piece({"face_area": [0.016, 0.016, 0.0]}), ""),
        (piece({"face_area": [0.002] * 3}), ""),
    ],
)
def test_camera_and_shot_size_are_said_only_where_certain(part: Piece, expected: str) -> None:
    assert Template("{shot} {camera}", WAN).caption(part, "") == expected


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("{captoin}", r"there is no \{captoin\} \(did you mean caption"),
        ("{caption.__class__}", "there is no"),
        ("{caption", "for braces"),
        ("{}", "write a field as"),
        ("{caption:>99}", "write a field as"),
        ("minimax", "has no field"),
    ],
)
def test_a_wrong_template_is_refused_with_the_way_out(text: str, said: str) -> None:
    with pytest.raises(DatasetError, match=said):
        Template(text, WAN).columns(["clip_id"])
