"""A small dataset in many files, with all that makes it hard to decide part by part.

Scores have ties, NaN, infinities, nulls and errors. Videos straddle files, a file may be empty, gates and labels occur
in some files only, and copies and duplicates point to other files.
"""

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from curation.dataset.segment import PRUNED
from curation.scorers.duplicates.groups import SIZE
from tests.synthetic import Row, make_dataset

CLIPS, VIDEOS = 120, 20
_ODD_VALUES = [0.0, -0.0, 0.5, 0.5, 0.5, 0.5000001, -1.5, 1e-30, 3e38, float("nan"), float("inf"), None]

RULES: dict[str, list[dict[str, Any]]] = {
    "motion.coarse": [{"drop_lowest": "25%"}, {"drop_lowest": "10%", "drop_highest": "33%"}, {"min": 0.1}],
    "sharpness": [{"drop_lowest": "40%", "on_error": "keep"}, {"drop_highest": "12.5%"}],
    "text_area": [{"drop_highest": "25%", "frames": "any"}, {"drop_lowest": "5%", "frames": "mean"}],
    "camera": [{"not_in": ["zooming"]}],
    "media_size": [{"drop_lowest": "10%"}],
    "source_uri": [{"not_matches": "*1.mp4"}],
    "codec": [{"in": ["h264"]}],
    "copies": [{"keep": "best"}],
    "validation_split": [{"fraction": "40%"}, {"videos": 3}],
    "balance": [
        {"budget": "50%", "per_source": 2},
        {"budget": "90 s", "best": "motion.coarse:low"},
        {"by": "has_audio", "budget": "90 s"},
        {"budget": 15, "clusters": 3, "per_source": 3},
    ],
    "crop": ["auto"],  # type: ignore[list-item]
}
"""Some forms of each kind of rule."""


def awkward_dataset(root: Path, seed: int, files: int = 5, media: bool = False) -> list[str]:
    """Write the dataset. Returns its clip ids, in the order of the files."""
    rng = np.random.default_rng(seed)
    fingerprints, earlier = rng.normal(size=(12, SIZE)), dict[int, list[Row]]()

    def change(i: int, row: Row) -> None:
        row |= {"sharpness": _ODD_VALUES[rng.integers(len(_ODD_VALUES))], "sharpness_model": f"v{i % 2}"}
        row |= {"gate": {3: "black", 50: "black", 77: "frozen"}.get(i), "codec": "hevc" if i == 9 else "h264"}
        row |= {"picture_area": 1.0, "crop_area": 0.75, "clean_left": 0.0, "clean_top": 0.0, "clean_right": 1.0}
        row |= {"clean_bottom": 0.75 if i % 3 else 1.0, "flow_dx": float(rng.normal())}
        row |= {"caption_short": f"a {i % 7} dog" if i % 5 else None, "caption_short_model": "captioner"}
        if media:  # as the tiny clips are, so that they can be split
            row |= {"frames": 6, "rate_fps": 12.0, "duration_s": 0.5}
        else:
            row |= {"media_size": int(rng.integers(5)) * 2**40 + i, "media_file": PRUNED if i % 31 == 0 else "x.tar"}
        if i % 9:
            vector = np.eye(8)[min(rng.integers(5), 2)] + rng.normal(0, 0.02, 8)
            row |= {"embedding": np.tile(vector, 3).tolist(), "embedding_model": "clip" if i % 11 else "other"}
        if (footage := int(rng.integers(30))) < len(fingerprints):
            row |= {"fingerprint": fingerprints[footage].tolist(), "fingerprint_model": "v1"}
            row["duration_s"] = row["duration_s"] if media else 4.0
            if same := earlier.setdefault(footage, []):
                row |= {"near_duplicate": 0.99, "nearest_clip": same[-1]["clip_id"], "duplicate_of": same[0]["clip_id"]}
            same.append(row)

    make_dataset(root, clips=CLIPS, sources=VIDEOS, seed=seed, change=change, media=media)
    paths = sorted((root / "clips").iterdir())
    table = pa.concat_tables(map(pq.read_table, paths)).sort_by("source_id")
    edges = [0, *sorted(rng.integers(0, CLIPS + 1, files - 2).tolist()), CLIPS, CLIPS]
    for number in range(files):
        pq.write_table(table[edges[number] : edges[number + 1]], root / f"clips/part-{number:05d}.parquet")
    return list(table["clip_id"].to_pylist())
