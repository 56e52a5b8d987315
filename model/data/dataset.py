"""The PyTorch dataset: it decodes the clip at a `place` of a step's global batch into a training sample.

Its random choices depend only on the seed and the sample's `ordinal`, its number in the stage: see randomness.py.
"""

import copy
import itertools
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from torch.utils.data import Dataset

from curation.clips.mask import MASK, Mask, parse_mask
from curation.dataset.shard_summary import CAPTION_COLUMNS
from curation.dataset.trigger_word import model_text
from model.data.buckets import Bucket
from model.data.decode import CannotRead, read_clip, read_image
from model.data.latents import read_latents
from model.data.order import Batch, BatchPlan, Purpose, Streams
from model.data.sample import TrainingSample
from model.data.shards import MEDIA, SampleError, member_of, plain_caption
from model.data.table import SampleTable

MAX_REPLACEMENTS = 8


@dataclass(frozen=True)
class Source:
    """The samples behind one bucket."""

    bucket: Bucket
    table: SampleTable


class ClipDataset(Dataset[TrainingSample]):
    """`dataset[(step, place)]` -> TrainingSample. Reads and decodes; holds no state that changes results."""

    def __init__(
        self,
        sources: list[Source],
        plan: BatchPlan,
        streams: Streams,
        *,
        rates_fps: tuple[float, float],
        random_crop: bool,
        caption_weights: Mapping[str, float],
        replace_bad: bool = False,
        whole_clips: bool = False,
        near_keyframes: bool = False,
        accurate_colors: bool = True,
        resample: bool = False,
        trigger_word: str = "",
        trigger_alone: bool = False,
    ) -> None:
        self.sources, self.plan, self.streams = sources, plan, streams
        self._rates_fps, self._random_crop = rates_fps, random_crop
        self._caption_weights, self._replace_bad = dict(caption_weights), replace_bad
        self._whole_clips, self._near_keyframes = whole_clips, near_keyframes
        self.accurate_colors, self.resample = accurate_colors, resample
        self._trigger_word = " ".join(trigger_word.split())
        self.only_caption = self._trigger_word if trigger_alone else ""
        self._batch: Batch | None = None

    def __getitem__(self, where: tuple[int, int]) -> TrainingSample:
        step, place = where
        place %= self.plan.global_batch  # padding repeats a sample of its step
        return self.read_first(self.candidates(step, place), step * self.plan.global_batch + place)

    def candidates(self, step: int, place: int) -> Iterator[tuple[Source, int]]:
        """The sample of a place in a step, and then without end those that replace it."""
        if self._batch is None or self._batch.step != step:
            self._batch = self.plan[step]
        batch = self._batch
        source, order = self.sources[batch.bucket], self.plan.orders[batch.bucket]
        yield source, int(batch.samples[place])
        position = int(self.streams.draws(Purpose.REPLACEMENT, int(batch.ordinals[place])).integers(len(order)))
        for tries in itertools.count(1):
            yield source, order[position + tries]

    def with_draws(self, streams: Streams, *, random_crop: bool) -> ClipDataset:
        """A reader of the same kind of samples with other random numbers."""
        other = copy.copy(self)
        other.streams, other._random_crop = streams, random_crop
        return other

    def read_first(self, candidates: Iterator[tuple[Source, int]], ordinal: int) -> TrainingSample:
        """The first of endless candidates (source, sample's number) that can be decoded, with the draws of `ordinal`.

        Raises:
            SampleError: it cannot be decoded, and bad samples are not replaced; or too many in turn cannot.
            ShardError: see `read`.
        """
        replaced: list[str] = []
        while True:
            source, number = next(candidates)
            try:
                sample = self.read(source, number, ordinal)
                sample.replaced = tuple(replaced)
                return sample
            except SampleError as error:
                if not self._replace_bad or len(replaced) >= MAX_REPLACEMENTS:
                    raise
                replaced.append(str(error))

    def read(self, source: Source, number: int, ordinal: int) -> TrainingSample:
        """Sample `number` of a source, with the draws of `ordinal`.

        Raises:
            SampleError: it cannot be decoded.
            ShardError: its shard is not what was indexed.
        """
        row: dict[str, Any] = source.table.row(number)
        url, key, bucket = source.table.urls[source.table.shard_of(number)], row["key"], source.bucket
        data = member_of(url, row, "media")
        meta = _meta(url, row)
        crop = self.streams.draws(Purpose.CROP, ordinal) if self._random_crop else None
        sample = TrainingSample(
            ordinal, key, url, 1.0, _number(row["motion"]), self._caption(url, row, meta, ordinal),
            _number(row["elevation_deg"]), None, meta=meta, bucket=bucket,
        )  # fmt: skip
        kind = MEDIA[row["media"]]
        size = (bucket.height, bucket.width)
        try:
            if kind == "latents":
                return read_latents(data, sample, bucket)
            if kind == "image":
                taken = read_image(data, size, crop=crop, mask=_mask(meta), accurate=self.accurate_colors)
            else:
                draws = self.streams.draws(Purpose.FRAMES, ordinal)
                taken = read_clip(
                    data, bucket.frames, size, rates_fps=self._rates_fps, choose=draws, crop=crop,
                    whole=self._whole_clips, mask=_mask(meta), near_keyframes=self._near_keyframes,
                    accurate=self.accurate_colors, resample=self.resample,
                )  # fmt: skip
        except CannotRead as error:
            raise SampleError(f"sample {row.get('file') or key} of {url}: {error}") from error  # a photo has a file
        sample.frames, sample.fps = taken.pixels, max(1.0, taken.fps)
        sample.mask, sample.first_s, sample.crop = taken.mask, taken.first_s, taken.crop
        start_s = meta.get("start_s")  # other tools' shards may lack it
        if isinstance(start_s, int | float) and taken.times_s is not None:
            sample.source_times_s = start_s + taken.times_s
        return sample

    def possible_captions(self, url: str, row: dict[str, Any]) -> list[str]:
        """Return every caption that the sample with this row in a shard's index can get. Raises ShardError."""
        texts, weights = self._captions(url, row, _meta(url, row))
        return [text for text, weight in zip(texts, weights, strict=True) if weight]

    def _caption(self, url: str, row: dict[str, Any], meta: dict[str, Any], ordinal: int) -> str:
        """Draw one of the sample's captions."""
        texts, weights = self._captions(url, row, meta)
        ends = np.cumsum(weights / weights.sum())
        draw = self.streams.draws(Purpose.CAPTION, ordinal).random()
        return texts[min(int(np.searchsorted(ends, draw, side="right")), len(texts) - 1)]

    def _captions(self, url: str, row: dict[str, Any], meta: dict[str, Any]) -> tuple[list[str], np.ndarray]:
        """Return the sample's captions with the trigger word, and their weights.

        They are those of each kind that it has; else its .txt, or the `caption` in its json.
        """
        if self.only_caption:
            return [self.only_caption], np.ones(1)
        there = [role for role in row["captions"] or [] if role in CAPTION_COLUMNS]
        if there and meta:
            texts = [str(meta[CAPTION_COLUMNS[role]]) for role in there]
            weights = np.array([self._caption_weights.get(role, 0.0) for role in there])
        else:
            txt = member_of(url, row, "txt") if row["captions"] and row["txt_offset"] is not None else b""
            texts = [txt.decode("utf-8", errors="replace").strip() or (plain_caption(meta) if row["captions"] else "")]
            weights = np.ones(1)
        texts = [model_text(text, self._trigger_word) for text in texts]
        return texts, weights if weights.any() else np.ones(len(texts))


def _meta(url: str, row: dict[str, Any]) -> dict[str, Any]:
    return {} if row["json_offset"] is None else dict(json.loads(member_of(url, row, "json")))


def _mask(meta: dict[str, Any]) -> Mask:
    try:
        return parse_mask(meta.get(MASK))
    except ValueError as error:
        raise CannotRead(f"in its json, {error}") from None


def _number(value: float | None) -> float:
    return float("nan") if value is None else float(value)
