"""`clipmill train preview`: a page with the first samples of each stage, as the loader delivers them."""

import base64
import io
import itertools
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any

import jinja2
import numpy as np
import torch
from PIL import Image

from model._device import default_device
from model.data.dataset import ClipDataset
from model.data.decode import open_picture, whole_frame
from model.data.origins import note_in_datasets
from model.data.sample import TrainingSample, signed
from model.data.shards import MEDIA, member_of
from model.training._checks import checked_data
from model.training.family import Family, starting_point
from model.training.reports.metrics import with_progress
from model.training.run import shards_to_update
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.stage_data.updates import update_shards
from model.training.validation import psnr

_LOSSLESS_UP_TO_PX = 256 * 256  # larger frames are JPEGs, or a page would have hundreds of megabytes
_SOURCE_SIDE_PX = 240


def preview(config: TrainConfig, output: Path, *, samples: int) -> Path:
    """Write the page, with so many samples of each stage.

    Raises:
        ConfigError, DataError: as `validate`.
    """
    update_shards(shards_to_update(config))
    previous: Family | None = None
    stages: list[dict[str, Any]] = []
    for stage in config.stages:
        try:
            model = starting_point(config, stage, previous)
        except ValueError as error:
            raise ConfigError(f"stage {stage.name}: {error}") from error
        data = checked_data(config, stage, model)
        model.adapt_to(data)
        compute = config.compute
        encoder = model.encoder(stage, data.streams, default_device(), compute)
        places = list(itertools.islice(itertools.product(range(stage.steps), range(stage.global_batch)), samples))
        shown = (_shown(data.dataset, where, model, encoder, compute.encode_chunk) for where in places)
        cards = list(with_progress(shown, len(places), f"samples of {stage.name}"))
        stages.append({"stage": stage, "notes": [data.summary, data.advice, *data.warnings], "samples": cards})
        if stage.lora is None:
            previous = model
    page = jinja2.Template((files("model") / "training/tools/preview.html.j2").read_text("utf-8"), autoescape=True)
    output.parent.mkdir(parents=True, exist_ok=True)
    note_in_datasets((card["sample"].shard for each in stages for card in each["samples"]), str(output), "preview")
    output.write_text(page.render(stages=stages, family=config.model.family), encoding="utf-8")
    return output


def _shown(dataset: ClipDataset, where: tuple[int, int], model: Family, encoder: Any, chunk: int) -> dict[str, Any]:
    """What the page has of a sample."""
    sample = dataset[where]
    frames = sample.frames if sample.frames is not None else sample.ends
    assert frames is not None
    card = {
        "sample": sample,
        "caption": model.split_caption(sample.caption, model.caption_tokens),
        "step": where[0] + 1,
        "height": frames.shape[1],
        "width": frames.shape[2],
        "conditions": model.conditions(sample, encoder),
        "source": _source(dataset, where, sample),
        "frames": list(_images(frames)),
        "mask": [] if sample.mask is None else list(_images(sample.mask.astype(np.uint8) * 255)),
    }
    if (decoded := model.reconstruct(sample, encoder, chunk)) is not None:
        compared = len(decoded) if sample.mean is None else 1
        card["decoded"] = list(_images(((decoded + 1) * 127.5).round().byte().permute(0, 2, 3, 1).numpy()))
        card["psnr"] = psnr(decoded[:compared], signed(torch.from_numpy(frames[:compared])))
    return card


def _source(dataset: ClipDataset, where: tuple[int, int], sample: TrainingSample) -> str | None:
    """All of the sample's first frame; None for latents, which do not have it."""
    source, number = next(itertools.islice(dataset.candidates(*where), len(sample.replaced), None))
    row = source.table.row(number)
    if MEDIA[row["media"]] == "latents":
        return None
    data = member_of(sample.shard, row, "media")
    is_image = MEDIA[row["media"]] == "image"
    image = open_picture(io.BytesIO(data)) if is_image else Image.fromarray(whole_frame(data, sample.first_s))
    image.thumbnail((_SOURCE_SIDE_PX, _SOURCE_SIDE_PX))
    return next(_images(np.asarray(image)[None]))


def _images(frames: np.ndarray) -> Iterator[str]:
    """Each frame as a data URL."""
    kind = "png" if frames.shape[1] * frames.shape[2] <= _LOSSLESS_UP_TO_PX else "jpeg"
    for frame in frames:
        file = io.BytesIO()
        Image.fromarray(frame).save(file, kind, quality=90, subsampling=0)
        yield f"data:image/{kind};base64,{base64.b64encode(file.getvalue()).decode()}"
