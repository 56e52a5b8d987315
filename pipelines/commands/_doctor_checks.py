"""The curation checks of `clipmill doctor`. Each takes a device and the test video, and returns numbers or texts."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import av
import cv2
import numpy as np
import pyarrow.parquet as pq

from curation.clips.frames import ClipFrames
from curation.errors import NO_AUDIO
from curation.plural import plural
from curation.weights import registry

_WIDTH, _HEIGHT, _FPS, _SHOT_FRAMES = 384, 224, 12, 48
_CAPTIONS = ("a dog sits on the grass", "a dog runs after a ball")


def write_video(path: Path) -> None:
    """Two pans over coloured texture, with a cut between them and a word on top."""
    random = np.random.default_rng(0)
    size = (_WIDTH + 2 * _SHOT_FRAMES, _HEIGHT)
    with av.open(str(path), "w") as container:
        stream = container.add_stream("libx264", rate=_FPS)
        stream.width, stream.height, stream.pix_fmt = _WIDTH, _HEIGHT, "yuv420p"
        for tint in ((1.0, 0.6, 0.3), (0.2, 0.5, 1.0)):
            scene = np.mean([cv2.resize(random.random((n, 2 * n, 3)), size) for n in (4, 16, 64)], axis=0) * tint
            for k in range(_SHOT_FRAMES):
                frame = (255 * scene[:, 2 * k : 2 * k + _WIDTH]).astype(np.uint8)
                cv2.putText(frame, "DOCTOR", (70, 200), cv2.FONT_HERSHEY_SIMPLEX, 2.0, (255, 255, 255), 3)
                container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgb24")))
        container.mux(stream.encode())


def gpus(device: str, video: Path) -> list[str]:
    """The GPUs as torch sees them."""
    import torch

    cards = map(torch.cuda.get_device_properties, range(torch.cuda.device_count()))
    names = [f"{card.name} (sm_{card.major}{card.minor})" for card in cards]
    return [*names, f"CUDA {torch.version.cuda}", f"cuDNN {torch.backends.cudnn.version()}"]


def job(device: str, video: Path) -> list[str]:
    """The default job, by the command itself, which chooses its own device."""
    output = video.parent / "dataset"
    command = [sys.executable, "-P", "-m", "pipelines.commands.main", "curate", str(video), "-o", str(output)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"exit code {done.returncode}\n{(done.stdout + done.stderr)[-1500:]}")
    clips = [row for file in output.glob("clips/*.parquet") for row in pq.read_table(file).to_pylist()]
    reasons = ((key, value) for row in clips for key, value in row.items() if key.endswith("_error"))
    errors = {f"{key}: {value}" for key, value in reasons if value not in (None, NO_AUDIO)}
    if errors or len(clips) != 2:
        raise RuntimeError(f"{plural(len(clips), 'clip')} from 2 shots. {'; '.join(sorted(errors))}")
    return ["2 shots found, cut and scored"]


def stage(device: str, video: Path, profile: str, role: str) -> np.ndarray | list[str]:
    """What the model of a role says about the first shot."""
    choices = registry.choose(profile)
    model = registry.load(choices[role], device=device)
    frames, times_s = (each[:3] for each in ClipFrames(video.read_bytes()).rgb(2.0, _HEIGHT))
    if role == "text":
        return np.asarray(model.ratio(list(frames[:1])))
    if role == "flow":
        return np.array([model.score(frames, times_s).score])
    if role == "similarity":
        return np.concatenate([model.embed_images(list(frames)), model.embed_texts(_CAPTIONS)])
    if role == "caption_merge":
        shown = [[list(frames)]] if getattr(model, "takes", "") == "key_frames" else []
        return _texts(model.merge([_CAPTIONS], *shown))
    if role.startswith("caption_"):
        return _texts(model.caption([frames[1] if role == "caption_spatial" else list(frames)]))
    if choices[role].implementation.works_on:
        return np.asarray(model.score(registry.load(choices["similarity"]).embed_images(list(frames))))
    return np.asarray(model.score(list(frames)))


def _texts(results: list[Any]) -> list[str]:
    for result in results:
        if isinstance(result, Exception):
            raise result
    return [repr(str(getattr(result, "text", result))) for result in results]
