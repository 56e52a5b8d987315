"""`clipmill.curate`, `score` and `merge`: jobs from Python, with scorers as objects and errors as exceptions."""

import json
import os
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from curation.fetch.location import local_uri
from curation.plural import plural
from curation.scoring.custom import ScorerError, reference_of
from curation.scoring.scorer import Scorer
from pipelines.api import whole_job
from pipelines.api.clips import Clips, open_clips
from pipelines.catalog.dataset import Dataset
from pipelines.changes.merging import merge as merging
from pipelines.changes.removal.plan import Deletion
from pipelines.changes.removal.prune import prune_clips
from pipelines.changes.removal.remove import remove_videos
from pipelines.errors import JobFailed, Refused
from pipelines.job.custom_scorers import with_scorers
from pipelines.job.output import job_locked
from pipelines.job.status.progress import Display, source_totals, total_failure
from pipelines.job.status.summary import dropped_lines, failed_everywhere, failed_scores, nothing_kept_lines
from pipelines.report.following import following
from pipelines.spec import Spec, parse_spec
from pipelines.spec.changes import adding_to, allow_named_key, apply, resolve
from pipelines.spec.checks import skipped_check_lines
from pipelines.spec.presets import with_preset

Place = str | os.PathLike[str]
AnyScorer = Scorer | type[Scorer] | str


def curate(
    videos: Place | Iterable[Place],
    output: Place,
    *,
    scorers: Sequence[AnyScorer] = (),
    preset: str | None = None,
    address: str | None = None,
    progress: bool = True,
    add: bool = False,
    retry_failed: bool = False,
    partition: str | None = None,
    **spec: Any,
) -> Clips:
    """Cut videos into clips and score them, as `clipmill curate` does. Calling it again resumes the job.

    Args:
        videos: files, folders, globs, lists or URLs.
        output: the dataset's folder or URL.
        scorers: your own, as objects, classes, `module:name` or names of entry points.
        preset: ready-made rules for the job's decision. By default the dataset's, and `clean` for a new one. `none`
            keeps every clip.
        address: of a Ray cluster.
        progress: show it on standard error.
        add: add the videos to the existing dataset `output`, with the settings that it has. With no videos and a
            lower minimum, as in `curate([], output, add=True, clips={"min": "1 s"})`, it gains its short shots.
        retry_failed: try every video that has failed again, not only those whose failure is transient.
        partition: such as `"3/100"`: curate only this fraction of the videos. `merge` joins the partitions.
        spec: other keys of a job spec, e.g. `models={"profile": "small"}` or `gates={"black": {"max": 0.5}}`.

    Returns:
        All clips. `.decision("default")` gives those that the job's rules keep.

    Raises:
        SpecError, Refused: something is wrong before work starts.
        JobFailed: the dataset cannot be written, no video can be read, or a score failed on every clip.
        ClusterError: Ray cannot be started or reached.
    """
    names, objects = _named(scorers)
    uris = [local_uri(os.fspath(each)) for each in ([videos] if isinstance(videos, str | os.PathLike) else videos)]
    inputs = {**spec.get("input", {}), "uris": uris}
    data: dict[str, Any] = spec | {"input": inputs, "output": os.fspath(output), "scorers": names}
    with job_locked(os.fspath(output)):
        if add:
            data = adding_to(os.fspath(output), uris, names)
            for change in _assignments(spec):
                apply(data, change)
        if partition is not None:
            data["input"]["partition"] = partition
        if preset:
            data["decision"] = {**data.get("decision", {}), "preset": preset}
        job = with_preset(parse_spec(data, "curate"), warnings.warn)
        allow_named_key(job, _assignments(spec), os.fspath(output) if add else None)
        job = job.with_input(retry_failed=True) if retry_failed else job
        return _run(partial(whole_job.curate, add=add), with_scorers(job, objects), address, progress)


def score(
    dataset: Place,
    *,
    scorers: Sequence[AnyScorer] = (),
    decision: str | None = None,
    address: str | None = None,
    progress: bool = True,
    **changes: Mapping[str, Any],
) -> Clips:
    """Add scores to the clips of a dataset, as `clipmill score` does. Arguments and errors are those of `curate`.

    Args:
        decision: score only the clips that it keeps.
        changes: to the sections `scores`, `models` and `resources` of its spec, e.g. `models={"profile": "offline"}`.
    """
    names, objects = _named(scorers)
    with job_locked(os.fspath(dataset)):
        job = resolve(os.fspath(dataset), tuple(_assignments({**changes, **({"scorers": names} if names else {})})))
        allow_named_key(job, _assignments(changes), os.fspath(dataset))
        job = with_scorers(job, objects, only=names)
        return _run(partial(whole_job.score, decision=decision), job, address, progress)


def merge(
    parts: Place | Iterable[Place],
    output: Place,
    *,
    copy: bool = False,
    shards: bool = False,
    partial: bool = False,
    mixed_models: bool = False,
    address: str | None = None,
    progress: bool = True,
) -> Clips:
    """Join partitions or unrelated datasets, as `clipmill merge` does. Returns all clips; errors are those of `curate`.

    Args:
        parts: folders, URLs or globs.
        copy: copy the clips of partitions also where they cannot be hard-linked.
        shards: write the shards of the job's decision.
        partial: continue without the partitions that are missing or unfinished.
        mixed_models: accept a column whose scores are from different models.
    """
    names = [os.fspath(each) for each in ([parts] if isinstance(parts, str | os.PathLike) else parts)]
    options = merging.Options(copy, shards, partial, mixed_models)
    with Display() if progress else nullcontext(lambda _: None) as show:
        merged = merging.merge(names, os.fspath(output), options, address, show)
    for line in () if progress else merged.warnings:  # the display has shown them
        warnings.warn(line, stacklevel=2)
    return open_clips(merged.dataset.storage.root)


def _assignments(changes: Mapping[str, Any], above: str = "") -> Iterable[str]:
    for key, value in changes.items():
        if isinstance(value, Mapping):
            yield from _assignments(value, f"{above}{key}.")
        else:
            yield f"{above}{key}={json.dumps(value, default=os.fspath)}"


def _named(scorers: Sequence[AnyScorer]) -> tuple[list[str], dict[str, Any]]:
    """The scorers as a spec names them, and those that are objects by these names."""
    if isinstance(scorers, str) or not isinstance(scorers, Sequence):
        raise Refused("scorers: takes a list")
    try:
        names = [each if isinstance(each, str) else reference_of(each) for each in scorers]
    except ScorerError as error:
        raise Refused(f"scorers: {error}") from None
    if twice := [name for name in names if names.count(name) > 1]:
        raise Refused(f"scorers: {twice[0]} is given twice")
    return names, {name: each for name, each in zip(names, scorers, strict=True) if not isinstance(each, str)}


def _run(job: Callable[..., Dataset], spec: Spec, address: str | None, progress: bool) -> Clips:
    with Display() if progress else nullcontext(lambda _: None) as show:
        dataset = job(spec, address, show)
    if reasons := total_failure(source_totals(dataset)):
        raise JobFailed(f"no video could be used ({reasons}); see {dataset}/sources")
    failed = failed_scores(dataset)
    if problem := failed_everywhere(failed):
        raise JobFailed(problem)
    for name, each in failed.items():
        if each.failures:
            count = sum(each.reasons[reason] for reason in each.failures)
            warnings.warn(
                f"{name} failed on {count} of {plural(each.clips, 'clip')} ({each.failures[0]})", stacklevel=3
            )
    if lines := nothing_kept_lines(dataset, spec.decision.name):
        warnings.warn("\n".join([*dropped_lines(dataset, spec.decision.name), *lines]), stacklevel=3)
    if lines := skipped_check_lines(spec):
        warnings.warn("\n".join(lines), stacklevel=3)
    return open_clips(spec.output)


# ----------------------------------------------------------------------------------------------------------------------
# `clipmill.remove` and `clipmill.prune`. Unlike the commands, they do not ask.


def remove(dataset: Place, sources: Place | Iterable[Place], *, dry_run: bool = False) -> Deletion:
    """Remove videos from a dataset, as `clipmill remove --yes` does. Warns of exported folders that were not found.

    Args:
        sources: paths, URLs, file names, patterns, source ids or clip ids.
        dry_run: only return what would be deleted.

    Raises:
        DatasetError: a source matches no video, or a job is writing to the dataset. Nothing is deleted then.
            Also, after all else is done, if a copy of the footage remains.
    """
    done = remove_videos(os.fspath(dataset), _listed(sources), dry_run, lambda _: True, lambda _: None)
    if done.exports and not dry_run:
        warnings.warn(f"exported folders may still hold removed clips: {', '.join(done.exports)}", stacklevel=2)
    if not dry_run and (lost := [part for part, clips in done.parts.items() if clips < 0]):
        warnings.warn(f"parts that were not found may still hold removed clips: {', '.join(lost)}", stacklevel=2)
    return done


def prune(dataset: Place, decisions: str | Iterable[str], *, dry_run: bool = False) -> Deletion:
    """Delete the media of the clips that all of these decisions drop, as `clipmill prune --yes` does.

    Raises:
        DatasetError: there is no such decision, or a job is writing to the dataset. Nothing is deleted then.
    """
    with following():
        return prune_clips(os.fspath(dataset), _listed(decisions), dry_run, lambda _: True, lambda _: None)


def _listed(given: Place | Iterable[Place]) -> list[str]:
    return [os.fspath(each) for each in ([given] if isinstance(given, str | os.PathLike) else given)]
