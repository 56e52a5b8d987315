"""Define, refine and delete the concepts of a dataset: what `clipmill concept`, Python and Browse run.

The definition goes into `job.yaml`, so every later job scores it. Each step can be repeated after an interruption.
"""

import os
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, correction_of
from curation.dataset.segment import PRUNED
from curation.rules.rules import AMONG, parse_rules
from curation.scorers.concepts.calibration import is_calibrated
from curation.scorers.embedding.frame_size import MIN_SIDE_PX
from curation.weights.fetch import fetch_missing
from curation.weights.implementations import IMPLEMENTATIONS, SEARCH_MODEL
from curation.weights.retired import retired_model
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.decisions.files import names, read_decision, write_decision
from pipelines.catalog.queries.cache import open_catalog
from pipelines.catalog.rows.journal import CONCEPT, Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.tables.tasks import over_parts
from pipelines.catalog.transaction import transaction
from pipelines.choices.footage.record import discard
from pipelines.errors import Refused
from pipelines.job.preflight import check_weights
from pipelines.search import examples
from pipelines.search.concept_columns import check_names, drop_concept, update_concepts
from pipelines.search.find import is_clip_id, read_picture
from pipelines.spec import Spec, SpecError, parse_spec
from pipelines.spec.changes import check_server, resolve, write_job
from pipelines.spec.former_models import retired_role_warnings, with_former_models

Example = str | os.PathLike[str]
"""A clip's id, or the path of an image."""


@dataclass(frozen=True)
class Definition:
    """What is said of a concept. Whatever is left out stays as it is; an answer of None is taken back.

    Attributes:
        text: an empty one takes the words away.
        clips: answers by clip id.
        images: RGB frames with their answers.
        decision: only the clips that it keeps are embedded or asked about.
    """

    text: str | None = None
    ask: str | None = None
    clips: Mapping[str, bool | None] = field(default_factory=dict)
    images: Sequence[tuple[np.ndarray, bool | None]] = ()
    decision: str | None = None


def definition(
    text: str | None,
    ask: str | None,
    *,
    yes: Iterable[Example],
    no: Iterable[Example],
    reset: Iterable[Example],
    decision: str | None,
) -> Definition:
    """Tell the clip ids from the paths of images, and read those. Raises DatasetError."""
    answers: dict[str, bool | None] = {}
    for listed, answer in ((yes, True), (no, False), (reset, None)):
        for each in [listed] if isinstance(listed, str | os.PathLike) else listed:
            example = os.fspath(each)
            if answers.setdefault(example, answer) is not answer:
                raise DatasetError(f"{example} has two different answers")
    clips = {example: answer for example, answer in answers.items() if is_clip_id(example)}
    images = tuple((read_picture(path, path), answer) for path, answer in answers.items() if path not in clips)
    return Definition(text, ask, clips, images, decision)


def stored_spec(dataset: Dataset) -> Spec:
    """Return the dataset's job. Raises DatasetError."""
    with _plain_errors():
        return resolve(dataset.storage.url(), ())


def define(dataset: Dataset, name: str, given: Definition) -> None:
    """Store a definition and its examples, without scoring. Raises DatasetError, and has then changed nothing."""
    with _changing(dataset) as before:
        spec = _with_concept(before, dataset, name, given)
        concept, earlier = spec.concepts[name], before.concepts.get(name)
        check_names([name], dataset.clip_schema())
        if given.decision:
            read_decision(dataset, given.decision)
        if concept.ask and (given.clips or given.images):
            raise DatasetError(f"{name} is a question, which takes no examples; those are for a concept with a text")
        if not (concept.text or concept.ask or _has_yes(dataset, name, given)):
            if not earlier:
                others = f" (it has {', '.join(before.concepts)})" if before.concepts else ""
                way_out = "give it a text, a question or an example of it"
                raise DatasetError(f"{dataset} has no concept {name}{others}; {way_out}")
            way_out = "give it a text or another example, or delete it with `clipmill concept --delete`"
            raise DatasetError(f"{name} would have neither words nor an example of it; {way_out}")
        _check_examples(dataset, given)
        if concept.ask:
            check_server(spec.models)
        running = with_former_models(spec)
        if not concept.ask and "similarity" not in running.choices():
            raise DatasetError("; ".join(retired_role_warnings(spec, running)))
        if concept.ask or spec.models != before.models:
            check_weights(running, fetch=True)
        elif concept.text or given.images:
            needed = {"similarity": running.choices()["similarity"]}
            if unavailable := fetch_missing(needed):
                raise DatasetError("; ".join(unavailable))
        if earlier and earlier.ask != concept.ask:  # clips that are not asked again must not keep the old answer
            drop_concept(dataset, name)
        write_job(dataset.storage, spec)
        examples.set_answers(Edits(dataset), name, given.clips)
        for frame, answer in given.images:
            examples.set_image_answer(dataset, name, frame, answer)


def needs_models(dataset: Dataset, name: str) -> bool:
    """Whether scoring the concept decodes clips: for a question, or for the embeddings that are missing."""
    if stored_spec(dataset).concepts[name].ask:
        return True
    return any(over_parts(_lacks_embeddings, clip_parts(dataset), step="looking for embeddings"))


def apply(dataset: Dataset, name: str) -> list[dict[str, Any]]:
    """Score the clips, and make the decisions that use the concept again. Returns these. Raises DatasetError."""
    with _changing(dataset) as spec:
        update_concepts(spec, dataset)
        catalog, made = open_catalog(dataset), []
        with catalog.lock, transaction(dataset):
            for record in _decisions_using(dataset, name):
                scores = catalog.now()
                rules = parse_rules(record, scores=scores.filterable)
                made.append(write_decision(dataset, scores, rules, record["name"]))
        return made


def advice(dataset: Dataset, name: str) -> str | None:
    """Return a line on how far the concept's model can be trusted, unless it is the best one."""
    spec = with_former_models(stored_spec(dataset))
    if spec.concepts[name].ask:
        return "a model's answers are not calibrated, and small ones lean to yes: choose the threshold in the dashboard"
    choices = spec.choices()
    model = choices["similarity"].implementation.name
    if model == SEARCH_MODEL:
        return None
    command = ["clipmill", "score", str(dataset), "--set", f"models.roles.similarity={SEARCH_MODEL}"]
    if "aesthetic" in choices and choices["aesthetic"].implementation.works_on:
        command += ["--set", "models.roles.aesthetic=off"]
    why = "is less accurate" if is_calibrated(model) else "is not calibrated, so check the threshold 0.5"
    return f"this dataset's model {model} {why}; to embed all clips with a better one: {shlex.join(command)}"


def delete(dataset: Dataset, name: str) -> None:
    """Delete a concept with its column and its examples. Raises DatasetError while a rule uses it."""
    with _changing(dataset) as before:
        if name not in before.concepts:
            raise DatasetError(f"{dataset} has no concept {name}; there are: {', '.join(before.concepts) or 'none'}")
        if using := [record["name"] for record in _decisions_using(dataset, name)]:
            raise DatasetError(f"the rules of {', '.join(using)} use {name}; decide them again without it first")
        data = before.model_dump(mode="json")
        for section in (data["concepts"], data["gates"], data["decision"]["rules"]):
            section.pop(name, None)
        spec, edits = parse_spec(data, "job.yaml"), Edits(dataset)
        drop_concept(dataset, name)
        examples.set_answers(edits, name, dict.fromkeys(examples.answers(edits, name)))
        discard(dataset, CONCEPT + name)
        dataset.storage.remove_tree(f"concepts/{name}")
        write_job(dataset.storage, spec)


@contextmanager
def _plain_errors() -> Iterator[None]:
    try:
        yield
    except (Refused, SpecError) as error:
        raise DatasetError(str(error)) from None


@contextmanager
def _changing(dataset: Dataset) -> Iterator[Spec]:
    """A transaction on the tables, which gives the job's spec."""
    stored_spec(dataset)  # no lock is left in a folder that is no dataset
    with _plain_errors(), transaction(dataset, tables=True):
        yield stored_spec(dataset)


def _with_concept(spec: Spec, dataset: Dataset, name: str, given: Definition) -> Spec:
    data = spec.model_dump(mode="json")
    concept = data["concepts"].get(name, {})
    if given.text is not None or given.ask is not None:
        concept = {"text": given.text or None, "ask": given.ask}
    if concept.get("ask") and (given.ask or given.decision):
        concept["only_kept"] = given.decision is not None
    data["concepts"][name] = concept
    if not concept.get("ask") and "similarity" not in spec.choices():
        data["models"]["roles"]["similarity"] = {"implementation": _embedding_model(dataset)}
    return parse_spec(data, "concept")


def _embedding_model(dataset: Dataset) -> str:
    """Return the implementation that the dataset has embeddings of, although its job has turned them off since."""
    for file in dataset.part_files("clips"):
        for model in pc.unique(dataset.clip_part(file, ["embedding_model"]).column(0).drop_null()).to_pylist():
            if retired := retired_model(model):
                return str(retired.name)
            if (name := model.partition("@")[0]) in IMPLEMENTATIONS["similarity"]:
                return str(name)
    return SEARCH_MODEL


def _has_yes(dataset: Dataset, name: str, given: Definition) -> bool:
    """Whether the concept has an example of itself once these answers are stored."""
    clips = examples.answers(Edits(dataset), name) | dict(given.clips)
    images: dict[str, bool | None] = dict(examples.image_answers(dataset, name))
    for frame, answer in given.images:
        images[examples.image_path(name, frame, True)] = answer
    return any(clips.values()) or any(images.values())


def _check_examples(dataset: Dataset, given: Definition) -> None:
    if any(min(frame.shape[:2]) < MIN_SIDE_PX for frame, _ in given.images):
        raise DatasetError(f"an image needs at least {MIN_SIDE_PX} px a side to be an example")
    if given.clips:
        found = over_parts(_among, clip_parts(dataset), pa.array(given.clips, pa.string()), step="finding examples")
        if unknown := set(given.clips).difference(*found):
            raise DatasetError(f"no clip has the id {min(unknown)!r}")


def _among(part: ClipPart, clip_ids: pa.Array) -> list[str]:
    return list(part.read(["clip_id"]).filter(pc.field("clip_id").isin(clip_ids))["clip_id"].to_pylist())


def _lacks_embeddings(part: ClipPart) -> bool:
    """Whether a clip that can be embedded has no embedding, or one from before its correction."""
    clips = part.read(["embedding_model", "gate", "media_file", CORRECTION])
    clips = clips.filter(pc.field("gate").is_null() & (pc.field("media_file") != PRUNED))
    corrections = map(correction_of, clips.filter(pc.field(CORRECTION).is_valid()).to_pylist())
    return bool(clips["embedding_model"].null_count) or any(each and "embedding" in each.stale for each in corrections)


def _scores_in(among: dict[str, Any] | None) -> list[str]:
    return [*among, *_scores_in(among.get(AMONG))] if among else []


def _decisions_using(dataset: Dataset, concept: str) -> list[dict[str, Any]]:
    found = []
    for name in names(dataset):
        with suppress(DatasetError):
            record = read_decision(dataset, name)
            best = record["rules"].get("balance", {}).get("rule", {}).get("best") or ""
            if concept in (*record["rules"], *_scores_in(record.get(AMONG)), best.partition(":")[0]):
                found.append(record)
    return found
