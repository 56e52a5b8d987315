"""The clips of one step with their losses, and where they are in the datasets that the dashboard shows."""

import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from curation.dataset.column_reader import SchemaError
from curation.decisions.clip_ids import places_of_ids
from curation.decisions.crop import limit_of
from curation.runs.curves import whole_lines
from curation.runs.files import batches_file
from curation.scorers.captions.kinds import clip_caption
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.files import read_decision
from pipelines.catalog.words import display
from pipelines.dashboard.datasets import OpenDataset
from pipelines.dashboard.registry import Registry, real_place
from pipelines.dashboard.run_page.folder import RunError, RunFolder, Stage


@dataclass
class StepClip:
    """One sample of a step. Its `loss` is None if that was not finite. The links are empty without its dataset."""

    key: str
    loss: float | None
    sigma: float
    start_s: float
    shard: str
    caption: str = ""
    source: str = ""
    video: str = ""
    poster: str = ""
    browse: str = ""


def read_step(run: RunFolder, stage: Stage, step: int) -> list[StepClip]:
    """Return the step's samples, the highest loss first; none if it has no record. Raises OSError."""
    name = f"{stage.folder}/{batches_file(step)}"
    try:
        texts = run.storage.read(name).splitlines()
    except FileNotFoundError:
        return []
    beginning = b'{"step": %d,' % step
    lines = whole_lines(b"\n".join(text for text in texts if text.startswith(beginning)))
    if not lines:
        return []
    line = lines[-1]
    try:
        shards = [line["shards"][number] for number in line["shard"]]
        clips = list(map(StepClip, line["key"], line["loss"], line["sigma"], line["start_s"], shards))
        return sorted(clips, key=lambda clip: -math.inf if clip.loss is None else -clip.loss)
    except (KeyError, IndexError, TypeError):
        raise RunError(f"{run.storage.url(name)} is damaged") from None


def link_clips(run: RunFolder, clips: Sequence[StepClip], datasets: Registry, base: str) -> dict[str, str]:
    """Fill in what the datasets know of these clips. Returns, by dataset, the link to all of them in Browse."""
    links = {}
    for name, export in _likely_datasets(run, clips, datasets).items():
        wanted = [clip for clip in clips if not clip.video]
        if wanted and (data := datasets.get(name)) is not None:
            with suppress(DatasetError, SchemaError, OSError):  # its own pages say what is wrong with it
                if link := _link(data.pinned(), export, wanted, f"{base}/d/{name}"):
                    links[name] = link
    return links


def _likely_datasets(run: RunFolder, clips: Sequence[StepClip], datasets: Registry) -> dict[str, str]:
    """Return their names, each with the export that the run reads, or "". Only listed ones are ever opened."""
    shards = {real_place(shard) for shard in {clip.shard for clip in clips}}
    found, versions = {}, run.data()
    for place, name in datasets.names_by_place().items():
        exports = [each.export for each in versions if real_place(each.dataset) == place]
        own = [shard.removeprefix(place).split("/") for shard in shards if shard.startswith(f"{place}/")]
        read_now = [export for export in exports if any(export in parts for parts in own)]
        if exports or own:
            found[name] = next(iter(read_now + exports), "")
    return found


def _link(data: OpenDataset, export: str, clips: Sequence[StepClip], link: str) -> str | None:
    """The videos are cropped and trimmed as the export's decision has them now."""
    keys = list(dict.fromkeys(clip.key for clip in clips))
    places = places_of_ids(data.refresh(), keys)
    found = data.snapshot.edits.refresh().overlay(data.rows(places[places >= 0].tolist()))
    rows: dict[str, dict[str, Any]] = {row["clip_id"]: row for row in found}
    if not rows:
        return None
    decision = {"decision": export} if export in data.decisions() else {}
    crop_limit = limit_of(read_decision(data.dataset, export)) if decision else None
    browse = f"{link}/browse?{urlencode(decision | {'ids': ','.join(rows)}, safe=',')}"
    for clip in clips:
        if row := rows.get(clip.key):
            query = f"place={row['place']}{display.shown_as_delivered(row, crop_limit)['_media']}"
            clip.video = f"{link}/clip/{clip.key}.mp4?{query}"
            clip.poster = f"{link}/clip/{clip.key}.jpg?{query}" if display.has_thumbnail(row) else ""
            clip.browse = f"{browse}&clip={clip.key}"
            clip.caption, clip.source = clip_caption(row) or "", row["source_uri"]
    return browse
