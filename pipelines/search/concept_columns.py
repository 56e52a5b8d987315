"""Write the columns of the concepts that words and examples define. Only stored embeddings are read.

A column's `_model` is a hash of all that its values depend on, so only the files of `clips/` in which some row has
another one are written, and their other columns are only copied. They replace the old ones in one step.
The caller holds the job's lock.
"""

import hashlib
import json
import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, correction_of
from curation.dataset.column_writer import with_columns
from curation.dataset.schema import conformed, merged_schema
from curation.scorers.concepts import classifier
from curation.scorers.concepts.classifier import Classifier, Description
from curation.scorers.concepts.scorer import concept_column, is_concept
from curation.scoring.column import SCORED_ON
from curation.weights.packaged import WeightsUnavailable
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.rows.corrected_scores import add_scores, drop_columns, scoring_id
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.rows.parts import ClipPart, clip_parts
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.score_columns import read_table
from pipelines.catalog.tables.commit import replace_tables, stage_file
from pipelines.catalog.tables.tasks import over_parts, show_step, wide_tasks
from pipelines.errors import Refused
from pipelines.search import examples
from pipelines.search.quantizer import Rounded
from pipelines.search.towers import Towers
from pipelines.search.vectors import InFile
from pipelines.spec import Spec
from pipelines.store.embedding_file import EmbeddingFile, count_models, usual_model

_INPUTS = ("clip_id", "gate", "embedding", "embedding_model", CORRECTION)
_Frames = dict[str, np.ndarray]
"""The embeddings (frames, dimension) of clips, by clip id."""


class _Survey(NamedTuple):
    """Of one part.

    Attributes:
        models: the number of embeddings by their model.
        versions: by concept, the values of `_model` in its stored rows.
        has_examples: whether some of its stored clips have an answer.
        corrected: `_INPUTS` of its corrected clips.
    """

    models: Counter[str]
    versions: dict[str, set[str | None]]
    has_examples: bool
    corrected: pa.Table


@dataclass(frozen=True)
class _Scorer:
    """Gives clips the column of one concept. Without a classifier, only the answered clips get a value."""

    name: str
    version: str
    classifier: Classifier | None
    answers: Mapping[str, bool]

    def columns(self, clips: pa.Table, embeddings: Rounded) -> dict[str, pa.Array]:
        """Return value, error and model. A clip that a gate has stopped has none of them."""
        values, is_embedded = np.full(len(clips), np.nan, np.float32), np.zeros(len(clips), np.int8)
        is_embedded[embeddings.places] = 1
        if self.classifier:
            values[embeddings.places] = embeddings.probabilities(self.classifier)
        answered = pc.index_in(clips["clip_id"], pa.array(self.answers, pa.string()))
        answers = np.array(list(self.answers.values()), np.float32)
        values[np.asarray(answered.is_valid())] = answers[np.asarray(answered.drop_null())]
        is_gated, is_missing = np.asarray(clips["gate"].is_valid()), np.isnan(values)
        reasons = pa.array(["no_embedding", "no_examples"])
        return {
            self.name: pa.array(values, mask=is_gated | is_missing),
            f"{self.name}_error": reasons.take(pa.array(is_embedded, mask=is_gated | ~is_missing)),
            f"{self.name}_model": pc.if_else(is_gated, None, self.version),
        }


@dataclass
class _Concept:
    """A concept with its examples. `frames`: the embeddings of the answered clips that have some, by clip id."""

    dataset: Dataset
    name: str
    text: str | None
    model: str
    answers: Mapping[str, bool]
    frames: Mapping[str, np.ndarray]

    @cached_property
    def images(self) -> dict[str, bool]:
        return examples.image_answers(self.dataset, self.name)

    @cached_property
    def version(self) -> str:
        digest = hashlib.sha256(json.dumps([self.text, self.model, self.answers, self.images]).encode())
        for frames in self.frames.values():
            digest.update(frames.tobytes())
        return f"concept{classifier.VERSION}@{digest.hexdigest()[:12]}"

    def scorer(self, towers: Towers) -> _Scorer:
        """Raises Refused if new words or images need a model that is not here."""
        images = [(examples.read_image(self.dataset, path), answer) for path, answer in self.images.items()]
        try:
            return _Scorer(self.name, self.version, self._classifier(towers, images), self.answers)
        except (WeightsUnavailable, ValueError) as error:
            way_out = "`clipmill score` downloads the job's model, and embeds the clips with it"
            raise Refused(f"concepts.{self.name}: {self.model} is not here ({error}); {way_out}") from None

    def _classifier(self, towers: Towers, images: Sequence[tuple[np.ndarray, bool]]) -> Classifier | None:
        shown = [(frames, self.answers[clip_id]) for clip_id, frames in self.frames.items()]
        if not self.model or not (self.text or any(self.images.values()) or any(yes for _, yes in shown)):
            return None
        shown += [(towers.image(frame, self.name)[None], answer) for frame, answer in images]
        yes, no = ([frames for frames, answer in shown if answer is wanted] for wanted in (True, False))
        direction_of = partial(towers.direction, concept=self.name)
        return classifier.fit(self.model, direction_of, Description(self.text or "", yes=yes, no=no))


def update_concepts(spec: Spec, dataset: Dataset) -> list[str]:
    """Bring the columns up to date with the spec, the examples and the embeddings.

    Returns warnings. Raises Refused.
    """
    texts = {name: concept.text for name, concept in spec.embedded_concepts().items()}
    if not texts:
        return []
    stored, edits = dataset.clip_schema(), Edits(dataset)
    check_names(list(texts), stored)
    schema = merged_schema([stored, *(pa.schema(concept_column(*item).fields()) for item in texts.items())])
    parts = [replace(part, schema=schema) for part in clip_parts(dataset, edits)]
    if not parts:
        return []
    answers = {name: examples.answers(edits, name) for name in texts}
    answered = pa.array(set[str]().union(*answers.values()), pa.string())
    surveys = list(over_parts(_survey, parts, list(texts), answered, step="looking for outdated concepts"))
    models = sum((survey.models for survey in surveys), Counter[str]())
    model = usual_model(models) or ""
    corrected = pa.concat_tables(survey.corrected for survey in surveys)
    with_examples = [part for part, survey in zip(parts, surveys, strict=True) if survey.has_examples]
    frames = _example_frames(with_examples, corrected, model, answered)
    towers, scorers, outdated = Towers(dataset, model), [], set[str]()
    for name, text in texts.items():
        its_frames = {clip_id: frames[clip_id] for clip_id in answers[name] if clip_id in frames}
        concept = _Concept(dataset, name, text, model, answers[name], its_frames)
        behind = [part for part, its in zip(parts, surveys, strict=True) if its.versions[name] - {concept.version}]
        outdated.update(file for part in behind for file in part.names)
        if behind or len(corrected):  # a corrected clip may have been embedded again since
            scorers.append(concept.scorer(towers))
    _score_corrected(dataset, corrected, model, scorers)
    _rewrite(dataset, sorted(outdated), schema, model, scorers)
    return _warnings(dataset, corrected, scorers) if model else []


def check_names(concepts: Sequence[str], stored: pa.Schema) -> None:
    """Raise Refused if a concept would overwrite a column of another kind."""
    for field in stored:
        if field.name.lower() in concepts and not is_concept(field):  # SQL ignores case
            raise Refused(f"concepts.{field.name}: the dataset has another column of this name; choose another")


def drop_concept(dataset: Dataset, name: str) -> None:
    """Delete a concept's column, if the dataset has it."""
    schema, columns = dataset.clip_schema(), [name + end for end in ("", "_error", "_model", SCORED_ON)]
    drop_columns(dataset, columns)
    if name in schema.names:
        rest = pa.schema([field for field in schema if field.name not in columns], schema.metadata)
        _rewrite(dataset, dataset.part_files("clips"), rest)


def _warnings(dataset: Dataset, corrected: pa.Table, scorers: Sequence[_Scorer]) -> list[str]:
    lines = [
        f"concepts.{scorer.name}: it has no text and no example with an embedding, so it scores no clip"
        for scorer in scorers
        if scorer.classifier is None
    ]
    corrections = map(correction_of, corrected.select([CORRECTION]).to_pylist())
    if stale := sum("embedding" in each.stale for each in corrections if each):
        command = shlex.join(["clipmill", "score", str(dataset), "--only", "corrected"])
        lines.append(f"concepts: corrected clips ({stale}) have the values of their earlier frames; run `{command}`")
    return lines


def _survey(part: ClipPart, concepts: Sequence[str], answered: pa.Array) -> _Survey:
    columns = ["clip_id", "gate", "embedding_model", "embedding_error", *(f"{name}_model" for name in concepts)]
    stored = replace(part, corrections=None).read(columns)
    ids, stored = stored.select(["clip_id"]), stored.filter(pc.field("gate").is_null())
    models = Counter(count_models(stored))
    versions = {name: set(pc.unique(stored[f"{name}_model"]).to_pylist()) for name in concepts}
    corrected = part.schema.empty_table().select(_INPUTS)
    if part.corrections:  # their rows are in memory, so the stored embeddings need not be read
        corrected = part.corrections.applied(conformed(ids, corrected.schema)).filter(pc.field(CORRECTION).is_valid())
    return _Survey(models, versions, bool(pc.any(pc.is_in(ids["clip_id"], answered)).as_py()), corrected)


def _example_frames(parts: Sequence[ClipPart], corrected: pa.Table, model: str, answered: pa.Array) -> _Frames:
    frames: _Frames = {}
    for stored in over_parts(_stored_frames, parts, model, answered, step="reading examples"):
        frames |= stored
    for clip_id in corrected["clip_id"].to_pylist():
        frames.pop(clip_id, None)
    return frames | _frames_of(corrected, Rounded.of_table(corrected, model), answered)


def _stored_frames(part: ClipPart, model: str, answered: pa.Array) -> _Frames:
    dataset, frames = Dataset(part.root), _Frames()
    for name in part.names:
        clips = dataset.clip_part(name, ["clip_id"])
        wanted = ClipSet.of(np.asarray(pc.is_in(clips["clip_id"], answered)))
        if len(wanted):
            file = InFile(
                slice(0, len(clips)), EmbeddingFile.open(part.root, f"clips/{name}", model), index_root=part.root
            )
            frames |= _frames_of(clips, Rounded.joined(file.read(wanted)), answered)
    return frames


def _frames_of(clips: pa.Table, embeddings: Rounded, wanted: pa.Array) -> _Frames:
    places = np.flatnonzero(np.asarray(pc.is_in(clips["clip_id"], wanted))).tolist()
    found = {clips["clip_id"][place].as_py(): embeddings.frames(place) for place in places}
    return {clip_id: frames for clip_id, frames in found.items() if frames is not None}


def _score_corrected(dataset: Dataset, clips: pa.Table, model: str, scorers: Sequence[_Scorer]) -> None:
    """Values of a clip's earlier states are dropped, so that no undo brings back those of an older definition."""
    columns = _columns(scorers, clips, Rounded.of_table(clips, model))
    drop_columns(dataset, list(columns))
    states = ((row["clip_id"], correction_of(row)) for row in clips.select(["clip_id", CORRECTION]).to_pylist())
    ids = [scoring_id(clip_id, correction.key) for clip_id, correction in states if correction]
    add_scores(dataset, pa.table({"clip_id": pa.array(ids, pa.string())} | columns))


def _columns(scorers: Sequence[_Scorer], clips: pa.Table, embeddings: Rounded) -> dict[str, pa.Array]:
    return {name: values for scorer in scorers for name, values in scorer.columns(clips, embeddings).items()}


def _rewrite(
    dataset: Dataset, files: Sequence[str], schema: pa.Schema, model: str = "", scorers: Sequence[_Scorer] = ()
) -> None:
    if not files:
        return
    calls = ((dataset.storage.uri, name, schema, model, scorers) for name in files)
    digests: dict[str, str] = {}
    for name, digest in zip(files, wide_tasks(_write_file, calls), strict=True):
        digests[name] = digest
        show_step("scoring concepts", len(digests), len(files))
    replace_tables(dataset, dataset.part_files("clips"), digests, dataset.source_files())


def _write_file(root: str, name: str, schema: pa.Schema, model: str, scorers: Sequence[_Scorer]) -> str:
    dataset, columns = Dataset(root), {}
    with dataset.local_clip_file(name) as path:
        if scorers:
            columns = _columns(scorers, read_table(path, ["clip_id", "gate"]), Rounded.of_file(path, model))
        return stage_file(dataset.storage, "clips", name, with_columns(path, schema, columns))
