"""How many of the exact search's first 20 clips the index finds, for people's sentences about real frames.

    python -m tests.benchmarks.similarity.search_recall FOLDER [--model NAME] [--frames 20000] [--part test|tuning]

FOLDER has `all_concat/` of github.com/BennoKrojer/imagecode-msrvtt-pairs, which holds frames of MSR-VTT's videos, and
MSR-VTT's `MSRVTT_JSFUSION_test.csv`, whose sentences are the queries. The embeddings are kept there too.

The frames make two datasets, and both get an index whatever their size. In one, each frame is a still clip. In the
other, a clip has three consecutive frames of a video, often from different shots, which is harder to compress.

The published figure has the captions of jpthu17/DiffusionRet. The quantizer was tried with 100 other captions on some
of the same frames.
"""

import csv
import random
import re
import tempfile
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import torch
from PIL import Image

from curation.dataset.column_writer import write_batches
from curation.dataset.schema import CLIPS
from curation.scorers.concepts.calibration import Phrases
from curation.scorers.concepts.classifier import Classifier, Description, fit
from curation.storage.storage import Storage
from curation.weights.registry import Choice, choose, load, name_of
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.search import index, vectors
from pipelines.search.vectors import Vectors, Wanted
from pipelines.store import embedding_file
from tests.benchmarks.harness import new_parser
from tests.pipelines.catalog.stored_scores import open_scores

FIRST = 20
SENTENCES = {"tuning": slice(0, 100), "test": slice(100, 200)}
CANDIDATES = (vectors.RERANKED, 40, FIRST)  # fewer candidates stand in for a dataset with more close matches
_SAVED_EVERY = 200  # videos


def embedded_frames(folder: Path, choice: Choice, least: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the video, shot and number of at least so many frames of random videos, and their embeddings."""
    cache, known = folder / f"frames-{name_of(choice)}.npz", {}
    if cache.exists():
        with np.load(cache) as kept:
            known = dict(zip(map(tuple, kept["keys"].tolist()), kept["frames"], strict=True))
    if len(known) < least:
        model, done = load(choice), {key[0] for key in known}
        for count, (video, pairs) in enumerate(_videos(folder), 1):
            if video not in done:
                frames = _frames(pairs)
                known |= zip(frames, model.embed_images(list(frames.values())).astype(np.float16), strict=True)
            if count % _SAVED_EVERY == 0 or len(known) >= least:
                np.savez(cache, keys=list(known), frames=list(known.values()))
            if len(known) >= least:
                break
    return np.array(list(known)), np.stack(list(known.values()))


def _videos(folder: Path) -> list[tuple[int, list[Path]]]:
    pairs: dict[int, list[Path]] = {}
    for path in sorted(folder.glob("all_concat/*/*.jpg"), key=_numbers):
        pairs.setdefault(_numbers(path)[0], []).append(path)
    videos = list(pairs.items())
    random.Random(0).shuffle(videos)
    return videos


def _numbers(path: Path) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", f"{path.parent.name} {path.stem}")]


def _frames(pairs: list[Path]) -> dict[tuple[int, int, int], np.ndarray]:
    """Each file holds two frames, side by side."""
    frames = {}
    for path in pairs:
        video, shot, _, *numbers = _numbers(path)
        image = np.asarray(Image.open(path).convert("RGB"))
        width = image.shape[1] // 2
        for side, number in enumerate(numbers):
            frames[video, shot, number] = np.ascontiguousarray(image[:, side * width :][:, :width])
    return frames


def in_threes(keys: np.ndarray) -> np.ndarray:
    """Return the frames of each clip, (clips, 3). A video's last clip may repeat a frame."""
    clips = []
    for video in np.unique(keys[:, 0]):
        frames = np.flatnonzero(keys[:, 0] == video)
        for start in range(0, len(frames), 3):
            clips.append(frames[np.minimum(start + np.arange(3), len(frames) - 1)])
    return np.array(clips)


def write_clips(storage: Storage, frames: np.ndarray, model: str) -> Snapshot:
    """Write clips with these embeddings."""
    offsets = np.arange(len(frames) + 1, dtype=np.int32) * frames[0].size
    ids = [f"{number:032x}" for number in range(len(frames))]
    columns = {"clip_id": ids, "source_id": ids, "duration_s": np.ones(len(ids)), "embedding_model": [model] * len(ids)}
    columns["embedding"] = pa.ListArray.from_arrays(offsets, pa.array(frames.ravel()))
    with storage.new_file("clips/part-00000.parquet") as file:
        write_batches(file, [pa.table(columns, pa.schema(map(CLIPS.field, columns), CLIPS.metadata))])
    return open_scores(Path(storage.base))


def measure(frames: np.ndarray, model: str, queries: list[Classifier]) -> None:
    """Print the recall for each number of candidates, and with a filter."""
    clips = len(frames)
    hundredth = ClipSet.at(clips, [np.arange(0, clips, 100)])
    with tempfile.TemporaryDirectory() as folder, patch.object(embedding_file, "LARGE_FILE", 1):
        storage = Storage(folder)
        scores = write_clips(storage, frames, model)
        with patch.object(index, "EXACT_UP_TO", clips):
            in_memory = Vectors(storage, scores, model, print)
        with patch.object(index, "EXACT_UP_TO", 0):
            indexed = Vectors(storage, scores, model, print)
        for within, counts in ((None, CANDIDATES), (hundredth, CANDIDATES[:1])):
            exact = [in_memory.best(query, Wanted(FIRST, within))["place"] for query in queries]
            for candidates in counts:
                with patch.object(vectors, "RERANKED", candidates):
                    found = [indexed.best(query, Wanted(FIRST, within))["place"] for query in queries]
                recalls = [np.isin(right, its).mean() for right, its in zip(exact, found, strict=True)]
                among = f"{len(within) if within else clips} of {clips} clips"
                print(f"{among}, {candidates} candidates: {np.mean(recalls):.3f}, worst query {min(recalls):.2f}")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--model", default="clip_vit_b32_openai")
    parser.add_argument("--frames", type=int, default=20_000, help="at least so many are embedded")
    parser.add_argument("--part", choices=list(SENTENCES), default="test")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    choice = choose("off", {"similarity": {"implementation": arguments.model}})["similarity"]
    keys, frames = embedded_frames(arguments.folder, choice, arguments.frames)
    print(f"{len(frames)} frames of {len(np.unique(keys[:, 0]))} videos", flush=True)
    with (arguments.folder / "MSRVTT_JSFUSION_test.csv").open() as file:
        sentences = [row["sentence"] for row in csv.DictReader(file)][SENTENCES[arguments.part]]
    model = name_of(choice)
    phrases = Phrases(model, load(choice).embed_texts)
    queries = [fit(model, phrases.direction, Description(sentence)) for sentence in sentences]
    measure(np.repeat(frames[:, None], 3, axis=1), model, queries)
    measure(frames[in_threes(keys)], model, queries)


if __name__ == "__main__":
    main()
