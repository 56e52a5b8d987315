"""Finding clips: by words, in pictures or captions, and by likeness, without what is not wanted; and keeping them."""

import io
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from click.testing import CliRunner
from PIL import Image

from curation.rules.rules import RulesError
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.commands.main import main
from pipelines.search.find import Finder, Found, Question, read_picture, told
from tests.pipelines.decisions import decide
from tests.synthetic import make_dataset

WORDS = {"dog": 0, "beach": 1, "text": 2}
"""The axis of each word in the space of the embeddings."""


def axes(*names: str) -> np.ndarray:
    vector = np.zeros(4, np.float32)
    vector[[WORDS[name] for name in names] or [3]] = 1
    return vector / np.linalg.norm(vector)


class Towers:
    """What puts words and pictures into that space: a picture shows what its red, green and blue are."""

    def embed_texts(self, texts: list[str]) -> np.ndarray:
        return np.stack([axes(*[word for word in text.split() if word in WORDS]) for text in texts])

    def embed_images(self, frames: list[np.ndarray]) -> np.ndarray:
        return np.stack([np.append(frame[0, 0] > 0, False) / max(1, (frame[0, 0] > 0).sum()) for frame in frames])


SHOWN = {3: ("dog",), 7: ("dog", "beach"), 11: ("dog", "beach", "text"), 12: ("beach",)}
CAPTIONS = {3: "A dog sleeps.", 7: "Dogs run on a beach.", 11: "A dog on a beach, and text.", 12: "A quiet beach."}


def fill(i: int, row: dict[str, Any]) -> None:
    vector = axes(*SHOWN[i]) if i in SHOWN else np.array([0, 0, 0, 1.0], np.float32)
    row |= {"embedding": np.tile(vector, 3).astype(np.float16).tolist(), "embedding_model": "towers"}
    row |= {"caption_short": CAPTIONS.get(i, "A grey wall.")}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return make_dataset(tmp_path / "films", change=fill, media=False)


@pytest.fixture
def finder(root: Path, monkeypatch: pytest.MonkeyPatch) -> Finder:
    monkeypatch.setattr("pipelines.search.towers._load", lambda dataset, model: Towers())
    return Finder(Dataset(root), Snapshot(Dataset(root)))


def numbers(root: Path, found: Found) -> list[int]:
    """The clips by the number that `fill` knew them by: rows are stored in that order."""
    assert found.likeness == sorted(found.likeness, reverse=True)
    return found.places


def test_words_find_the_pictures_that_show_them(root: Path, finder: Finder) -> None:
    assert numbers(root, finder.find(Question("dog on a beach"), 2)) == [7, 11]
    assert numbers(root, finder.find(Question("dog on a beach", without=["text overlay"]), 3))[0] == 7
    assert 11 not in finder.find(Question("dog beach", without=["text"]), 3).places


@pytest.mark.parametrize("captions", [False, True])
def test_a_search_gives_the_best_among_the_clips_of_a_filter(finder: Finder, captions: bool) -> None:
    within = ClipSet.at(40, [np.array([11, 12, 30])])
    assert finder.find(Question("dog beach", captions=captions), 2, within).places == [11, 12]


def test_what_only_one_frame_shows_is_found(tmp_path: Path, finder: Finder) -> None:
    def dog_at_the_end(i: int, row: dict[str, Any]) -> None:
        frames = [axes(), axes(), axes("dog") if i == 5 else axes()]
        row |= {"embedding": np.concatenate(frames).tolist(), "embedding_model": "towers"}

    dataset = Dataset(make_dataset(tmp_path / "short", change=dog_at_the_end, media=False))
    assert Finder(dataset, Snapshot(dataset)).find(Question("dog"), 9).matching().places == [5]


def test_a_clip_or_a_picture_is_an_example(root: Path, finder: Finder, tmp_path: Path) -> None:
    clip = finder._scores.rows([7])[0]["clip_id"]
    assert numbers(root, finder.find(Question(like=[clip]), 2)) == [7, 11]
    Image.new("RGB", (64, 64), (0, 255, 0)).save(tmp_path / "beach.png")
    assert numbers(root, finder.find(Question(pictures=[str(tmp_path / "beach.png")]), 1)) == [12]
    for question, said in (
        (Question(like=["0" * 32]), "clip 0+ is not there"),
        (Question(pictures=["no.png"]), "no.png is neither the id of a clip nor an image"),
        (Question(pictures=[str(root / "job.yaml")]), "job.yaml is not an image"),
        (Question(" "), "say what to look for"),
    ):
        with pytest.raises(DatasetError, match=said):
            finder.find(question, 1)


def test_a_photograph_is_read_upright_and_small_and_a_broken_one_is_said(tmp_path: Path) -> None:
    photograph = Image.new("RGB", (3000, 2000), (0, 0, 255))
    photograph.paste((255, 0, 0), (0, 0, 1500, 2000))
    turned = Image.Exif()
    turned[0x0112] = 6  # the camera was held upright: the left side is the top
    photograph.save(tmp_path / "photo.jpg", exif=turned)
    frame = read_picture(str(tmp_path / "photo.jpg"), "photo.jpg")
    assert frame.shape == (768, 512, 3)
    assert frame[10, 256].argmax() == 0
    assert frame[-10, 256].argmax() == 2
    content = (tmp_path / "photo.jpg").read_bytes()
    with pytest.raises(DatasetError, match="half a photo cannot be read as an image"):
        read_picture(io.BytesIO(content[: len(content) // 2]), "half a photo")


def test_without_the_model_words_are_looked_for_in_captions_which_is_said(root: Path) -> None:
    finder = Finder(Dataset(root), Snapshot(Dataset(root)))
    found = finder.find(Question("a dog running on the beach"), 3)
    assert numbers(root, found) == [7, 11, 3]
    assert found.notes == ["searched in captions: towers is not here (job.yaml names no model)"]
    assert 11 not in finder.find(Question("dog", without=["text"]), 9).places
    assert finder.find(Question("zebra"), 9).places == []
    assert numbers(root, finder.find(Question(like=[finder._scores.rows([12])[0]["clip_id"]]), 1)) == [12]
    with pytest.raises(DatasetError, match="cannot search by similarity: towers is not here"):
        finder.find(Question(pictures=["x.png"]), 1)


def test_a_small_dataset_gets_no_index(root: Path, finder: Finder) -> None:
    table = Snapshot(Dataset(root))
    found = Finder(Dataset(root), table).find(Question("dog on a beach"), 2)
    assert [row["caption_short"] for row in told(table, found.places)] == [CAPTIONS[7], CAPTIONS[11]]
    assert not (root / "cache/search").exists()


def test_what_is_found_becomes_a_decision_and_part_of_other_rules(root: Path) -> None:
    found = CliRunner().invoke(main, ["find", str(root), "dog on a beach", "-n", "2", "--captions", "--save", "dogs"])
    assert found.exit_code == 0, found.output
    assert "decision dogs: 2 of 40 clips kept" in found.output
    rules = {"found": {"not_in": ["dogs"]}, "motion.coarse": {"min": 0}}
    assert decide(str(root), rules, "rest")["rules"]["found"]["clips"]["dropped_alone"] == 2
    assert read_decision(Dataset(root), "rest")["rules"]["found"]["rule"]["not_in"] == ["dogs"]
    with pytest.raises(RulesError, match="no set of clips is called 'cats'; there are: dogs"):
        decide(str(root), {"found": {"in": ["cats"]}}, "x")


def test_save_keeps_only_the_clips_above_the_cut_off(root: Path, finder: Finder) -> None:
    def saved(*options: str) -> str:
        return CliRunner().invoke(main, ["find", str(root), *options, "--save", "some"]).output

    assert "cut-off 0.5: 3 of these 20 match" in saved("dog")
    assert "decision some: 20 of 40" in saved("dog", "--min-probability", "0")
    assert "give either" in saved("dog", "--min-probability", "0.5", "--min-similarity", "0.5")
    assert "decision some: 3 of 40" in saved("dog", "--min-similarity", "0.5")
    assert "decision some: 2 of 40" in saved("dog beach", "--captions")
    assert "raise -n for more" in saved("wall", "--captions")
    assert "no clip reaches the cut-off" in saved("dog zebra", "--captions")
    assert read_decision(Dataset(root), "some")["clips"]["kept"] == 20


def test_captions_are_searched_with_edits_where_there_are_embeddings_too(root: Path, finder: Finder) -> None:
    clip_id = Dataset(root).clip_part("part-00000.parquet")["clip_id"][5].as_py()
    assert CliRunner().invoke(main, ["edit", "caption", str(root), clip_id, "A zebra."]).exit_code == 0
    assert clip_id in CliRunner().invoke(main, ["find", str(root), "zebra", "--captions"]).output


def test_a_dataset_that_knows_nothing_of_its_clips_says_how_it_could(tmp_path: Path) -> None:
    bare = make_dataset(tmp_path / "bare", media=False)
    result = CliRunner().invoke(main, ["find", str(bare), "a dog"])
    assert "no clip has an embedding; `clipmill score" in result.output
    assert "nothing found" in result.output
