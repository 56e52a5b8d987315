"""The clips of a bucket's shards decode to one shape, and joined captions are in the shards."""

import io
import json
import tarfile

import av
import numpy as np
import pytest

import clipmill
from tests.pipelines.commands.test_decide_cli import run
from tests.synthetic import make_dataset

SHAPES = [(128, 72, 20), (128, 70, 22), (128, 68, 37), (48, 80, 35), (128, 72, 10)]


def video(width, height, frames):
    with av.open(data := io.BytesIO(), "w", "mp4") as file:
        stream = file.add_stream("libx264", 10, width=width, height=height)
        for number in range(frames):
            image = np.full((height, width, 3), 5 * number, np.uint8)
            file.mux(stream.encode(av.VideoFrame.from_ndarray(image)))
        file.mux(stream.encode())
    return data.getvalue()


def shaped(number, row):
    width, height, frames = SHAPES[number]
    row.update(width=width, height=height, frames=frames, rate_fps=10.0, duration_s=frames / 10)


@pytest.fixture
def root(tmp_path):
    made = make_dataset(tmp_path / "out", clips=len(SHAPES), change=shaped, films=[video(*each) for each in SHAPES])
    clipmill.open(made).decide({})
    return made


def index_of(root):
    return json.loads((root / "shards/default/index.json").read_text())


def exported(root, *options):
    done = run("export", root, *options)
    assert done.exit_code == 0, done.output
    return index_of(root)


def members(root, shard, kind):
    with tarfile.open(root / "shards/default" / shard) as tar:
        return {name[:32]: tar.extractfile(name).read() for name in tar.getnames() if name.endswith(kind)}


def checked_buckets(root, index):
    """Return each clip's bucket, after decoding it."""
    found = {}
    for name, bucket in index["buckets"].items():
        shape = bucket["width"], bucket["height"], bucket["frames"]
        for shard in bucket["shards"]:
            for clip_id, data in members(root, shard, "mp4").items():
                with av.open(io.BytesIO(data)) as file:
                    frames = list(file.decode(video=0))
                facts = json.loads(members(root, shard, "json")[clip_id])
                assert (frames[0].width, frames[0].height, len(frames)) == shape
                assert (facts["width"], facts["height"], facts["frames"]) == shape
                found[clip_id] = name
    assert len(found) == index["clips"] == sum(bucket["clips"] for bucket in index["buckets"].values())
    return found


def ids_of(clips):
    """In the order of `SHAPES`."""
    by_shape = {(clip.width, clip.height, clip["frames"]): clip.clip_id for clip in clips}
    return [by_shape[shape] for shape in SHAPES]


@pytest.mark.parametrize("options", [[], ["--fps", 8, "--frames", 9]])
def test_similar_clips_share_a_bucket_and_none_is_left_out(root, options):
    buckets, ids = checked_buckets(root, exported(root, "--buckets", *options)), ids_of(clipmill.open(root))
    assert len(buckets) == len(SHAPES)
    assert buckets[ids[0]] == buckets[ids[1]]
    assert len({name.rpartition("x")[0] for name in buckets.values()}) == 2
    assert "## Sizes, lengths and rates" in (root / "shards/default/README.md").read_text()


@pytest.mark.long
def test_buckets_stay_through_additions_corrections_and_takedowns(root):
    clips = clipmill.open(root)
    first, *_, portrait, last = ids = ids_of(clips)
    clips.where(f"clip_id={last}").drop()
    before = checked_buckets(root, exported(root, "--buckets", "--layout", "append"))
    assert run("export", root, "--check").exit_code == 0
    clips.where(f"clip_id={last}").reset()
    clips.crop_clip(first, (0, 0, 0.5, 1))
    assert run("export", root, "--check").exit_code == 1
    after = checked_buckets(root, exported(root))
    assert {key for key in ids if before.get(key) != after[key]} == {first, last}
    clipmill.remove(root, portrait)
    assert after[portrait] not in checked_buckets(root, index_of(root)).values()
    assert "buckets" not in exported(root, "--no-buckets")


@pytest.mark.parametrize("header", ["caption,stars", "caption_long,stars", "caption_short,caption_long"])
def test_joined_captions_are_those_of_the_shards(root, header):
    first, second, *_ = (clip.clip_id for clip in clipmill.open(root))
    clipmill.open(root).set_captions({second: "Typed."})
    table = root.parent / "captions.csv"
    table.write_text(f"clip_id,{header}\n{first},007,1\n{second},,\nother,A dog.,3\n")
    done = run("join", root, table)
    assert "imported captions for 1 of 5 clips" in done.output
    assert "not in the dataset: 1" in done.stderr
    assert {"stars", "imported_caption_long"} & set(clipmill.open(root).columns)
    exported(root)
    texts = members(root, "000000.tar", "txt")
    assert (texts[first], texts[second]) == (b"007", b"Typed.")


def test_a_table_of_captions_that_is_refused_changes_nothing(root):
    clips = clipmill.open(root)
    first = clips[0].clip_id
    for ids, message in (([first, first], "more than once"), (["a", "b"], "none of the table's 2")):
        with pytest.raises(clipmill.DatasetError, match=message):
            clips.join({"clip_id": ids, "caption": ["A cat.", "A dog."]})
    assert not list(root.glob("edits/*"))
