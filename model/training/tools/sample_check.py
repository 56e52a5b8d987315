"""Read the clips of a stage, or a sample of them, so that none stops it later."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import numpy as np

from curation.machine import cpu_count
from curation.plural import plural
from model.data.dataset import MAX_REPLACEMENTS, ClipDataset, Source
from model.data.decode import CannotRead, check_clip
from model.data.order import EpochOrder, MixedOrder
from model.data.shards import MEDIA, DataError, SampleError, member_of
from model.training.family import family_class
from model.training.reports.held_out import read_held_out, spread_over
from model.training.reports.metrics import with_progress
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.stage_data.samples import StageData
from model.training.validation import clips_to_sample, read_to_sample

_AT_ONCE = 256  # samples that wait for a thread
SAMPLE_CLIPS = 256
"""Of each stage by default. A fault in 2 % of the clips is found in 99 of 100 checks."""
_NAMED = 3  # bad samples in a message


class SampleCheck:
    """Checks the stages of one run. A clip that several of them use is decoded whole only once.

    Attributes:
        cut_captions: the samples of the last stage whose caption is longer than its text encoder reads.
        checked: how many samples of the last stage were read.
    """

    def __init__(self, config: TrainConfig, ranks: int, most: int | None = None) -> None:
        """`most`: about how many samples of a stage to read; None for all."""
        self._most, self.checked = most, 0
        self.cut_captions = set[tuple[str, str]]()
        self._tokens: int | None = None
        self._config, self._ranks = config, ranks
        self._split_caption = family_class(config.model.family).split_caption
        self._sound = set[tuple[str, int]]()

    def __call__(self, stage: StageConfig, data: StageData, tokens: int | None = None) -> int:
        """Returns the number of samples that will be replaced. `tokens`: how many of a caption are read, if any.

        Raises:
            DataError: the stage would stop at a shard or a sample.
        """
        self.cut_captions, self._tokens = set(), tokens
        dataset, saving = data.dataset, self._config.saving
        total = sum(map(len, dataset.plan.orders))
        chosen = [self._chosen(order, total) for order in dataset.plan.orders]
        self.checked = sum(map(len, chosen))
        found = with_progress(self._read(dataset, chosen), self.checked, f"clips of {stage.name} (--quick reads none)")
        bad = {where: message for where, message in found if message}
        named = "; ".join(itertools.islice(dict.fromkeys(bad.values()), _NAMED))
        if bad and data_of(self._config.data, stage).bad_sample == "stop":
            raise DataError(
                f"{plural(len(bad), 'sample')} cannot be read: {named}. `data.bad_sample: replace` trains without them"
            )
        for step, place in itertools.product(
            range(stage.steps if bad and self.checked == total else 0), range(stage.global_batch)
        ):
            tried = itertools.islice(dataset.candidates(step, place), 1 + MAX_REPLACEMENTS)
            if all((id(source), number) in bad for source, number in tried):
                samples = plural(total, "sample")
                raise DataError(f"{len(bad)} of {samples} cannot be read, too many to replace: {named}")
        if saving.validate_every:
            clips = clips_to_sample(self._config.data, stage, data)
            for rank in range(self._ranks):
                read_to_sample(dataset, clips, saving.validation_clips, rank, self._ranks)
        if data.held_out and saving.held_out_interval:
            numbers = spread_over(data.held_out, saving.held_out_clips)
            if not sum(1 for _ in read_held_out(dataset, data.held_out, numbers)):
                raise DataError(f"{data.held_out.table.urls[0]}: none of the held-out clips can be decoded")
        return len(bad)

    def _chosen(self, order: EpochOrder | MixedOrder, total: int) -> np.ndarray:
        """Return the samples to read of one bucket, in proportion to its part of `total`."""
        if self._most is None or total <= self._most:
            return order.samples
        return order.spread(math.ceil(self._most * len(order) / total))

    def _read(self, dataset: ClipDataset, chosen: list[np.ndarray]) -> Iterator[tuple[tuple[int, int], str]]:
        """Each chosen sample, as its source's id and its number, with what is wrong with it or an empty text."""
        with ThreadPoolExecutor(cpu_count()) as pool:
            for source, samples in zip(dataset.sources, chosen, strict=True):
                for start in range(0, len(samples), _AT_ONCE):
                    numbers = samples[start : start + _AT_ONCE].tolist()
                    faults = pool.map(self._fault, itertools.repeat(dataset), itertools.repeat(source), numbers)
                    yield from zip(((id(source), number) for number in numbers), faults, strict=True)

    def _fault(self, dataset: ClipDataset, source: Source, number: int) -> str:
        row, url = source.table.row(number), source.table.urls[source.table.shard_of(number)]
        try:
            caption = dataset.read(source, number, number).caption
            if self._tokens and self._split_caption(caption, self._tokens)[1]:
                self.cut_captions.add((url, row["key"]))
            if row["txt_offset"] is not None:
                member_of(url, row, "txt")
            if MEDIA[row["media"]] == "video" and (url, row["media_offset"]) not in self._sound:
                check_clip(member_of(url, row, "media"))
                self._sound.add((url, row["media_offset"]))
        except SampleError as error:
            return str(error)
        except CannotRead as error:
            return f"sample {row['key']} of {url}: {error}"
        return ""
