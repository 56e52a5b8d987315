"""Which scores could not be computed, for the table at the end of a job."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

import pyarrow.compute as pc
from rich.table import Table
from rich.text import Text

from curation.decisions.flawed_captions import without_answers
from curation.decisions.lacking import FAILURES
from curation.errors import NO_AUDIO
from curation.plural import plural
from curation.scorers.captions.caption_flaws import BAD_ANSWERS
from curation.scoring.column import NON_FINITE
from pipelines.catalog.dataset import Dataset


@dataclass
class Failed:
    """Of one column: the clips that its scorer was given, and those without a value by their reason."""

    clips: int = 0
    reasons: Counter[str] = field(default_factory=Counter)

    @property
    def failures(self) -> list[str]:
        """The reasons that are the scorer's fault and not the clip's, the most frequent first."""
        return [
            reason
            for reason, _ in self.reasons.most_common()
            if reason.startswith((*FAILURES, *BAD_ANSWERS, NON_FINITE))
        ]


def failed_scores(dataset: Dataset) -> dict[str, Failed]:
    """The columns that have errors."""
    schema, found = dataset.clip_schema(), defaultdict[str, Failed](Failed)
    columns = [name for name in schema.names if {f"{name}_error", f"{name}_model"} <= set(schema.names)]
    errors, models = [f"{name}_error" for name in columns], [f"{name}_model" for name in columns]
    for part in dataset.part_files("clips"):
        clips = dataset.clip_part(part, errors + models, schema, encoded=models)
        for name in columns:
            found[name].clips += clips.num_rows - clips[f"{name}_model"].null_count
            for each in pc.value_counts(without_answers(clips[f"{name}_error"].drop_null())).to_pylist():
                if each["values"] != NO_AUDIO:
                    found[name].reasons[each["values"]] += each["counts"]
    return {name: failed for name, failed in found.items() if failed.reasons}


def failed_table(failed: dict[str, Failed]) -> Table:
    """A row for each."""
    table = Table("not scored", "clips", "most frequent reason", box=None)
    for name, each in failed.items():
        table.add_row(name, f"{each.reasons.total()} of {each.clips}", Text(each.reasons.most_common(1)[0][0]))
    return table


def failed_everywhere(failed: dict[str, Failed]) -> str | None:
    """The first score that no clip has because its scorer failed, or that most lack because their server did.

    Clips that are all too small are no failure.
    """
    for name, each in failed.items():
        if each.failures and each.reasons.total() == each.clips:
            return f"{name} failed on every clip ({each.failures[0]})"
        unserved = [reason for reason in each.failures if reason.startswith("server_")]
        clips = sum(each.reasons[reason] for reason in unserved)
        if 2 * clips > each.clips:
            return f"{name} failed on {clips} of {plural(each.clips, 'clip')} ({unserved[0]})"
    return None
