"""What bars do to embeddings and aesthetics, with and without `crop: auto`.

    python -m tests.benchmarks.cropped_scores VIDEO...

Two seconds from the middle of each video are encoded without bars, with a letterbox and with a pillarbox, and once more
without bars at another CRF, which shows what encoding alone does. Each is compared with the first.
"""

import sys
import tempfile
from itertools import islice
from pathlib import Path

import av
import cv2
import numpy as np

import clipmill
from pipelines.catalog.dataset import Dataset

MODELS = {"roles": {"similarity": "clip_vit_b32_openai", "aesthetic": "laion_linear_vit_b32"}}
JOB = {"models": MODELS, "clips": {"min": "1 s"}, "shards": {"write": False}, "progress": False}
VARIANTS = {"plain": (0, 0, 16), "encoded again": (0, 0, 17), "letterbox": (0.17, 0, 16), "pillarbox": (0, 0.17, 16)}
"""Each bar as a fraction of the height and of the width, and the CRF."""
FRAMES = 50


def write_variants(video: str, folder: Path, number: int) -> None:
    with av.open(video) as source:
        source.seek(source.duration // 2)
        frames = [frame.to_ndarray(format="rgb24") for frame in islice(source.decode(video=0), FRAMES)]
    height, width = (side // 2 * 2 for side in frames[0].shape[:2])
    for name, (above, beside, crf) in VARIANTS.items():
        top, left = 2 * round(above * height / 2), 2 * round(beside * width / 2)
        with av.open(folder / f"{number}-{name}.mp4", "w") as out:
            stream = out.add_stream("libx264", rate=25, options={"crf": str(crf), "preset": "veryfast"})
            stream.width, stream.height = width + 2 * left, height + 2 * top
            for frame in frames:
                barred = cv2.copyMakeBorder(frame[:height, :width], top, top, left, left, cv2.BORDER_CONSTANT)
                out.mux(stream.encode(av.VideoFrame.from_ndarray(barred, format="rgb24")))
            out.mux(stream.encode())


def report(dataset: Path, title: str) -> None:
    rows = {
        Path(row["source_uri"]).stem: row
        for row in Dataset(str(dataset)).clips().to_pylist()
        if row["frames"] == FRAMES
    }
    for variant in list(VARIANTS)[1:]:
        pairs = [(row, rows.get(name.replace(variant, "plain"))) for name, row in rows.items() if variant in name]
        pairs = [(row, plain) for row, plain in pairs if plain]
        cosines = [float(clip_vector(row) @ clip_vector(plain)) for row, plain in pairs]
        changes = [np.mean(row["aesthetic"]) - np.mean(plain["aesthetic"]) for row, plain in pairs]
        print(
            f"{title}, {variant}: {len(pairs)} clips, cosine mean {np.mean(cosines):.3f}, lowest {min(cosines):.3f}; "
            f"aesthetic {np.mean(changes):+.2f} on average, {np.abs(changes).max():.2f} at most"
        )


def clip_vector(row: dict) -> np.ndarray:
    """The three frames' embeddings in one, whose dot product with another is the mean of their cosines."""
    vector = np.array(row["embedding"], np.float64)
    return vector / np.linalg.norm(vector)


def main(videos: list[str]) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        folder, out = Path(scratch, "videos"), Path(scratch, "out")
        folder.mkdir()
        for number, video in enumerate(videos):
            write_variants(video, folder, number)
        clips = clipmill.curate(folder, out, **JOB)
        report(out, "whole frames")
        # With this limit a clip loses its bars and nothing else, whatever is taken for an overlay.
        clips.filter({"crop": "auto", "crop_loss": {"max": 0}}).save("default")
        clipmill.score(out, progress=False)
        report(out, "cropped")


if __name__ == "__main__":
    main(sys.argv[1:])
