"""Videos sampled while training goes on, from the averaged weights, beside the clips they should resemble.

A clip is taken at the size of its aspect-ratio bucket. Every rank samples its own clips with the same number of
evaluations, so that a sharded network runs on all of them in step. Written as video, one file per clip: left the clip,
right the sample. A JSON file of the same name has its prompt.
"""

from __future__ import annotations

import itertools
import json
import logging
import math
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor

from curation.dataset.storage import Storage
from curation.moved import former
from curation.runs.files import SAMPLES
from curation.runs.videos import delete_files_showing
from model.data._splits import held_out_folders
from model.data.dataset import ClipDataset, Source
from model.data.origins import removed_clips
from model.data.sample import TrainingSample, signed
from model.data.selection import Selection, select
from model.data.shards import DataError
from model.data.table import SampleTable
from model.errors import SamplingError
from model.training._output import log_folder
from model.training.output_lock import check_current
from model.training.reports.held_out import source_of
from model.training.run_file.config import DataConfig, StageConfig, data_of
from model.training.stage import StageTrainer
from model.training.stage_data.samples import StageData, wanted_of
from model.training.step.sharding import evaluating
from model.video_io import VideoFileError, write_video

__getattr__ = former(__name__, "model.families.svd.sampling")
log = logging.getLogger("clipmill.train")


def validation_clips(data: DataConfig, stage: StageConfig, trained: Selection, *, motion: bool = True) -> Selection:
    """The clips that can be sampled: their own shards, else the validation split of the export, else those that are
    trained on. `motion`: as for `wanted_of`.

    Raises:
        DataError: a shard cannot be used, or no clip suits the stage.
    """
    data = data_of(data, stage)
    wanted = wanted_of(stage, motion=motion, resample=trained.wanted.resample)
    choose = partial(select, wanted=wanted, sizes=trained.sizes)
    if data.validation:
        return choose(SampleTable.open(data.validation))
    if held_out := held_out_folders(pattern for each in data.sets for pattern in each.shards):
        table = SampleTable.open(held_out)
        with suppress(DataError):  # a small split may have no clip for a stage that wants one camera motion
            return choose(table)
    return trained


def clips_to_sample(data: DataConfig, stage: StageConfig, of_stage: StageData) -> Selection:
    """Those of the held-out loss, else `validation_clips`."""
    if of_stage.config is not None:
        data, stage = of_stage.config, replace(stage, data=None)
    return of_stage.held_out or validation_clips(data, stage, of_stage.selection, motion=of_stage.needs_motion)


def read_to_sample(reader: ClipDataset, clips: Selection, count: int, rank: int, world: int) -> list[TrainingSample]:
    """A rank's part of `count` clips; at least one. Raises DataError."""

    def from_(place: int) -> Iterator[tuple[Source, int]]:
        for at in itertools.count(place):
            sample = clips[at % len(clips)]
            yield source_of(clips, sample), sample

    each = max(1, math.ceil(count / world))
    # Ordinals of training samples are far below 2**62.
    samples = [reader.read_first(from_(place), 2**62 + place) for place in range(rank * each, (rank + 1) * each)]
    for sample in samples:
        if sample.bucket and sample.bucket.image and clips.wanted.frames > 1:  # a photo has no rate for its video
            sample.fps = sum(clips.wanted.rates_fps) / 2
    return samples


def _at_length_of(sample: TrainingSample, stage: StageConfig) -> StageConfig:
    """Return the stage with the frames of a clip's bucket. A photo gets a video of the longest."""
    return replace(stage, frames=sample.bucket.frames) if sample.bucket and not sample.bucket.image else stage


class Validation:
    """`validation(step)` -> metrics, and videos in the stage's folder."""

    def __init__(self, trainer: StageTrainer) -> None:
        self.trainer = trainer
        data, ranks = trainer.data, trainer.ranks
        chosen = clips_to_sample(trainer.config.data, trainer.stage, data)
        if chosen is data.selection and ranks.rank == 0:
            log.warning(
                "validating on training clips: no held-out clip suits this stage (see the rule validation_split)"
            )
        count = trainer.config.saving.validation_clips
        self.samples = read_to_sample(data.dataset, chosen, count, ranks.rank, ranks.world)
        for message in (said for sample in self.samples for said in sample.replaced):
            log.warning("replaced: %s", message)

    def __call__(self, step: int) -> dict[str, float]:
        """Sample every clip; returns mean PSNR of samples, and of the first frame repeated, against the clips."""
        trainer = self.trainer
        averaged = trainer.ema.swapped_in() if trainer.ema is not None else nullcontext()
        scores = []
        with log_folder(trainer.folder / SAMPLES) as folder, averaged, evaluating(trainer.family.network):
            for sample in self.samples:
                try:
                    stage = _at_length_of(sample, trainer.stage)
                    made = trainer.family.sample(stage, sample, trainer.config, trainer.ranks.device)
                except SamplingError as error:  # its advice is for sampling alone
                    raise SamplingError(
                        f"step {step} of {trainer.stage.name} cannot be sampled for validation: {error}. "
                        "`saving: {validate_every: 0}` trains without"
                    ) from error
                if made is None:
                    continue
                truth = self._truth(sample)
                if truth is not None and len(truth) > 1 and trainer.stage.task != "text_to_video":
                    scores.append([psnr(made, truth), psnr(truth[:1].expand_as(truth), truth)])
                picture = made if truth is None else torch.cat([truth.expand(len(made), -1, -1, -1), made], dim=-1)
                key = sample.key[-24:].replace("/", "-")  # a key may name folders of its shard
                name = f"step-{step:08d}-{key}-{sample.ordinal - 2**62}.mp4"
                prompt = sample.caption if trainer.stage.task == "text_to_video" else None
                about = {"clip": sample.key, "prompt": prompt, "is_beside_clip": truth is not None}
                check_current()
                try:
                    (folder / name).with_suffix(".json").write_text(json.dumps(about) + "\n")
                    write_video(picture, folder / name, fps=max(1.0, sample.fps))
                except (VideoFileError, OSError) as error:  # a full disk does not end the run through its samples
                    log.error("%s", error)
        self._delete_removed()
        everyone: list[Any] = [None] * trainer.ranks.world
        dist.all_gather_object(everyone, scores, group=trainer.ranks.control)
        table = np.array([pair for part in everyone for pair in part])
        if not len(table):
            return {}
        return {
            "validation/psnr": float(table[:, 0].mean()),
            "validation/psnr_of_first_frame": float(table[:, 1].mean()),
        }

    def _delete_removed(self) -> None:
        """Delete the videos of clips that `clipmill remove` has taken out since they were read."""
        try:
            removed = removed_clips(sample.shard for sample in self.samples)
            if own := removed.intersection(sample.key for sample in self.samples):
                delete_files_showing(Storage(str(self.trainer.folder)), own)
        except OSError as error:
            log.error("the validation videos were not checked for removed clips: %s", error)

    def _truth(self, sample: TrainingSample) -> Tensor | None:
        return None if sample.frames is None else signed(torch.from_numpy(sample.frames))


def psnr(made: Tensor, truth: Tensor) -> float:
    """Peak signal-to-noise ratio in dB of frames on [-1, 1], over all of them."""
    error = float(((made.clamp(-1, 1) - truth) / 2).square().mean())
    return 99.0 if error == 0 else -10 * math.log10(error)
