"""Hugging Face's `datasets` gives the clips that a folder of shards holds now, and their JSON is strict."""

import json
import math
import tarfile
from pathlib import Path
from typing import Any

import pytest

import clipmill
from pipelines.catalog.dataset import Dataset
from tests.synthetic import make_dataset


def loaded(folder: Path, cache: Path) -> dict[str, dict[str, Any]]:
    import datasets  # most of a second, for every process that imports this module

    found = datasets.load_dataset(str(folder), split="train", cache_dir=str(cache))
    assert isinstance(found.features["mp4"], datasets.Video)
    return {row["__key__"]: row for row in found.select_columns(["__key__", "json", "txt"])}


def ids(clips: clipmill.Clips) -> set[str]:
    return set(clips.to_arrow(["clip_id"])["clip_id"].to_pylist())


def refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not JSON")


def test_shards_whose_first_samples_lack_values_are_strict_json_and_load(tmp_path: Path) -> None:
    def sparse(i: int, row: dict[str, Any]) -> None:
        if row["clip_id"] < "8":  # half of them, and the first in the order of the shards
            row |= {"motion_coarse": None, "motion_coarse_error": "too short", "text_area": None, "camera": None}
        else:
            row |= {"caption_merged": f"clip {i}", "aesthetic": [4.5, None, math.inf], "motion_coarse_error": None}

    root = make_dataset(tmp_path / "data", change=sparse)
    clips = clipmill.open(root)
    last = max(ids(clips))
    clips.join({"clip_id": [last], "likes": [2**40], "checked": [True], "weight": [-math.inf]})
    paths = clips.save("all").write_shards(shard_clips=15)
    written = {}
    for path in paths:
        with tarfile.open(path) as tar:
            texts = {each.name[:-5]: tar.extractfile(each).read() for each in tar if each.name.endswith(".json")}
        written |= {key: json.loads(text, parse_constant=refuse) for key, text in texts.items()}
    json.loads((root / "shards/all/index.json").read_text(), parse_constant=refuse)
    found = loaded(root / "shards/all", tmp_path / "cache")
    rows = {row["clip_id"]: row for row in Dataset(root).clips().to_pylist()}
    assert len(found) == len(rows) == 40
    for key, sample in found.items():
        row, meta = rows[key], sample["json"]
        assert meta == written[key] | dict.fromkeys(("crop_box", "shard_format", "loss_mask", "header_crop"))
        assert meta["caption_merged"] == sample["txt"] == (row["caption_merged"] or "")
        assert meta["motion_coarse"] == pytest.approx(row["motion_coarse"])
        assert meta["aesthetic"] == (row["aesthetic"] and [4.5, None, None])
        assert (meta["likes"], meta["checked"]) == ((2**40, True) if key == last else (None, None))
        assert meta["weight"] is None
        assert "watermark" not in meta


@pytest.mark.long
@pytest.mark.parametrize("edited", [pytest.param(False, marks=pytest.mark.long), True])
def test_the_cache_never_gives_the_clips_of_another_export(tmp_path: Path, edited: bool) -> None:
    cache, other, root = tmp_path / "cache", tmp_path / "other", tmp_path / "data"
    for path, some in ((other, slice(4)), (root, slice(4, None))):
        clips = clipmill.open(make_dataset(path, clips=12))[some].save("clean")
        clips.write_shards()
        assert loaded(path / "shards/clean", cache).keys() == ids(clips)
    folder = root / "shards/clean"
    if edited:
        (folder / "README.md").write_text((folder / "README.md").read_text().replace("# clean", "# Mine"))
    clipmill.remove(root, clips[0].clip_id)
    clips = clipmill.open(root, "clean")
    assert 0 < len(clips) < 8
    assert loaded(folder, cache).keys() == ids(clips)
    clips.set_captions({clips[0].clip_id: "corrected"})
    clips.write_shards()
    assert loaded(folder, cache)[clips[0].clip_id]["txt"] == "corrected"
    assert ("# Mine" in (folder / "README.md").read_text()) == edited
