"""Captions that no trainer wants are told from good ones by their text."""

import pytest

from curation.scorers.captions.answers.check import worst
from curation.scorers.captions.caption_flaws import flaw

pytestmark = pytest.mark.quick
GOOD = (
    "A video game runs on an old television.",
    "The image of a saint hangs above the door.",
    "A woman takes a picture of the sea, then of the shore, then of the sky.",
    "A sorry figure in a wet coat waits at the bus stop.",
    "Dogs, dogs and more dogs run over the field.",
    "The frame of a bicycle leans against the wall.",
    "This sequence dancer turns on the spot.",
    "a man riding a wave on top of a surfboard",
    "Dogs run outside.",
    "一只狗在沙滩上奔跑。",
)
BAD = {
    "I'm sorry, but I can't help with identifying people.": "refusal",
    "I’m unable to view videos.": "refusal",
    "As an AI language model, I have no eyes.": "refusal",
    "The video shows a man at a desk.": "preamble",
    "In this short video clip, a man sits at a desk. The video features office work.": "preamble",
    "This image depicts a harbour.": "preamble",
    "The scene opens with a wide shot.": "preamble",
    "Sure! A dog runs.": "preamble",
    "Here is a caption: a dog runs.": "preamble",
    "In the video, we see a dog.": "preamble",
    "Person.": "too_short",
    "The video.": "too_short",
    "A dog dog dog dog dog": "repeats",
    "The man walks to the door, " * 3: "repeats",
}


@pytest.mark.parametrize("text", GOOD)
def test_a_good_caption_has_no_flaw(text: str) -> None:
    assert flaw(text) is None


@pytest.mark.parametrize(("text", "found"), BAD.items())
def test_a_bad_caption_says_what_is_wrong(text: str, found: str) -> None:
    assert flaw(text) == found


def test_the_worst_of_several_captions_counts() -> None:
    assert flaw("The video shows a man who", cut_off=True) == "cut_off"
    assert worst(["preamble", None, "refusal"]) == "refusal"
    assert worst([None, None]) == "none"
