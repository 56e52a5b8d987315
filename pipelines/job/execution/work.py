"""The two kinds of work: sources, and clips that a dataset holds."""

import hashlib
import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from curation.clips.evidence import Evidence
from curation.environment import SEGMENT_COPIES
from curation.lists.numbers import write_bytes
from curation.plural import plural
from curation.rules.rules import Rule
from curation.scoring.column import all_fields
from curation.scoring.plan import Task, by_stage, given_by
from curation.scoring.scorer import INSPECT
from pipelines.job.execution.workplace import Work
from pipelines.spec import Spec
from pipelines.spec.sections import Resources
from workers.scoring import Inspector
from workers.source import SourceActor
from workers.stored import ScoreWriterActor, StoredClipActor
from workers.writer import WriterActor


def on_sources(spec: Spec, tasks: Sequence[Task], output: str) -> Work:
    """Cut sources into clips, score and store them."""
    settings, gates = replace(spec.source_settings(), job=_fingerprint(spec, tasks)), spec.gate_rules()
    reader = (SourceActor, (settings, spec.resources.timeout, _inspector(tasks, gates, spec.crop_limit())))
    return Work(reader, tasks, gates, (WriterActor, (output, os.environ.get(SEGMENT_COPIES))), spec.crop_limit())


def _inspector(tasks: Sequence[Task], gates: Sequence[Rule], crop_limit: float | None) -> Inspector | None:
    return (
        None if INSPECT in by_stage(tasks) else Inspector([each for each in tasks if each.in_reader], gates, crop_limit)
    )


def _fingerprint(spec: Spec, tasks: Sequence[Task]) -> str:
    """Of what decides the segments of a source, besides the source and our code."""
    ignored: dict[str, Any] = dict.fromkeys(("input", "output", "decision", "shards", "resources"), True)
    ignored["scores"] = {"versions"}  # `auto` becomes a number once a clip is stored; the models below tell the version
    keys = spec.model_dump_json(exclude=ignored)
    models = [
        task.choices[column.role].implementation.name if column.role else task.scorer.model(column)
        for task in tasks
        for column in task.columns
    ]
    parts = keys, models, spec.crop_limit(), spec.shards.header_crop == "on", spec.resources.segment
    return hashlib.blake2b(repr(parts).encode(), digest_size=16).hexdigest()


def on_clips(spec: Spec, tasks: Sequence[Task], dataset: str, crop_limit: float | None) -> Work:
    """Fetch stored clips and store their new columns. If a gate looks at one of these, the gates are applied anew."""
    gated = any(name.replace(".", "_") in given_by(tasks) for name in spec.gates)
    gates = spec.gate_rules() if gated else ()
    columns = [field.name for task in tasks for column in task.columns for field in all_fields(column)]
    finds_crops = not {"picture_area", "crop_area"}.isdisjoint(columns)
    of_job = Evidence(min_s=spec.clips.min, is_cut_already=spec.cuts.detector == "off") if finds_crops else None
    reader = (StoredClipActor, (dataset, _inspector(tasks, gates, crop_limit), of_job))
    return Work(reader, tasks, gates, (ScoreWriterActor, (dataset, columns + ["gate"] * gated)), crop_limit)


def why_failed(outcome: str, resources: Resources, item: str) -> str:
    """The message for an item that has ended with `timeout`, `out_of_memory` or `crashed`. `item` names it."""
    if outcome == "timeout":
        return f"not done after {resources.timeout:g} s of work (resources.timeout)"
    if outcome == "out_of_memory":
        limit = write_bytes(resources.memory) if resources.memory else "half of the machine's memory"
        return f"the worker process took more than {limit} for {item} (resources.memory)"
    return f"the worker process died {plural(resources.attempts, 'time')} on {item}"
