"""`clipmill train precompute`: clips encoded once, into shards of the same form, one for each shard of clips.

A shard of latents appears complete or not at all, with its index, and only if a clip of it could be encoded. Shards
that are there are skipped, so running the command again goes on where it stopped.
"""

from __future__ import annotations

import io
import json
import logging
import os
import tarfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import torch

from curation.clips.mask import MASK
from model.conditioning.latents import Autoencoder
from model.data.buckets import Bucket
from model.data.latents import latent_mask, pack_latents, posterior
from model.data.sample import TrainingSample
from model.data.shards import DataError, SampleError, Shard, read_member, scan_tar, write_index
from model.data.table import SampleTable
from model.network._device import default_device
from model.training.config import StageConfig, TrainConfig
from model.training.config_file import ConfigError
from model.training.stage_data import StageData, stage_data
from model.training.starting_point import starting_point

log = logging.getLogger("clipmill.train")


def precompute(config: TrainConfig, stage_name: str | None, output: str, *, rank: int = 0, world: int = 1) -> str:
    """Encode every clip that the stage can use, each at the size of its bucket; returns a sentence with counts.

    Args:
        rank, world: which of `world` processes this is; each takes its own shards.

    Raises:
        ConfigError: no such stage, or the folder holds latents of other settings.
        DataError: a shard cannot be read.
    """
    names = [stage.name for stage in config.stages]
    if stage_name is not None and stage_name not in names:
        raise ConfigError(f"no stage is called {stage_name!r}; there are {', '.join(names)}")
    stage = config.stages[names.index(stage_name) if stage_name else 0]
    device = default_device(rank % max(1, torch.cuda.device_count()))
    model = starting_point(config, stage, None)
    if isinstance(model.autoencoder, torch.nn.Module):
        model.autoencoder.to(device)
    data = stage_data(config.data, stage, seed=config.seed, size_multiple=model.size_multiple)
    # Joint training has sources of single images too: they are the first frames of what is encoded here.
    sources = [each for each in data.dataset.sources if each.bucket.frames == stage.frames]
    counts = data.selection.counts
    source_of_size = dict(zip(np.flatnonzero(counts.any(axis=0)).tolist(), sources, strict=True))
    _refuse_latents(data.table)
    folder = Path(output)
    folder.mkdir(parents=True, exist_ok=True)
    _claim(folder, config, stage, data, model.autoencoder.kind)
    made, skipped, failed = 0, 0, 0
    for number in np.flatnonzero(counts.any(axis=1))[rank::world].tolist():
        final = folder / f"{number:06d}.tar"
        if final.exists():
            skipped += 1
            continue
        source_of = {
            int(sample): source
            for size, source in source_of_size.items()
            for sample in data.selection.members([number], size)
        }
        with _partial(final) as partial:
            with tarfile.open(partial, "w") as tar:  # pax, which has room for keys of any length
                for sample, source in sorted(source_of.items()):
                    try:
                        # The draws of a sample are those of its number: the same crop and frames in every run.
                        read = data.dataset.read(source, sample, sample)
                    except SampleError as error:
                        log.warning("left out: %s", error)
                        failed += 1
                        continue
                    meta = _meta(data, sample, read, source.bucket)
                    _add(tar, read, _encoded(read, model.autoencoder, device, config), meta)
                    made += 1
                empty = not tar.getmembers()
            if empty:  # no shard of latents is one without samples
                continue
            write_index(Shard(str(final), partial.stat().st_size, scan_tar(str(partial))))
            partial.rename(final)  # last, so that no shard is without its index
    return f"{made} clips encoded into {folder}, {skipped} shards were there already, {failed} clips could not be read"


@contextmanager
def _partial(final: Path) -> Iterator[Path]:
    """Where to write a shard before it is complete. A name of its own: processes started without RANK work on the
    same shards, and must not write into each other's files."""
    path = final.with_suffix(f".{uuid.uuid4().hex}.tmp")
    try:
        yield path
    finally:
        path.unlink(missing_ok=True)


def _refuse_latents(table: SampleTable) -> None:
    """There is nothing to encode in them. Raises DataError."""
    for shards, block in table.blocks(["length"]):
        values, codes = block.groups["length"]
        found = np.repeat(shards, block.shards["samples"].to_numpy())[(values["media"].to_numpy() == "latents")[codes]]
        if len(found):
            shard = table.urls[found[0]]
            raise DataError(f"{shard}: holds latents already; set data.shards to the shards of clips they were made of")


def _claim(folder: Path, config: TrainConfig, stage: StageConfig, data: StageData, autoencoder: str) -> None:
    """Note what the latents are made of; refuse to add others to them."""
    keys = ("name", "task", "frames", "height", "width", "fps", "crop", "aspect_buckets", "camera")
    made_of = {key: getattr(stage, key) for key in keys}
    note = folder / "latents.json"
    fingerprint = data.fingerprint_like(json.loads(note.read_text()).get("data")) if note.exists() else data.fingerprint
    made_of |= {"seed": config.seed, "autoencoder": autoencoder, "data": fingerprint}
    text = json.dumps(made_of, indent=1) + "\n"
    if note.exists() and note.read_text() != text:
        then, now = json.loads(note.read_text()), json.loads(text)
        differ = ", ".join(f"{k} {then.get(k)} then, {now[k]} now" for k in now if then.get(k) != now[k])
        raise ConfigError(f"{folder} holds latents of other settings ({differ}): choose another folder, or remove it")
    partial = note.with_suffix(f".{os.getpid()}.tmp")  # several processes may start at once
    partial.write_text(text)
    partial.replace(note)


def _encoded(sample: TrainingSample, autoencoder: Autoencoder, device: torch.device, config: TrainConfig) -> bytes:
    assert sample.frames is not None
    frames = torch.from_numpy(sample.frames).permute(0, 3, 1, 2).float().to(device) / 127.5 - 1
    mean, logvar = posterior(autoencoder, frames, chunk=config.compute.encode_chunk)
    ends = torch.from_numpy(sample.frames[[0, -1]].copy())
    return pack_latents(mean, logvar, ends, sample.fps, latent_mask(sample, mean))


def _meta(data: StageData, number: int, sample: TrainingSample, bucket: Bucket) -> dict[str, object]:
    """The clip's own json, with what is now fixed."""
    row: dict[str, object] = data.table.row(number)
    meta: dict[str, object] = {}
    if row["json_offset"] is not None:
        url = data.table.urls[data.table.shard_of(number)]
        text = read_member(url, f"{row['key']}.json", row["json_offset"], row["json_size"], row["json_crc32"])  # type: ignore[arg-type]
        meta = json.loads(text)
        meta.pop(MASK, None)  # it is that of the whole clip; the latents have their own
    return meta | {
        "frames": bucket.frames, "rate_fps": sample.fps, "width": bucket.width, "height": bucket.height,
        "latents_of": row["media"],
    }  # fmt: skip


def _add(tar: tarfile.TarFile, sample: TrainingSample, latents: bytes, meta: dict[str, object]) -> None:
    caption = sample.caption.encode()
    text = json.dumps(meta, sort_keys=True, separators=(",", ":")).encode()
    for extension, content in (("latents", latents), ("json", text), ("txt", caption)):
        member = tarfile.TarInfo(f"{sample.key}.{extension}")
        member.size, member.mtime = len(content), 0
        tar.addfile(member, io.BytesIO(content))
