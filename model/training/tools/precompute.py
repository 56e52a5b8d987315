"""`clipmill train precompute`: a cache of latents, as shards of the same form as those of clips.

The latents of a clip are keyed by what they were made from. Repeating the command encodes the clips whose key is new,
renews the json and the caption of the others, and deletes what is gone. A clip stays in the shard that has it, and a
new one goes into the shard with the number of its own. A shard is replaced whole, and only if something in it changes.
"""

import hashlib
import json
import logging
import os
import uuid
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
import torch

from curation.clips.mask import MASK
from curation.dataset import shard_summary
from curation.dataset.copies import LATENTS_NOTE, clips_in_latents, note_copy
from curation.plural import agreeing, plural
from curation.precision import fast_dtype
from curation.storage.storage import Storage
from curation.storage.tars import TarWriter
from model._device import default_device
from model.data.dataset import ClipDataset
from model.data.latents import autoencoder_hash, latent_mask, pack_latents, posterior
from model.data.order import Streams, ordinal_of
from model.data.origins import datasets_of, latents_note
from model.data.overlap import CLIP_DIGEST, clip_digest, video_of
from model.data.sample import signed
from model.data.selection import Selection
from model.data.shards import (
    FULL_INDEX,
    DataError,
    SampleError,
    Shard,
    ShardError,
    folder_of,
    member_of,
    open_shard,
    scan_tar,
    write_index,
)
from model.training.family import Family, starting_point
from model.training.reports.held_out import fixed_reader, source_of
from model.training.reports.metrics import with_progress
from model.training.run_file.config import StageConfig, TrainConfig
from model.training.run_file.config_file import ConfigError, stage_called
from model.training.run_file.data_sources import redirected
from model.training.stage_data.latents_check import AUTOENCODER
from model.training.stage_data.samples import StageData, stage_data
from model.training.stage_data.stage_shards import held_out_shards
from model.training.stage_data.updates import patterns_of, update_shards
from model.training.step.encoding import frozen

log = logging.getLogger("clipmill.train")
_KEY = "latents_key"
_SHAPE = ("frames", "height", "width", "aspect_buckets")
_NUMBERED = "[0-9]" * 6 + "*.tar"


class _Clip(NamedTuple):
    """A sample of a selection."""

    key: str
    clips: Selection
    number: int


class _Cached(NamedTuple):
    """A sample in a shard of latents: its row in the index, its json and its caption."""

    row: dict[str, Any]
    meta: dict[str, Any]
    caption: bytes


class _Planned(NamedTuple):
    """What a clip's sample is to hold. `cached`: its latents, if they are there."""

    clip: _Clip
    meta: dict[str, Any]
    caption: bytes
    cached: _Cached | None


def precompute(config: TrainConfig, stage_name: str | None, output: str, *, rank: int = 0, world: int = 1) -> str:
    """Encode every clip that the stage can use, each at the size of its bucket; returns a sentence with counts.

    Its held-out clips go into `validation/` in the folder.

    Args:
        rank, world: which of `world` processes this is; each takes its own shards.

    Raises:
        ConfigError: no such stage, or the folder holds something else.
        DataError: a shard cannot be read.
    """
    config = _without_cache(config, output)
    update_shards(patterns_of(config))
    config = redirected(config)
    stage = config.stages[0] if stage_name is None else stage_called(config, stage_name)
    device = default_device(rank % max(1, torch.cuda.device_count()))
    model = starting_point(config, stage, None)
    if model.autoencoder is None:
        raise ConfigError(f"model.family: {config.model.family} has no autoencoder, so there is nothing to precompute")
    if isinstance(model.autoencoder, torch.nn.Module):
        model.autoencoder.to(device)
    held_out = held_out_shards(config)
    data = stage_data(
        config.data,
        stage,
        seed=config.seed,
        size_multiple=model.size_multiple,
        held_out=held_out,
        motion=model.needs_motion,
        resample=model.resamples,
    )
    if latents := data.table.shards_of_latents():
        shard = data.table.urls[latents[0]]
        raise DataError(f"{shard}: holds latents already; set data.shards to the shards of clips they were made of")
    for warning in data.warnings:
        log.warning("%s: %s", stage.name, warning)
    if len(data.selections) > 1:
        log.warning("%s: the sets of its mix go into one folder, which does not keep their weights", stage.name)
    folder = Path(output)
    _claim(folder, stage, data)
    cache = _Cache(config, stage, model, device, (rank, world))
    reader = data.dataset.with_draws(Streams(config.seed, "latents"), random_crop=stage.crop == "random")
    cache.update(folder, data.selections, reader, f"{config.seed} {stage.crop}")
    of_clips = [data.held_out] if data.held_out and not data.held_out.table.shards_of_latents() else []
    cache.update(folder / "validation", of_clips, fixed_reader(data.dataset), "held out")
    counts = cache.counts
    return (
        f"{plural(counts['encoded'], 'clip')} encoded into {folder}, "
        f"{counts['reused']} {agreeing(counts['reused'], 'were')} there already "
        f"({counts['renewed']} with another caption or json), {counts['deleted']} deleted, "
        f"{counts['failed']} could not be read"
    )


def _without_cache(config: TrainConfig, output: str) -> TrainConfig:
    """The run without the folder of latents, wherever it names that beside other shards."""
    cache = Path(output).resolve()

    def stripped(data: Any) -> Any:
        """A `data` of the run or of a stage, or a set of a mix."""
        changes: dict[str, Any] = {}
        for key in ("shards", "validation"):
            named = getattr(data, key, None) or ()
            if others := tuple(each for each in named if not Path(each).resolve().is_relative_to(cache)):
                changes[key] = others
        if getattr(data, "mix", None):
            changes["mix"] = tuple(map(stripped, data.mix))
        return replace(data, **changes)

    stages = tuple(replace(stage, data=stage.data and stripped(stage.data)) for stage in config.stages)
    return replace(config, data=stripped(config.data), stages=stages)


class _Cache:
    """Brings folders of latents up to date, and counts what it does."""

    def __init__(
        self,
        config: TrainConfig,
        stage: StageConfig,
        family: Family,
        device: torch.device,
        rank_and_world: tuple[int, int],
    ) -> None:
        self.counts = Counter[str]()
        self._compute, self._stage, self._device = config.compute, stage, device
        if fast_dtype(device) == torch.float16:  # a card without bfloat16
            self._compute = replace(self._compute, frozen_precision="fp32")
        self._rank, self._world = rank_and_world
        self._family, self._hash = family, autoencoder_hash(family.autoencoder)

    def update(self, folder: Path, sets: Sequence[Selection], reader: ClipDataset, draws: str) -> None:
        """Make the folder hold these clips. `draws` says how the reader chooses frames and crop."""
        mine = [each for each in sorted(_layout(folder, sets).items()) if each[0] % self._world == self._rank]
        for place, (number, clips) in enumerate(mine, start=1):
            final = folder / f"{number:06d}.tar"
            cached, is_sound = _read_cached(final)
            planned = [self._plan(clip, cached.get(clip.key), draws) for clip in clips]
            gone = len(cached.keys() - {clip.key for clip in clips})
            same = [each.cached[1:] == (each.meta, each.caption) for each in planned if each.cached]
            self.counts.update(deleted=gone, reused=len(same), renewed=same.count(False))
            if gone or not is_sound or same.count(True) < len(planned):
                what = f"clips of {final} (shard {place} of {len(mine)})"
                self._write(final, with_progress(planned, len(planned), what), reader)

    def _plan(self, clip: _Clip, cached: _Cached | None, draws: str) -> _Planned:
        table = clip.clips.table
        row, url = table.row(clip.number), table.urls[table.shard_of(clip.number)]
        meta = {} if row["json_offset"] is None else json.loads(member_of(url, row, "json"))
        caption = b"" if row["txt_offset"] is None else member_of(url, row, "txt")
        bucket = source_of(clip.clips, clip.number).bucket
        crc32 = zlib.crc32(member_of(url, row, "media")) if row["media_crc32"] is None else row["media_crc32"]
        delivered = [row["media_size"], crc32, meta.pop(MASK, None)]  # the latents have a mask of their own
        taken = [str(bucket), self._stage.fps, clip.clips.wanted.whole, draws]
        made_from = json.dumps([delivered, taken, self._hash, self._compute.frozen_precision])
        meta |= {"frames": bucket.frames, "width": bucket.width, "height": bucket.height, "latents_of": row["media"]}
        meta |= {_KEY: hashlib.sha256(made_from.encode()).hexdigest()[:32], AUTOENCODER: self._hash}
        meta[CLIP_DIGEST] = clip_digest(url, row)
        meta.setdefault("source_id", video_of(table, clip.number))
        if cached is None or cached.meta.get(_KEY) != meta[_KEY]:
            return _Planned(clip, meta, caption, None)
        return _Planned(clip, meta | {"rate_fps": cached.meta["rate_fps"]}, caption, cached)

    def _write(self, final: Path, planned: Iterator[_Planned], reader: ClipDataset) -> None:
        final.parent.mkdir(exist_ok=True)
        with _partial(final) as partial:
            with open(partial, "wb") as file, TarWriter(file) as tar:
                for each in planned:
                    try:
                        latents, meta = self._latents(final, each, reader)
                    except SampleError as error:
                        log.warning("left out: %s", error)
                        self.counts["failed"] += 1
                    else:
                        _add(tar, each.clip.key, latents, meta, each.caption)
                is_empty = tar.size == 0
            (final.parent / shard_summary.NAME).unlink(missing_ok=True)
            if is_empty:  # no shard of latents is one without samples
                final.unlink(missing_ok=True)
                _index_of(final).unlink(missing_ok=True)
            else:
                write_index(Shard(str(final), partial.stat().st_size, scan_tar(str(partial))))
                partial.rename(final)  # last, so that no shard is without its index

    def _latents(self, final: Path, planned: _Planned, reader: ClipDataset) -> tuple[bytes, dict[str, Any]]:
        """The `.latents` and the json of a sample. Raises SampleError."""
        if planned.cached is not None:
            with suppress(ShardError):  # damaged, or replaced by another process
                return member_of(str(final), planned.cached.row, "media"), planned.meta
        key, clips, number = planned.clip
        sample = reader.read(source_of(clips, number), number, ordinal_of(key))
        assert sample.frames is not None
        frames = signed(torch.from_numpy(sample.frames).to(self._device))
        with frozen(self._device, self._compute.frozen_precision):
            mean, logvar = posterior(self._family.autoencoder, frames, chunk=self._compute.encode_chunk)
            condition = self._family.condition_latents(frames)
        self.counts["encoded"] += 1
        ends = torch.from_numpy(sample.frames[[0, -1]])
        latents = pack_latents(mean, logvar, ends, sample.fps, latent_mask(sample, mean), len(frames), condition)
        return latents, planned.meta | {"rate_fps": sample.fps}


def _layout(folder: Path, sets: Sequence[Selection]) -> dict[int, list[_Clip]]:
    """The clips of each shard of latents, by its number; none for a shard that is to go."""
    layout: dict[int, list[_Clip]] = defaultdict(list, {int(tar.stem): [] for tar in folder.glob(_NUMBERED)})
    homes: dict[str, int] = {}
    for number in sorted(layout):
        with suppress(OSError, pa.ArrowInvalid):  # its clips count as new
            keys = pq.ParquetFile(_index_of(folder / f"{number:06d}.tar")).read(["key"])["key"]
            homes |= dict.fromkeys(keys.to_pylist(), number)
    by_shard = [_clips_of(clips, shard) for clips in sets for shard in range(len(clips.table.urls))]
    counts = Counter(clip.key for clips in by_shard for clip in clips)
    for own, clips in enumerate(by_shard):
        for clip in clips:
            is_unique = counts[clip.key] == 1  # other tools may number the samples of each shard
            layout[homes.get(clip.key, own) if is_unique else own].append(clip)
    return {number: sorted(clips, key=lambda clip: clip.number) for number, clips in layout.items()}


def _clips_of(clips: Selection, shard: int) -> list[_Clip]:
    keys, first = clips.table.index(shard)["key"].to_pylist(), clips.table.starts[shard]
    return [_Clip(keys[number - first], clips, number) for number in clips.members([shard]).tolist()] if keys else []


def _read_cached(final: Path) -> tuple[dict[str, _Cached], bool]:
    """The samples of a shard by key, and whether it agrees with its index, which a kill may have left newer."""
    url = str(final)

    def samples(index: pa.Table) -> dict[str, _Cached]:
        rows = index.to_pylist()
        return {r["key"]: _Cached(r, json.loads(member_of(url, r, "json")), member_of(url, r, "txt")) for r in rows}

    if not final.exists():
        return {}, True
    with suppress(ShardError):
        return samples(open_shard(url).table), _index_of(final).exists()
    with suppress(ShardError):
        return samples(scan_tar(url)), False
    return {}, False


def _index_of(shard: Path) -> Path:
    return shard.with_suffix(FULL_INDEX)


@contextmanager
def _partial(final: Path) -> Iterator[Path]:
    """Where to write a shard before it is complete. A name of its own: processes started without RANK work on the
    same shards, and must not write into each other's files."""
    path = final.with_suffix(f".{uuid.uuid4().hex}.tmp")
    try:
        yield path
    finally:
        path.unlink(missing_ok=True)


def _claim(folder: Path, stage: StageConfig, data: StageData) -> None:
    """Note what the folder is for, there and in the datasets. Refuse one that is evidently for something else."""
    then = latents_note(str(folder))
    now: dict[str, Any] = {key: getattr(stage, key) for key in _SHAPE}
    if not then and any(folder.glob("*.tar")):
        raise ConfigError(f"{folder} holds shards, but no {LATENTS_NOTE}: choose another folder")
    if differ := [f"{key} {then[key]} then, {now[key]} now" for key in _SHAPE if then.get(key, now[key]) != now[key]]:
        raise ConfigError(
            f"{folder} holds latents of other settings ({', '.join(differ)}): choose another folder, or remove it"
        )
    now |= {"shards": sorted(set(map(folder_of, data.table.urls))), "datasets": datasets_of(data.table.urls)}
    if set(then.get("shards", now["shards"])).isdisjoint(now["shards"]):
        there = clips_in_latents(Storage(folder))
        if there and there.isdisjoint(data.table.table["key"].to_pylist()):
            raise ConfigError(f"{folder} holds latents of other clips, from {then['shards'][0]}: choose another folder")
    folder.mkdir(parents=True, exist_ok=True)
    partial = folder / f"{LATENTS_NOTE}.{os.getpid()}.tmp"  # several processes may start at once
    partial.write_text(json.dumps(now, indent=1) + "\n")
    partial.replace(folder / LATENTS_NOTE)
    for dataset in now["datasets"]:
        note_copy(Storage(dataset), folder, "latents")


def _add(tar: TarWriter, key: str, latents: bytes, meta: dict[str, Any], caption: bytes) -> None:
    text = json.dumps(meta, sort_keys=True, separators=(",", ":")).encode()
    for extension, content in (("latents", latents), ("json", text), ("txt", caption)):
        tar.add(f"{key}.{extension}", content)
