"""SimpleTuner reads a list of data sets: one of clips for each folder, and one for what the text encoder makes.

https://github.com/bghira/SimpleTuner/blob/main/documentation/DATALOADER.md. Its sizes follow from the shorter edge and
the aspect ratio, rounded to 32 or 64 pixels as its model files say: so the export's sizes are multiples of these.
It stops at a bucket whose clips, with their repeats, do not fill a batch (helpers/metadata/backends/base.py).
It takes clips for LTX-2 to have 25 fps (helpers/models/ltxvideo2/model.py), and trains on their audio only where a
data set has an `audio` block (helpers/data_backend/factory.py). MiniMax-H3 also needs `minimax_h3_target_mode` in the
main configuration: `init_backend_config` there does not pass that key on from a data set, whatever the manual says.
The audio data set that it derives (`_inject_s2v_audio_configs`) has no repeats, and must fill a batch too.
It trims clips for Wan to 8n+1 frames (`adjust_video_frames` in helpers/models/wan/model.py).
Its threads can end before their queue has passed on the clips that they found, but its processes cannot
(`compute_aspect_ratio_bucket_indices` in helpers/metadata/backends/base.py).
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import av

from pipelines.trainers._destination import Destination
from pipelines.trainers.target import (
    HUNYUAN_VIDEO,
    LTX_2,
    MINIMAX_H3,
    WAN,
    WAN_5B,
    Bucket,
    Model,
    Trainer,
    _models,
    captioned,
)

_BATCH_SIZE = 4  # its default train_batch_size
_AUDIO: dict[str, dict[str, Any]] = {
    "ltx-2": {"auto_split": True},  # with allow_zero_audio, it fails on a batch that has a clip without audio
    "minimax-h3": {"auto_split": True, "sample_rate": 32000},  # that of its audio VAE; the default is 16000
}
_LTX_2 = replace(LTX_2, rate_fps=25, keeps_audio=True, label="-25fps")
_H3 = replace(
    MINIMAX_H3, advice='set minimax_h3_target_mode to "av" in SimpleTuner\'s main configuration, or it trains no audio'
)
_ALIGNED_TO_64 = (
    replace(WAN_5B, frame_step=8),
    replace(HUNYUAN_VIDEO, advice="SimpleTuner trains only HunyuanVideo 1.5: export with --model hunyuan-video-1.5"),
    _LTX_2,
    *_models("ltx-video", "hunyuan-video-1.5", "kandinsky-5"),
    _H3,
)


def configure(
    folder: Path | Destination, buckets: Sequence[Bucket], model: Model | None, batch_size: int = _BATCH_SIZE
) -> dict[str, str]:
    """`multidatabackend.json`."""
    out = folder if isinstance(folder, Destination) else Destination(folder)
    entries: list[dict[str, Any]] = []
    for bucket in buckets:
        videos = [name for name, _ in captioned(out, [bucket])]
        entry = {
            "id": bucket.name,
            "type": "local",
            "dataset_type": "video",
            "instance_data_dir": str(folder / bucket.name),
            "caption_strategy": "textfile",
            "metadata_backend": "discovery",
            "crop": False,
            "resolution": min(bucket.width, bucket.height),
            "resolution_type": "pixel",
            "cache_dir_vae": str(folder / "cache" / bucket.name),
            "repeats": _repeats(len(videos), batch_size),
            "video": {"num_frames": bucket.frames, "min_frames": bucket.frames, "max_frames": bucket.frames},
        }
        if model is not None and model.keeps_audio:
            audible = (name for name in videos if _has_audio(out, name))
            entries += _with_audio(entry, _AUDIO[model.name], len(list(islice(audible, batch_size))), batch_size)
        else:
            entries.append(entry)
    text = {"id": "text-embeds", "type": "local", "dataset_type": "text_embeds", "default": True}
    entries.append(text | {"cache_dir": str(folder / "cache/text")})
    return {"multidatabackend.json": json.dumps(entries, indent=2, ensure_ascii=False) + "\n"}


def _repeats(videos: int, batch_size: int) -> int:
    return (batch_size - 1) // max(1, videos)


def _with_audio(video: dict[str, Any], audio: dict[str, Any], audible: int, batch_size: int) -> list[dict[str, Any]]:
    """A bucket's data set. Where it needs repeats, the audio data set that SimpleTuner would derive is written out."""
    if not audible:  # it stops on an empty audio data set
        return [video]
    if audible >= batch_size:
        return [video | {"audio": audio}]
    name = f"{video['id']}_audio"
    settings = {"source_from_video": True, "sample_rate": 16000, "channels": 2, "bucket_strategy": "duration"}
    derived = {
        "id": name,
        "type": "local",
        "dataset_type": "audio",
        "instance_data_dir": video["instance_data_dir"],
        "source_dataset_id": video["id"],
        "cache_dir_vae": str(Path(video["cache_dir_vae"]).parent / "audio" / name),
        "probability": 0.0,
        "repeats": _repeats(audible, batch_size),
        "audio": settings | {key: value for key, value in audio.items() if key != "auto_split"},
    }
    return [video | {"audio": audio, "s2v_datasets": [name]}, derived]


def _has_audio(out: Destination, name: str) -> bool:
    try:
        with out.storage.fs.open(out.storage.path(name)) as file, av.open(file, "r", format="mp4") as video:
            return bool(video.streams.audio)
    except av.FFmpegError:  # a file that a person has added
        return False


TRAINER = Trainer(
    "simpletuner",
    (replace(WAN, frame_step=8, size_step_px=32), *(replace(model, size_step_px=64) for model in _ALIGNED_TO_64)),
    configure,
    'set data_backend_config to "{folder}/multidatabackend.json" in SimpleTuner\'s configuration, and '
    "enable_multiprocessing to true, without which it can skip clips; then train",
    batch_size=_BATCH_SIZE,
    full_buckets=True,
)
