"""Scores for the clips that a dataset holds: what `clipmill score` runs. No source is read and no clip is cut.

    preflight -> [stages -> clips/.scored-*.parquet] -> compaction -> as after a job

What a clip lacks is read from its row (`missing_scores`), so the same command goes on where it was stopped.
"""

import shlex
from collections.abc import Callable, Collection, Sequence

from curation.clips.delivery import BOX_COLUMNS
from curation.dataset.large_columns import id_numbers
from curation.plural import plural
from curation.rules.repairs import limit_of
from curation.scorers import checks
from curation.weights.implementations import PROFILES
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import decision_parts, read_decision
from pipelines.catalog.queries.cache import Catalog, open_catalog
from pipelines.catalog.verdicts.outcome import checksum
from pipelines.catalog.words.formatting import some_of
from pipelines.errors import Refused
from pipelines.job._inputs import with_stored_inputs
from pipelines.job._stored_clips import Decided, mismatched_transcripts, score_clips, unscored_or_stale
from pipelines.job.curate import written
from pipelines.job.custom_scorers import not_run, with_scorers
from pipelines.job.execution.workplace import Workplace
from pipelines.job.job_rules import read_job_filters, saved_rules
from pipelines.job.output import job_transaction
from pipelines.job.preflight import check_weights
from pipelines.job.status.live import Progress, describe, told
from pipelines.job.steps import Job, Show, Step
from pipelines.spec import Spec
from pipelines.spec.changes import write_job
from pipelines.spec.checks import with_rules_of_new_checks
from pipelines.spec.former_models import retired_role_warnings, with_former_models
from pipelines.spec.presets import version_in
from pipelines.store.unscored import Only, Unscored


def run_scoring(
    spec: Spec,
    after_scores: Callable[[Catalog], None],
    closing_steps: Sequence[Step],
    address: str | None,
    show: Show,
    *,
    decision: str | None = None,
    scorers: Collection[str] = (),
    only: Only = None,
    columns: Sequence[str] | None = None,
) -> Dataset:
    """Measure the scores of `spec` that the clips of the dataset `spec.output` lack. Returns the finished dataset.

    Scores that saw another crop or time range than the decision delivers are measured again.

    Args:
        after_scores: is called whenever clips have got scores, and may change decisions.
        decision: score only the clips that it keeps, as it crops them, and the stale scores of corrected clips that it
            drops. By default all, as the job's decision crops them.
        scorers: those of the spec's that may be imported. The spec is a dataset's, which may be somebody else's.
        only: of those clips, just the `uncaptioned` or the `corrected` ones.
        columns: measure only these.

    Raises:
        Refused: something is wrong before work starts.
        JobFailed: the dataset could not be written to any more.
        curation.cluster.connection.ClusterError: Ray cannot be started or reached.
    """
    spec = with_rules_of_new_checks(spec)
    asked, spec = spec, with_former_models(with_scorers(spec, only=scorers))
    check_weights(spec, fetch=True)
    dataset = Dataset(spec.output)
    spec = with_stored_inputs(spec, dataset)
    catalog = open_catalog(dataset)
    with job_transaction(dataset) as warnings:
        before = _checksum(_decided(dataset, decision))
        crop_limit = _crop_limit(spec, dataset, decision)
        progress = Progress(unit="clips")
        progress.warn(warnings)
        with told(dataset.storage, lambda ended: describe(progress, ended)), written(dataset):
            unscored = unscored_or_stale(spec, dataset, _decided(dataset, decision), crop_limit, only, columns)
            measured = {column for part in unscored.parts for column in part.columns}
            progress.warnings += _said(unscored, decision or spec.decision.name)
            progress.warnings += _roles_off(asked) if not unscored.parts else []
            progress.warnings += not_run(spec) + retired_role_warnings(asked, spec)
            with Workplace(spec, address, dataset, progress, show) as place:
                if unscored.parts:
                    score_clips(spec, dataset, unscored, place, progress, show)
                after_scores(catalog)
                has_changed = _checksum(_decided(dataset, decision)) != before
                # What has seen the former crops is stale now, and a corrected clip may be kept now.
                if (crop_limit is not None and _finds_crops(unscored)) or has_changed:
                    unscored = unscored_or_stale(spec, dataset, _decided(dataset, decision), crop_limit, only, columns)
                    if unscored.parts:
                        score_clips(spec, dataset, unscored, place, progress, show)
                        after_scores(catalog)
                if (mismatched := mismatched_transcripts(spec, dataset, crop_limit, only)) and mismatched.parts:
                    score_clips(spec, dataset, mismatched, place, progress, show)
                    after_scores(catalog)
                write_job(dataset.storage, asked)
                progress.warnings += _unused_scores(spec, dataset, measured)
                job = Job(spec, dataset, progress, show)
                for step in closing_steps:
                    step(job)
    return dataset


def take_saved_rules(job: Job) -> None:
    """Let the decision keep the rules that it has, since `score` is given none. Only new checks bring theirs."""
    given = read_job_filters(job.dataset.storage)
    if given is None or (job.spec.decision.rules.keys() - given.asked.keys()).isdisjoint(checks.COLUMNS):
        job.rules = saved_rules(job.dataset, job.spec.decision.name)


def _decided(dataset: Dataset, decision: str | None) -> Decided:
    try:
        parts = None if decision is None else decision_parts(dataset, decision)
    except DatasetError as error:
        raise Refused(str(error)) from None
    return None if parts is None else (part.read(["clip_id", "keep"]) for part in parts)


def _checksum(decided: Decided) -> int:
    return sum(checksum(id_numbers(rows["clip_id"]), rows["keep"].to_numpy()) for rows in decided or ()) % 2**64


def _crop_limit(spec: Spec, dataset: Dataset, decision: str | None) -> float | None:
    """Of the named decision, else of the job's as it was made last."""
    try:
        return limit_of(read_decision(dataset, decision or spec.decision.name))
    except DatasetError:
        return spec.crop_limit()


def _finds_crops(unscored: Unscored) -> bool:
    return any(column in BOX_COLUMNS for part in unscored.parts for column in part.columns)


_LEFT_OUT = {
    "gate": "that a gate stopped",
    "media": "whose files are no longer in media/",
    "undecided": "that came after the decision was made; decide again to include them",
}


def _roles_off(spec: Spec) -> list[str]:
    """Say which of its profile's scores a dataset lacks on purpose."""
    profile = spec.models.profile
    off = [role for role, name in spec.models.named().items() if name == "off" and role in PROFILES.get(profile, ())]
    if not off:
        return []
    command = f"clipmill score {shlex.quote(spec.output)} --profile {shlex.quote(profile)}"
    return [f"turned off, and so not scored: {', '.join(off)}. To add them, run `{command}`"]


def _unused_scores(spec: Spec, dataset: Dataset, measured: Collection[str]) -> list[str]:
    """Say how to get the filters of the job's preset on the new scores. Unasked, no verdict changes."""
    saved = saved_rules(dataset, spec.decision.name)
    if saved is None:
        return []
    lacking = version_in(spec.output, spec.decision.preset_name)["rules"].keys() - {*saved, *spec.decision.rules}
    if not (unused := sorted(name for name in lacking if name.replace(".", "_") in measured)):
        return []
    command = f"clipmill curate -o {shlex.quote(spec.output)} --add"
    return [
        f"decision {spec.decision.name} keeps its verdicts and crops. To apply its preset's filters on "
        f"{some_of(unused, most=3)}, run `{command}` and then this command again"
    ]


def _said(unscored: Unscored, decision: str) -> list[str]:
    """What a person should know of the clips that are not scored, or scored again."""
    numbers = unscored.left_out
    lines = [f"left out ({numbers[key]}): clips {which}" for key, which in _LEFT_OUT.items() if numbers[key]]
    if unscored.stale:
        seen = f"another crop or time range than {decision!r} delivers"
        lines.append(f"scored again ({unscored.stale}): clips whose scores saw {seen}")
    if not unscored.parts:
        have = unscored.all - unscored.left_out["gate"] - unscored.left_out["media"]
        lines.append(
            f"nothing to score: {have} of {plural(unscored.all, 'clip has', 'clips have')} all of these scores"
        )
    return lines
