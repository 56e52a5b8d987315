"""A dataset of three copies of a clip, and two clips that only look like it, with real fingerprints."""

import numpy as np

from curation.scorers.duplicates.fingerprint import fingerprint
from pipelines.catalog.dataset import Dataset
from pipelines.spec import parse_spec
from pipelines.store.commit import compact
from pipelines.store.duplicates import near_duplicates_of
from tests.synthetic import make_dataset


def take(path, noise=0):
    """Frames of a fixed camera, in which a small thing moves along a path of (row, column)."""
    rng = np.random.default_rng(noise)
    scene = np.kron(np.random.default_rng(9).integers(40, 200, (9, 16)), np.ones((8, 8)))
    frames = np.repeat(scene[None], len(path), axis=0) + rng.normal(0, noise, (len(path), 72, 128))
    for frame, (row, column) in zip(frames, path, strict=True):
        frame[row : row + 10, column : column + 10] += 40
    return fingerprint(frames.clip(0, 255).astype(np.uint8)).tolist()


RIGHT, DOWN = [(30, 10 + 12 * n) for n in range(8)], [(4 + 7 * n, 60) for n in range(8)]
CLIPS = {
    "small": {"fingerprint": take(RIGHT, 1), "width": 320, "media_size": 900},
    "best": {"fingerprint": take(RIGHT), "width": 640, "media_size": 800},
    "compressed": {"fingerprint": take(RIGHT, 2), "width": 640, "media_size": 100},
    "another take": {"fingerprint": take(DOWN), "width": 320, "media_size": 100},
    "another length": {"fingerprint": take(RIGHT, 3), "width": 320, "media_size": 100, "duration_s": 3.0},
}


def copied_dataset(root):
    """Each clip has its name in CLIPS as its caption."""

    def change(i, row):
        name, values = list(CLIPS.items())[i]
        row.update({"duration_s": 4.0, "fingerprint_model": "v1", "caption_short": name}, **values)

    dataset = Dataset(make_dataset(root, clips=5, sources=5, media=False, change=change))
    compact(dataset, near_duplicates_of(parse_spec({"input": {"uris": ["x"]}}, "job"), dataset))
    return root
