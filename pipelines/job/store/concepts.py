"""Write the columns of the concepts that words and examples define. Only stored embeddings are read.

A column's `_model` is a hash of all that its values depend on, so only the files of `clips/` in which some row has
another one are written. They replace the old ones in one step. The caller holds the job's lock.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from curation.clips.correction import CORRECTION, correction_of
from curation.dataset.extra_columns import merged_schema
from curation.dataset.segment import parquet_bytes
from curation.scorers.concepts import classifier
from curation.scorers.concepts.calibration import Phrases
from curation.scorers.concepts.classifier import Classifier, Description
from curation.scorers.concepts.column import concept_column, is_concept
from curation.scoring.column import SCORED_ON
from curation.weights.packaged import WeightsUnavailable
from pipelines.catalog import examples
from pipelines.catalog.corrected_scores import add_scores, drop_columns, scoring_id
from pipelines.catalog.dataset import NEXT, Dataset
from pipelines.catalog.edits import Edits
from pipelines.catalog.parts import ClipPart, clip_parts, over_parts, show_step
from pipelines.catalog.towers import load_towers
from pipelines.job.errors import Refused
from pipelines.job.spec import Spec
from pipelines.job.store.commit import replace_tables
from workers.tasks import each

_FRAMES = 3
_CLIPS_AT_ONCE = 1 << 10
_INPUTS = ("clip_id", "gate", "embedding", "embedding_model", CORRECTION)


class _Survey(NamedTuple):
    """Of one part.

    Attributes:
        models: the number of embeddings by their model.
        versions: by concept, the values of `_model` in its stored rows.
        rows: `_INPUTS` of its examples and its corrected clips.
    """

    models: Counter[str]
    versions: dict[str, set[str | None]]
    rows: pa.Table


@dataclass(frozen=True)
class _Scorer:
    """Gives clips the column of one concept. Without a classifier, only the answered clips get a value."""

    name: str
    version: str
    model: str | None
    classifier: Classifier | None
    answers: Mapping[str, bool]

    def columns(self, clips: pa.Table) -> dict[str, pa.Array]:
        """Return value, error and model. A clip that a gate has stopped has none of them."""
        values = np.full(len(clips), np.nan, np.float32)
        is_embedded = _is_embedded(clips, self.model)
        if self.classifier:
            for start in range(0, len(clips), _CLIPS_AT_ONCE):
                rows = slice(start, start + _CLIPS_AT_ONCE)
                if is_embedded[rows].any():
                    frames = _frames(clips["embedding"][rows].filter(is_embedded[rows]))
                    values[rows][is_embedded[rows]] = self.classifier.probabilities(frames)
        answered = pc.index_in(clips["clip_id"], pa.array(self.answers, pa.string()))
        answers = np.array(list(self.answers.values()), np.float32)
        values[np.asarray(answered.is_valid())] = answers[np.asarray(answered.drop_null())]
        is_gated, is_missing = np.asarray(clips["gate"].is_valid()), np.isnan(values)
        errors = np.where(is_embedded, "no_examples", "no_embedding")
        return {
            self.name: pa.array(values, mask=is_gated | is_missing),
            f"{self.name}_error": pa.array(errors, pa.string(), mask=is_gated | ~is_missing),
            f"{self.name}_model": pa.array(np.full(len(clips), self.version), pa.string(), mask=is_gated),
        }


@dataclass
class _Concept:
    """A concept with its examples. `frames`: the embeddings of the answered clips that have some, by clip id."""

    dataset: Dataset
    name: str
    text: str | None
    model: str | None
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

    def scorer(self) -> _Scorer:
        """Raises Refused if words or images need a model that is not here."""
        return _Scorer(self.name, self.version, self.model, self._classifier(), self.answers)

    def _classifier(self) -> Classifier | None:
        shown = [(frames, self.answers[clip_id]) for clip_id, frames in self.frames.items()]
        if self.model is None or not (self.text or any(self.images.values()) or any(yes for _, yes in shown)):
            return None
        for path, answer in self.images.items():
            shown.append((self._towers.embed_images([examples.read_image(self.dataset, path)]), answer))
        yes, no = ([frames for frames, answer in shown if answer is wanted] for wanted in (True, False))
        phrases = Phrases(self.model, lambda texts: self._towers.embed_texts(texts))
        return classifier.fit(self.model, phrases, Description(self.text or "", yes=yes, no=no))

    @cached_property
    def _towers(self) -> Any:
        try:
            return load_towers(self.dataset, str(self.model), images=bool(self.images))
        except (WeightsUnavailable, ValueError) as error:
            way_out = "`clipmill score` downloads the job's model, and embeds the clips with it"
            raise Refused(f"concepts.{self.name}: {self.model} is not here ({error}); {way_out}") from None


def update_concepts(spec: Spec, dataset: Dataset) -> None:
    """Bring the columns up to date with the spec, the examples and the embeddings. Raises Refused."""
    texts = {name: concept.text for name, concept in spec.embedded_concepts().items()}
    if not texts:
        return
    stored, edits = dataset.clip_schema(), Edits(dataset)
    check_names(list(texts), stored)
    schema = merged_schema([stored, *(pa.schema(concept_column(*item).fields()) for item in texts.items())])
    parts = [replace(part, schema=schema) for part in clip_parts(dataset, edits)]
    if not parts:
        return
    answers = {name: examples.answers(edits, name) for name in texts}
    answered = pa.array(set[str]().union(*answers.values()), pa.string())
    surveys = list(over_parts(_survey, parts, list(texts), answered, step="reading examples"))
    rows = pa.concat_tables(survey.rows for survey in surveys).sort_by("clip_id")
    models = sum((survey.models for survey in surveys), Counter[str]())
    model = min(models, key=lambda name: (-models[name], name), default=None)
    corrected = rows.filter(rows[CORRECTION].is_valid())
    scorers, outdated = [], set[str]()
    for name, text in texts.items():
        concept = _Concept(dataset, name, text, model, answers[name], _frames_by_id(rows, model, answers[name]))
        behind = [part for part, its in zip(parts, surveys, strict=True) if its.versions[name] - {concept.version}]
        outdated.update(file for part in behind for file in part.names)
        if behind or len(corrected):  # a corrected clip may have been embedded again since
            scorers.append(concept.scorer())
    _score_corrected(dataset, corrected, scorers)
    _rewrite(dataset, sorted(outdated), schema, scorers)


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
        _rewrite(dataset, dataset.part_files("clips"), rest, [])


def _survey(part: ClipPart, concepts: Sequence[str], answered: pa.Array) -> _Survey:
    columns = ["gate", "embedding_model", "embedding_error", *(f"{name}_model" for name in concepts)]
    stored = replace(part, corrections=None).read(columns).filter(pc.field("gate").is_null())
    counts = pc.value_counts(stored.filter(pc.field("embedding_error").is_null())["embedding_model"].drop_null())
    models = Counter({count["values"]: count["counts"] for count in counts.to_pylist()})
    versions = {name: set(pc.unique(stored[f"{name}_model"]).to_pylist()) for name in concepts}
    wanted = pc.field("clip_id").isin(answered) | pc.field(CORRECTION).is_valid()
    rows = part.schema.empty_table().select(_INPUTS)
    if len(part.read(["clip_id", CORRECTION]).filter(wanted)):
        rows = part.read(_INPUTS).filter(wanted)
    return _Survey(models, versions, rows)


def _is_embedded(clips: pa.Table, model: str | None) -> np.ndarray:
    is_of_model = pc.equal(clips["embedding_model"], pa.scalar(model, pa.string())).fill_null(False)
    return np.asarray(pc.and_(is_of_model, clips["embedding"].is_valid()), bool)


def _frames(embeddings: pa.ChunkedArray) -> np.ndarray:
    """(clips, frames, dimension)."""
    numbers: np.ndarray = pc.list_flatten(embeddings).to_numpy().astype(np.float32)
    return numbers.reshape(len(embeddings), _FRAMES, -1)


def _frames_by_id(rows: pa.Table, model: str | None, clip_ids: Mapping[str, bool]) -> dict[str, np.ndarray]:
    rows = rows.filter(_is_embedded(rows, model)).filter(pc.field("clip_id").isin(pa.array(clip_ids, pa.string())))
    return dict(zip(rows["clip_id"].to_pylist(), _frames(rows["embedding"]), strict=True)) if len(rows) else {}


def _score_corrected(dataset: Dataset, clips: pa.Table, scorers: Sequence[_Scorer]) -> None:
    """Values of a clip's earlier states are dropped, so that no undo brings back those of an older definition."""
    columns = {name: values for scorer in scorers for name, values in scorer.columns(clips).items()}
    drop_columns(dataset, list(columns))
    states = ((row["clip_id"], correction_of(row)) for row in clips.select(["clip_id", CORRECTION]).to_pylist())
    ids = [scoring_id(clip_id, correction.key) for clip_id, correction in states if correction]
    add_scores(dataset, pa.table({"clip_id": pa.array(ids, pa.string())} | columns))


def _rewrite(dataset: Dataset, files: Sequence[str], schema: pa.Schema, scorers: Sequence[_Scorer]) -> None:
    if not files:
        return
    calls = ((dataset.storage.uri, name, schema, scorers) for name in files)
    for done, _ in enumerate(each(_write_file, calls), 1):
        show_step("scoring concepts", done, len(files))
    replace_tables(dataset, dataset.part_files("clips"), dataset.source_files())


def _write_file(root: str, name: str, schema: pa.Schema, scorers: Sequence[_Scorer]) -> None:
    dataset = Dataset(root)
    clips = dataset.clip_part(name, schema=schema)
    for scorer in scorers:
        for column, values in scorer.columns(clips).items():
            clips = clips.set_column(schema.get_field_index(column), schema.field(column), values)
    dataset.storage.write(f"clips/{NEXT}{name}", parquet_bytes(clips))
