"""The two kinds of work: sources, and clips that a dataset holds."""

from collections.abc import Sequence

from curation.scoring.column import all_fields
from curation.scoring.plan import Task, given_by
from pipelines.job.execution.workplace import Work
from pipelines.job.spec import Spec
from workers.source import SourceActor
from workers.stored import ScoreWriterActor, StoredClipActor
from workers.writer import WriterActor


def on_sources(spec: Spec, tasks: Sequence[Task], output: str) -> Work:
    """Cut sources into clips, score and store them."""
    settings = spec.settings_for(tasks, spec.gate_rules(), spec.crop_limit())
    return Work((SourceActor, (settings, spec.resources.timeout)), tasks, settings.gates, (WriterActor, (output,)))


def on_clips(spec: Spec, tasks: Sequence[Task], dataset: str, crop_limit: float | None) -> Work:
    """Fetch stored clips and store their new columns. If a gate looks at one of these, the gates are applied anew."""
    gated = any(name.replace(".", "_") in given_by(tasks) for name in spec.gates)
    settings = spec.settings_for(tasks, spec.gate_rules() if gated else (), crop_limit)
    columns = [field.name for task in tasks for column in task.columns for field in all_fields(column)]
    writer = (ScoreWriterActor, (dataset, columns + ["gate"] * gated))
    return Work((StoredClipActor, (dataset, settings)), tasks, settings.gates, writer)
