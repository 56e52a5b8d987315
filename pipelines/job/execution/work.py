"""The two kinds of work: sources, and clips that a dataset holds."""

import hashlib
import os
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from curation.environment import SEGMENT_COPIES
from curation.lists.numbers import write_bytes
from curation.plural import plural
from curation.scoring.column import all_fields
from curation.scoring.plan import Task, given_by
from pipelines.job.execution.workplace import Work
from pipelines.spec import Spec
from pipelines.spec.sections import Resources
from workers.source import SourceActor
from workers.stored import ScoreWriterActor, StoredClipActor
from workers.writer import WriterActor


def on_sources(spec: Spec, tasks: Sequence[Task], output: str) -> Work:
    """Cut sources into clips, score and store them."""
    settings = spec.settings_for(tasks, spec.gate_rules(), spec.crop_limit())
    settings = replace(settings, job=_fingerprint(spec, tasks))
    writer = (WriterActor, (output, os.environ.get(SEGMENT_COPIES)))
    return Work((SourceActor, (settings, spec.resources.timeout)), tasks, settings.gates, writer)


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
    settings = spec.settings_for(tasks, spec.gate_rules() if gated else (), crop_limit)
    columns = [field.name for task in tasks for column in task.columns for field in all_fields(column)]
    writer = (ScoreWriterActor, (dataset, columns + ["gate"] * gated))
    return Work((StoredClipActor, (dataset, settings)), tasks, settings.gates, writer)


def why_failed(outcome: str, resources: Resources, item: str) -> str:
    """The message for an item that has ended with `timeout`, `out_of_memory` or `crashed`. `item` names it."""
    if outcome == "timeout":
        return f"not done after {resources.timeout:g} s of work (resources.timeout)"
    if outcome == "out_of_memory":
        limit = write_bytes(resources.memory) if resources.memory else "half of the machine's memory"
        return f"the worker process took more than {limit} for {item} (resources.memory)"
    return f"the worker process died {plural(resources.attempts, 'time')} on {item}"
