"""What the page does in the background: writing shards, and keeping their version."""

from fractions import Fraction
from typing import Any, NamedTuple

from curation.advice import split_advice
from curation.dataset.shard_listing import entries
from curation.dataset.versions import Versions
from curation.rules.rules import Rule
from curation.rules.sampling_rules import SPLIT
from pipelines.catalog.verdicts import split
from pipelines.catalog.verdicts.decide import judge
from pipelines.catalog.words.formatting import clip_count
from pipelines.dashboard.common.datasets import OpenDataset
from pipelines.dashboard.common.page import offer
from pipelines.dashboard.common.task import Export, Task, exported_words
from pipelines.dashboard.common.view import View, read_view
from pipelines.export.shards.named_versions import keep_version


class WritingShards(Task):
    """The export that Decide's button also runs. With `holds_out`, the decision first gets a validation split."""

    def __init__(self, data: OpenDataset, name: str, link: str, *, holds_out: bool, **options: Any) -> None:
        self._data, self._link, self._holds_out = data, link, holds_out
        self._export = Export(data.dataset, name, on_progress=self._note, **options)
        super().__init__()

    def _work(self) -> dict[str, Any]:
        if self._holds_out:
            self._export.check_job_has_ended()
            hold_out(self._data, self._export.name)
        made = self._export.write()
        message = exported_words(self._export.dataset, self._export.name, made)
        return {
            "message": message,
            "failed": bool(made["errors"]) or not made["clips"],
            "export": self._export.name,
            "notes": [self._note_of(warning) for warning in made.get("warnings", ())],
        }

    def _note_of(self, warning: str) -> dict[str, Any]:
        fact, remedy = split_advice(warning)
        return {"text": fact, "remedy": remedy, "offer": offer(remedy, self._link, self._export.name)}


class Keeping(Task):
    """Reads every shard against its checksums first, as `export --keep` does."""

    STOPPED = "Keeping was stopped. Keep the version under the same name to finish it."

    def __init__(self, versions: Versions, name: str, holder: str | None) -> None:
        self._versions, self._name, self._holder = versions, name, holder
        super().__init__()

    def _work(self) -> dict[str, Any]:
        total = sum(entry["nsamples"] for entry in entries(self._versions.listing()))

        def show(done: int) -> None:
            self._note(done, total, f"checking and keeping the shards of {self._versions.name}")

        hold = keep_version(self._versions, self._name, show, holder=self._holder)
        return {
            "message": f"Version {hold.version} is kept as {hold.name}, with {clip_count(hold.clips)}.",
            "failed": False,
        }


# ----------------------------------------------------------------------------------------------------------------------
# The validation split that the form for a run gives a decision that has none.

_FRACTION, _MOST_VIDEOS = 0.1, 100  # a run measures only a few clips of them


class Proposal(NamedTuple):
    """How many of a decision's videos to hold out. It is none if it has a split, or only one video."""

    held_out: int
    videos: int


def proposal(data: OpenDataset, view: View) -> Proposal:
    scores = data.refresh()
    kept = judge(scores, data.bounds(view.rules, view.recorded)).kept
    videos = int(split.counts(scores, Fraction(0), kept)[split.TRAIN]["sources"])
    if view.rule(SPLIT) is not None or videos < 2:
        return Proposal(0, videos)
    return Proposal(min(max(1, round(_FRACTION * videos)), _MOST_VIDEOS), videos)


def hold_out(data: OpenDataset, decision: str) -> None:
    """Save the decision with the proposed split, as Balance would."""
    view = read_view(data, {"decision": decision})
    if videos := proposal(data, view).held_out:
        data.save(view.with_rule(Rule(SPLIT, videos=videos)).rules, decision, view.recorded)
