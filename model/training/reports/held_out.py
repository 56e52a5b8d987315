"""The loss on clips that are not trained on.

Clips, frames, crops, noise and noise levels are functions of a clip's key alone: not of the seed, the stage's name, the
step or the ranks. So two results differ only by the weights. Each clip gets one noise level in each quarter of the
stage's distribution, which makes the mean an estimate of the training loss without dropout.
"""

import hashlib
import logging
import math
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.distributed as dist

from model.data.dataset import ClipDataset, Source
from model.data.order import Purpose, Streams, ordinal_of
from model.data.sample import TrainingSample
from model.data.selection import Selection
from model.data.shards import DataError, SampleError
from model.training._groups import Ranks
from model.training.family import as_family
from model.training.reports.metrics import SigmaBuckets, with_progress
from model.training.run_file.config import ComputeConfig, StageConfig
from model.training.step.encoding import sigma_at
from model.training.step.sharding import evaluating

log = logging.getLogger("clipmill.train")
BANDS = 4
STREAMS = Streams(0, "held out")
_EDGE = 1e-6  # of the distribution, where sigma would be 0


class Losses(NamedTuple):
    """Of each clip at each noise level, (clips, BANDS) each."""

    values: np.ndarray
    sigmas: np.ndarray

    def by_name(self, stage: StageConfig) -> dict[str, float]:
        """The mean as `loss`, and that of each band as `sigma_LOW_HIGH`."""
        bands = SigmaBuckets(stage.p_mean, stage.p_std, BANDS)
        bands.add(self.sigmas.ravel().tolist(), self.values.ravel().tolist())
        return {"loss": float(self.values.mean())} | {k.removeprefix("loss/"): v for k, v in bands.means().items()}


def fixed_reader(dataset: ClipDataset) -> ClipDataset:
    """What reads held-out clips for the stage of this dataset."""
    return dataset.with_draws(STREAMS, random_crop=False)


def source_of(clips: Selection, sample: int) -> Source:
    """The table and the shape in which a selected clip is read."""
    return Source(clips.bucket_of(sample), clips.table)


def spread_over(clips: Selection, count: int) -> list[int]:
    """The numbers of at most `count` of the clips, at even distances."""
    count = min(count, len(clips))
    return [clips[place * len(clips) // count] for place in range(count)]


def read_held_out(
    dataset: ClipDataset, clips: Selection, numbers: Iterable[int]
) -> Iterator[tuple[int, TrainingSample]]:
    """Those of these clips that can be decoded, each with its number. Raises ShardError."""
    reader = fixed_reader(dataset)
    for number in numbers:
        try:
            yield number, reader.read(source_of(clips, number), number, ordinal_of(clips.table.row(number)["key"]))
        except SampleError as error:
            log.warning("left out of the held-out loss: %s", error)


class HeldOutLoss:
    """`held_out()` -> Losses of the model's present weights. All ranks build one together and call it together.

    Attributes:
        numbers: the clips that it is measured on, as samples of their table.
        fingerprint: changes with them.

    Raises:
        DataError: none of the clips can be decoded.
    """

    def __init__(
        self,
        model: Any,
        stage: StageConfig,
        dataset: ClipDataset,
        clips: Selection,
        *,
        count: int,
        compute: ComputeConfig,
        ranks: Ranks,
    ) -> None:
        self._family, self._stage, self._ranks, self._at_once = as_family(model), stage, ranks, compute.micro_batch
        without_dropout = replace(stage, drop_context=0.0, drop_concat=0.0)
        self._encoder = self._family.encoder(without_dropout, STREAMS, ranks.device, compute)

        def encoded(numbers: Iterable[int]) -> dict[int, TrainingSample]:
            with torch.compiler.set_stance("force_eager"):  # other shapes than in training
                read = read_held_out(dataset, clips, numbers)
                return {number: self._encoder.as_latents(clip) for number, clip in read}

        read = encoded(spread_over(clips, count)[ranks.rank :: ranks.world])
        self.numbers: list[int] = sorted(number for part in self._gathered(list(read)) for number in part)
        if not self.numbers:
            raise DataError(f"{clips.table.urls[0]}: none of the held-out clips can be decoded")
        # A sharded network runs on all ranks in step, so each takes as many clips, some a second time.
        turns = math.ceil(len(self.numbers) / ranks.world)
        mine = [self.numbers[(turn * ranks.world + ranks.rank) % len(self.numbers)] for turn in range(turns)]
        read |= encoded(set(mine) - set(read))
        self._samples = [read[number] for number in mine]
        rows = (clips.table.row(number) for number in self.numbers)
        self.fingerprint = hashlib.sha256(repr([(r["key"], r["media_size"]) for r in rows]).encode()).hexdigest()[:16]

    def __call__(self) -> Losses:
        with evaluating(self._family.network):
            mine = list(with_progress(map(self._of_clip, self._samples), len(self._samples), "held-out clips"))
        by_turn = np.stack(self._gathered(np.array(mine)), axis=1)  # turn, rank, loss or sigma, band
        values, sigmas = by_turn.reshape(-1, 2, BANDS)[: len(self.numbers)].transpose(1, 0, 2)
        return Losses(values, sigmas)

    def _of_clip(self, sample: TrainingSample) -> tuple[list[float], list[float]]:
        """Its loss and its sigma in each band."""
        versions = [replace(sample, ordinal=sample.ordinal * BANDS + band) for band in range(BANDS)]
        sigmas = [self._sigma(band, version) for band, version in enumerate(versions)]
        losses = []
        for start in range(0, BANDS, self._at_once):
            batch = self._encoder(versions[start : start + self._at_once])
            sigma = torch.tensor(sigmas[start : start + self._at_once]).to(batch.sigma)
            losses += self._family.losses(replace(batch, sigma=sigma)).tolist()
        return losses, sigmas

    def _sigma(self, band: int, sample: TrainingSample) -> float:
        quantile = (band + STREAMS.draws(Purpose.SIGMA, sample.ordinal).uniform(_EDGE, 1 - _EDGE)) / BANDS
        return sigma_at(quantile, self._stage, self._family.expert_sigmas)

    def _gathered(self, mine: Any) -> list[Any]:
        everyone: list[Any] = [None] * self._ranks.world
        dist.all_gather_object(everyone, mine, group=self._ranks.control)
        return everyone
