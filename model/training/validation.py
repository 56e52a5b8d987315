"""Videos sampled while training goes on, from the averaged weights, beside the clips they should resemble.

A clip is taken at the size of its aspect-ratio bucket. Every rank samples its own clips with the same number of
evaluations, so that a sharded network runs on all of them in step. Written as video, one file per clip: left the clip,
right the sample. A JSON file of the same name has its prompt, its seed, and the command that makes it again. The user's
own prompts and images replace the clips.

An error here costs no training: it is reported, and the stage resumes from the same step.
"""

import itertools
import json
import logging
import math
import os
import shlex
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor

from curation.dataset.trigger_word import model_text
from curation.runs.files import SAMPLES, delete_files_showing, step_folder
from curation.storage.storage import Storage
from model.data._splits import held_out_folders
from model.data.buckets import nearest_size
from model.data.dataset import ClipDataset, Source
from model.data.origins import removed_clips
from model.data.sample import TrainingSample, signed
from model.data.selection import Selection, select
from model.data.shards import DataError
from model.data.table import SampleTable
from model.training._groups import warn_on_first_rank
from model.training._output import log_folder
from model.training.checkpoints.manifest import path_of
from model.training.family import VALIDATION_SEED
from model.training.launch.failures import ValidationFailed, describe, is_expected, is_from_another_rank
from model.training.output_lock import Replaced, check_current
from model.training.reports.held_out import source_of
from model.training.run_file.config import DataConfig, SavingConfig, StageConfig, data_of
from model.training.stage import StageTrainer
from model.training.stage_data.samples import StageData, wanted_of
from model.training.step.sharding import evaluating
from model.video_io import VideoFileError, image_size, read_image, to_bytes, write_image, write_video

log = logging.getLogger("clipmill.train")
_FIRST_ORDINAL = 2**62  # those of training samples are far below
_OWN_KEY = "prompt"  # in place of a clip's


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
    places = range(rank * each, (rank + 1) * each)
    samples = [reader.read_first(from_(place), _FIRST_ORDINAL + place) for place in places]
    for sample in samples:
        if sample.bucket and sample.bucket.image and clips.wanted.frames > 1:  # a photo has no rate for its video
            sample.fps = sum(clips.wanted.rates_fps) / 2
    return samples


def own_prompts(saving: SavingConfig, stage: StageConfig) -> list[str]:
    """Return the user's prompts for a stage. For images without any, that is the trigger word."""
    prompts = saving.validation_prompts
    if not prompts and _own_images(saving, stage):
        prompts = ("",)
    return [model_text(prompt, stage.trigger_word) for prompt in prompts]


def own_samples(saving: SavingConfig, stage: StageConfig, data: StageData) -> list[TrainingSample]:
    """Return the user's prompts and images as samples. Without images, the frames are black. Raises DataError."""
    prompts, sizes, frames = own_prompts(saving, stage), data.selection.sizes, []
    for path in _own_images(saving, stage):
        try:
            width, height = image_size(path)
            height, width = sizes[nearest_size(np.array([width]), np.array([height]), sizes)[0]]
            frames.append(to_bytes(read_image(path, (width, height))))
        except VideoFileError as error:
            raise DataError(f"saving.validation_images: {error}") from error
    frames = frames or [np.zeros((1, stage.height, stage.width, 3), np.uint8)]
    samples = []
    for place in range(max(len(prompts), len(frames)) if prompts else 0):
        prompt, ends = prompts[place % len(prompts)], frames[place % len(frames)][[0, 0]]
        fps = sum(stage.fps) / 2
        samples.append(
            TrainingSample(_FIRST_ORDINAL + place, _OWN_KEY, "", fps, math.nan, prompt, 0.0, None, ends=ends)
        )
    return samples


def _own_images(saving: SavingConfig, stage: StageConfig) -> tuple[str, ...]:
    return saving.validation_images if stage.task == "image_to_video" else ()


def _at_length_of(sample: TrainingSample, stage: StageConfig) -> StageConfig:
    """Return the stage with the frames of a clip's bucket. A photo gets a video of the longest."""
    return replace(stage, frames=sample.bucket.frames) if sample.bucket and not sample.bucket.image else stage


class Validation:
    """`validation(step)` -> metrics, and videos in the stage's folder."""

    def __init__(self, trainer: StageTrainer) -> None:
        self.trainer = trainer
        self._unwritten: list[str] = []
        saving, stage, ranks = trainer.config.saving, trainer.stage, trainer.ranks
        if not trainer.family.reads_captions(stage):
            saving = replace(saving, validation_prompts=())
        own = own_samples(saving, stage, trainer.data)
        self._wanted = len(own) or math.inf  # a rank beyond the user's own only keeps step with the others
        if own and (stage.task == "text_to_video" or _own_images(saving, stage)):
            each = math.ceil(len(own) / ranks.world)
            places = range(ranks.rank * each, (ranks.rank + 1) * each)
            self.samples = [replace(own[place % len(own)], ordinal=_FIRST_ORDINAL + place) for place in places]
            return
        self.samples = self._read_clips(len(own) or saving.validation_clips)
        for sample in self.samples if own else ():  # own prompts for the clips' first frames
            sample.caption = own[_place(sample) % len(own)].caption

    def _read_clips(self, count: int) -> list[TrainingSample]:
        data, ranks = self.trainer.data, self.trainer.ranks
        chosen = clips_to_sample(self.trainer.config.data, self.trainer.stage, data)
        if chosen is data.selection and ranks.rank == 0:
            log.warning(
                "validating on training clips: no held-out clip suits this stage (see the rule validation_split)"
            )
        samples = read_to_sample(data.dataset, chosen, count, ranks.rank, ranks.world)
        for message in (said for sample in samples for said in sample.replaced):
            log.warning("replaced: %s", message)
        return samples

    def __call__(self, step: int) -> dict[str, float]:
        """Sample every clip; returns mean PSNR of samples, and of the first frame repeated, against the clips.

        Raises:
            ValidationFailed: on all ranks, if any has met an error. That has been reported.
        """
        trainer = self.trainer
        averaged = trainer.ema.swapped_in() if trainer.ema is not None else nullcontext()
        scores, failures = [], []
        with log_folder(trainer.folder / SAMPLES) as folder, averaged, evaluating(trainer.family.network):
            for sample in self.samples:
                try:
                    scores += self._sample(step, sample, folder)
                except Exception as error:  # the boundary of a validation video
                    if isinstance(error, Replaced) or is_from_another_rank(error):
                        raise
                    failures.append(self._report(step, sample, error, folder))
        self._delete_removed()
        warn_on_first_rank(self._unwritten, trainer.ranks)
        self._unwritten = []
        everyone: list[Any] = [None] * trainer.ranks.world
        dist.all_gather_object(everyone, (scores, failures), group=trainer.ranks.control)
        if failure := next((each for _, part in everyone for each in part), None):
            raise ValidationFailed(failure)
        table = np.array([pair for part, _ in everyone for pair in part])
        if not len(table):
            return {}
        return {
            "validation/psnr": float(table[:, 0].mean()),
            "validation/psnr_of_first_frame": float(table[:, 1].mean()),
        }

    def _sample(self, step: int, sample: TrainingSample, folder: Path) -> list[list[float]]:
        """Write one video. Returns its pair of scores, if it has a clip to be compared with."""
        trainer, stage = self.trainer, _at_length_of(sample, self.trainer.stage)
        made = trainer.family.sample(stage, sample, trainer.config, trainer.ranks.device)
        if made is None or _place(sample) >= self._wanted:
            return []
        truth = self._truth(sample)
        picture = made if truth is None else torch.cat([truth.expand(len(made), -1, -1, -1), made], dim=-1)
        key = sample.key[-24:].replace("/", "-")  # a key may name folders of its shard
        name = f"step-{step:08d}-{key}-{_place(sample)}.mp4"
        prompt = sample.caption if trainer.family.reads_captions(stage) else None
        about = {"clip": sample.key, "prompt": prompt, "is_beside_clip": truth is not None, "seed": VALIDATION_SEED}
        check_current()
        try:
            first_frame, pixels = (folder / name).with_suffix(".png"), sample.ends if truth is None else sample.frames
            if stage.task == "image_to_video" and pixels is not None:
                write_image(signed(torch.from_numpy(pixels[:1])), first_frame)
            if command := self._command(step, sample, made, first_frame):
                about["command"] = command
            (folder / name).with_suffix(".json").write_text(json.dumps(about) + "\n")
            write_video(picture, folder / name, fps=max(1.0, sample.fps))
        except (VideoFileError, OSError) as error:  # a full disk does not end the run through its samples
            self._unwritten.append(f"a validation video of step {step} could not be written: {error}")
        if truth is None or len(truth) == 1 or stage.task == "text_to_video":
            return []
        return [[psnr(made, truth), psnr(truth[:1].expand_as(truth), truth)]]

    def _command(self, step: int, sample: TrainingSample, made: Tensor, first_frame: Path) -> str | None:
        """Return the command that makes this video again, if `clipmill sample` can."""
        trainer, stage, config = self.trainer, self.trainer.stage, self.trainer.config
        of_family = trainer.family.sample_options(stage, sample, config)
        if of_family is None or not isinstance(trainer.folder, Path):
            return None
        folder = trainer.folder.absolute()
        options = ["--model", folder / step_folder(step) if stage.lora else path_of(folder / "checkpoints", step)]
        if stage.expert:  # as --model, the step would bring the other expert's newest LoRA
            options = ["--model", os.path.abspath(config.model.start), "--lora", folder / step_folder(step)]
        if trainer.family.reads_captions(stage):
            options += [f"--prompt={sample.caption}"]
        if stage.task == "image_to_video":
            options += ["--image", first_frame.absolute()]
        if stage.frames > 1:
            options += ["--frames", len(made)]
        options += ["--size", f"{made.shape[-1]}x{made.shape[-2]}", "--fps", max(1.0, sample.fps)]
        options += ["--steps", config.saving.validation_steps, "--seed", VALIDATION_SEED]
        options += ["--dtype", "bfloat16" if config.compute.precision == "bf16" else "float32"]
        return shlex.join(["clipmill", "sample", stage.task.replace("_", "-"), *map(str, options), *of_family])

    def _report(self, step: int, sample: TrainingSample, error: Exception, folder: Path) -> str:
        """Log the error with its place, and leave it for the run's page."""
        message = (
            f"step {step} of {self.trainer.stage.name} cannot be sampled for validation (video {_place(sample) + 1}): "
            f"{describe(error)}. `saving: {{validate_every: 0}}` trains without"
        )
        log.error("%s", message, exc_info=None if is_expected(error) else error)
        check_current()
        with suppress(OSError):
            (folder / f"step-{step:08d}.error.txt").write_text(message + "\n", encoding="utf-8")
        return message

    def _delete_removed(self) -> None:
        """Delete the videos of clips that `clipmill remove` has taken out since they were read."""
        try:
            removed = removed_clips(sample.shard for sample in self.samples if sample.shard)
            if own := removed.intersection(sample.key for sample in self.samples):
                delete_files_showing(Storage(str(self.trainer.folder)), own)
        except OSError as error:
            log.error("the validation videos were not checked for removed clips: %s", error)

    def _truth(self, sample: TrainingSample) -> Tensor | None:
        return None if sample.frames is None else signed(torch.from_numpy(sample.frames))


def _place(sample: TrainingSample) -> int:
    return sample.ordinal - _FIRST_ORDINAL


def psnr(made: Tensor, truth: Tensor) -> float:
    """Peak signal-to-noise ratio in dB of frames on [-1, 1], over all of them."""
    error = float(((made.clamp(-1, 1) - truth) / 2).square().mean())
    return 99.0 if error == 0 else -10 * math.log10(error)
