"""What `curate` scores after all clips are stored.

Expensive scores can wait for the rules on the cheap ones. A gate cannot do that for a rule such as "drop the lowest
25 %", whose threshold is known only at the end. And a scorer may be new or changed since an earlier run. Last,
transcripts are matched to the language of their video.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

import pyarrow as pa

from curation.rules.columns import filterable
from curation.rules.rules import Rule, Rules, parse_rules
from curation.rules.sampling_rules import BALANCE
from curation.scoring.plan import columns_of, expensive_columns, given_by, only
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.decisions.files import with_choices
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.transaction import open_for_reading
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.verdicts.records import TABLE, decided
from pipelines.job._stored_clips import mismatched_transcripts, score_clips, unscored_clips
from pipelines.job.curate import Curation, deferred
from pipelines.job.job_rules import SavedChanges, find_gaps, without_gaps
from pipelines.spec import Spec
from pipelines.store.input_changes import MADE_OF_CAPTION
from pipelines.store.unscored import Unscored


def score_new_columns(job: Curation) -> None:
    """Give earlier clips the custom scores that are new or changed since they were stored."""
    _score(job, lacking_custom_scores(job.spec, job.dataset, resumed=job.resumed))


def score_deferred(job: Curation) -> None:
    """Compute the expensive scores of the clips that the cheap rules keep."""
    _score(job, lacking_deferred_scores(job.spec, job.dataset, resumed=job.resumed))


def _score(job: Curation, lacking: Iterator[Unscored]) -> None:
    for unscored in lacking:
        if unscored.parts:
            score_clips(job.spec, job.dataset, unscored, job.place, job.progress, job.show)


def lacking_custom_scores(spec: Spec, dataset: Dataset, *, resumed: bool) -> Iterator[Unscored]:
    """Yield the clips of an earlier run that lack a custom score, an answer, or the score of a corrected caption."""
    tasks, later = spec.scoring_tasks(), deferred(spec)
    custom = {*columns_of(spec.imported_scorers.values()), *(each.column for each in spec.asked_columns())}
    custom = (custom | (MADE_OF_CAPTION & given_by(tasks))) - later
    if resumed and custom:
        gated = custom.intersection(spec.gates)  # a clip that passes its gate now lacks the later scores
        yield unscored_clips(spec, dataset, only(tasks, given_by(tasks) - later if gated else custom), None)


def lacking_deferred_scores(spec: Spec, dataset: Dataset, *, resumed: bool) -> Iterator[Unscored]:
    """Yield the clips to score once rules can be applied. Each set is looked for when the one before it is scored."""
    tasks, later = spec.scoring_tasks(), deferred(spec)
    if later:
        catalog = open_catalog(dataset)
        open_for_reading(dataset)
        scores = catalog.now()
        gaps = find_gaps(spec, scores)
        fitted = without_gaps(spec, gaps)
        every = SavedChanges(spec, dataset, scores, gaps).applied_to(fitted.decision.rules)
        every.pop(BALANCE, None)  # it draws from what all other rules keep, the expensive ones too
        rules = with_choices(dataset, _cheap(job_rules(fitted, scores, every), later), spec.decision.name)
        kept = pa.Table.from_batches(decided(scores, resolve(scores, rules)), TABLE)
        yield unscored_clips(spec, dataset, only(tasks, later), [kept])
    if resumed and spec.scores.expensive == "all":
        yield unscored_clips(spec, dataset, only(tasks, expensive_columns(tasks) - later), None)
    if mismatched := mismatched_transcripts(spec, dataset, spec.crop_limit()):
        yield mismatched


def job_rules(spec: Spec, scores: Snapshot, rules: Mapping[str, Any] | None = None) -> Rules:
    """The rules of the job's decision, or these instead.

    Those on deferred scores come last, so that a clip is charged to the rule that dropped it, not to a missing score.
    """
    later, known = deferred(spec), {each.name for each in scores.filterable}
    unwritten = {each.name for each in filterable(spec.extra_schema())} - known  # in a dataset without a scored clip
    asked = spec.decision.rules if rules is None else rules
    ordered = {
        name: asked[name] for name in sorted(asked, key=lambda name: _is_in(name, later)) if name not in unwritten
    }
    data = {"rules": ordered, "on_error": spec.on_error, "crop": spec.decision.crop}  # a `crop` among the rules wins
    return parse_rules(data, scores=scores.filterable)


def preview_rules(spec: Spec, scores: Snapshot) -> Rules:
    """The job's rules as far as the clips of an unfinished job can answer them. Raises RulesError."""
    return _cheap(job_rules(without_gaps(spec, find_gaps(spec, scores)), scores), deferred(spec))


def _cheap(rules: Rules, later: set[str]) -> Rules:
    """Return the rules that need no deferred score, neither their own nor one that decides among which clips their
    percentage is taken. So they keep every clip that all rules will keep."""

    def must_wait(rule: Rule) -> bool:
        among = rules.among_for(rule.score) if rule.has_percentage else None
        return any(_is_in(name, later) for name in (rule.score, *(among.scores if among else ())))

    return replace(rules, rules=tuple(rule for rule in rules.rules if not must_wait(rule)))


def _is_in(name: str, columns: set[str]) -> bool:
    return name.replace(".", "_").removesuffix("_error").removesuffix("_model") in columns
