"""Finding clips by what they show: by words, by a clip or a picture that they are like, and by what they are not.

    finder = finder_of(open_clips(dataset).catalog.now())
    found = finder.find(Question(words="a dog runs on a beach", without=["text overlay"]), most=20)

Pictures are asked through the clips' embeddings, with both towers of the model that made them. Where there are none, or
that model is not here, words are looked for in the captions, and `Found.notes` says so.
"""

import gc
import operator
import os
import re
import shlex
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass, field, replace
from functools import partial
from threading import Lock
from typing import Any, BinaryIO, NamedTuple

import numpy as np
import pyarrow as pa
from PIL import Image, ImageOps, UnidentifiedImageError

from curation.advice import Advised, prefixed
from curation.errors import CannotScore
from curation.images import open_image
from curation.scorers.captions.kinds import CAPTIONS
from curation.scorers.captions.merge import content_words
from curation.scorers.concepts.calibration import unit
from curation.scorers.concepts.classifier import LIKELY, WITHOUT, Classifier, Description, fit, probability
from curation.scorers.duplicates.groups import clip_vectors
from curation.scorers.embedding.scorer import FRAMES
from curation.weights.implementations import SEARCH_MODEL
from curation.weights.packaged import WeightsUnavailable
from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.catalog.rows.journal import Edits
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import Snapshot
from pipelines.catalog.tables.sql import connect, text
from pipelines.search.towers import Towers
from pipelines.search.vectors import Vectors, Wanted, model_of

_CAPTION_CUTOFF = 0.6  # of the words, by rarity: one of two equally rare words is not enough, two of three are
_PICTURE_PX = 512  # of which the models see less: a photograph of 50 million pixels need not become as many numbers


@dataclass(frozen=True)
class Question:
    """What is looked for.

    Attributes:
        words: what the clip shows.
        like: ids of clips that it is like.
        pictures: files that it is like, or RGB frames (H, W, 3) as `read_picture` gives them.
        without: what it does not show, in words.
        captions: look for the words in captions and transcripts, though there may be embeddings.
        answers: by clip id, whether the clip shows it. Clips that are not there are ignored.
        unlike_pictures: RGB frames that do not show it.
        by_cosine: rank by the plain cosine, and not by the probability that a concept would give.
        concept: the concept whose words and images these are. Their embeddings are stored with it.
    """

    words: str = ""
    like: Sequence[str] = ()
    pictures: Sequence[str | np.ndarray] = ()
    without: Sequence[str] = ()
    captions: bool = False
    answers: Mapping[str, bool] = field(default_factory=dict)
    unlike_pictures: Sequence[np.ndarray] = ()
    by_cosine: bool = False
    concept: str = ""


@dataclass(frozen=True)
class Found:
    """Places in `scores`, the best first, how well each matches, and what a person should know.

    `likeness` is a probability, a cosine if that was asked for, or the weighted fraction of the words in a caption.
    """

    places: list[int]
    likeness: list[float]
    notes: list[str] = field(default_factory=list)
    cutoff: float = -1.0
    """The likeness from which a clip counts as a match."""
    telling_frame: Callable[[int], int] | None = field(default=None, compare=False)
    """By a clip's place, the number of the embedded frame that explains its probability."""

    def matching(self, least: float | None = None) -> Found:
        """Those at or above the cut-off, or `least` in its place."""
        least = self.cutoff if least is None else least
        count = bisect_right(self.likeness, -least, key=operator.neg)
        return replace(self, places=self.places[:count], likeness=self.likeness[:count], cutoff=least)


class Finder:
    """Answers queries about one dataset, from any number of threads. What the first has to open is kept."""

    def __init__(self, dataset: Dataset, scores: Snapshot, say: Callable[[str], None] = lambda line: None) -> None:
        """It reads nothing yet. `say` is told what takes a while."""
        self._dataset, self._scores, self._say = dataset, scores, say
        self._edits = Edits(dataset)
        self._towers_by_model: dict[str, Towers] = {}
        self._examples: dict[int, np.ndarray] = {}
        self._opened: Vectors | None = None
        self._opening = Lock()

    def prepare(self, question: Question | None = None) -> None:
        """Open the clips' vectors now, and the model that such a query needs, so that it need not wait for them."""
        question = question or Question()
        if not question.captions and self._no_pictures(question) is None:
            self._vectors()

    def find(self, question: Question, most: int, within: ClipSet | None = None, *, exact: bool = False) -> Found:
        """Return the best `most` clips among `within`, by default among all.

        In a large dataset, the index chooses them, and the likeness is an estimate after the first `RERANKED`.
        With `exact`, or if all clips are asked for, every embedding is read instead.

        Raises:
            DatasetError: this dataset cannot answer the query, or its clips have changed.
        """
        return self._find(question, Wanted(most, within, exact=exact))

    def matches(self, question: Question, least: float | None = None, within: ClipSet | None = None) -> Found:
        """Return all clips that `Found.matching` would leave of an exact search, without holding the others."""
        usual = -1.0 if question.by_cosine else LIKELY
        wanted = Wanted(max(1, self._scores.clips), within, usual if least is None else least, exact=True)
        return self._find(question, wanted).matching(least)

    @property
    def _model(self) -> str | None:
        return model_of(self._scores)

    @property
    def _towers(self) -> Towers:
        model = str(self._model)
        return self._towers_by_model.setdefault(model, Towers(self._dataset, model))  # all threads get the same

    def _find(self, question: Question, wanted: Wanted) -> Found:
        if not (question.words.strip() or question.like or question.pictures or question.answers):
            raise DatasetError("say what to look for: text, a clip or an image")
        why = "as asked" if question.captions else self._no_pictures(question)
        if why is None:
            return self._by_pictures(question, wanted)
        if question.like or question.pictures or question.answers:
            raise DatasetError(prefixed("cannot search by similarity: ", why))
        places, likeness = best_captions(self._scores, self._edits, question.words, question.without, wanted)
        notes = [] if question.captions else [prefixed("searched in captions: ", why)]
        return Found(places.tolist(), likeness.round(4).tolist(), notes, _CAPTION_CUTOFF)

    def _no_pictures(self, question: Question) -> str | None:
        """Why the clips' pictures cannot be asked; None where they can."""
        if self._model is None:
            command = f"clipmill score {shlex.quote(str(self._dataset))} --set models.roles.similarity={SEARCH_MODEL}"
            return Advised("no clip has an embedding", f"; `{command}` makes them", "embed")
        if question.words.strip() or question.without or question.pictures or question.unlike_pictures:
            try:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(copy_context().run, self._vectors)  # meanwhile, and with the caller's cluster
                    self._open_towers(question)
            except (WeightsUnavailable, ValueError, OSError) as error:
                return f"{self._model} is not here ({error})"
        return None

    def _open_towers(self, question: Question) -> None:
        """Load the model, unless a concept has stored all that it would give. Raises what `Towers` does."""
        if not question.concept:
            self._towers.open()
            return
        for picture in (*question.pictures, *question.unlike_pictures):
            self._picture(picture, question.concept)
        if words := question.words.strip():
            self._towers.direction(words, question.concept)

    def _vectors(self) -> Vectors:
        with self._opening:
            if self._opened is None:
                self._opened = Vectors(self._dataset.storage, self._scores, str(self._model), self._say)
            return self._opened

    def _by_pictures(self, question: Question, wanted: Wanted) -> Found:
        answers = {**question.answers, **dict.fromkeys(question.like, True)}
        places = places_by_id(self._scores, answers)
        frames = self._frames(places.values())
        for clip_id in question.like:
            if places.get(clip_id) not in frames:
                what = f"has no embedding by {self._model}" if clip_id in places else "is not there"
                raise DatasetError(f"{self._dataset}: clip {clip_id} {what}")
        answered = {place: answers[clip_id] for clip_id, place in sorted(places.items())}
        yes, no = (
            [frames[place] for place, given in answered.items() if given is answer and place in frames]
            + [self._picture(picture, question.concept)[None] for picture in pictures]
            for answer, pictures in ((True, question.pictures), (False, question.unlike_pictures))
        )
        described = Description(question.words.strip(), question.without, yes, no)
        if not (described.text or yes):
            raise DatasetError("no example of it has an embedding; give it words or another example")
        if question.by_cosine:
            return self._by_cosine(described, wanted)
        direction_of = partial(self._towers.direction, concept=question.concept)
        return self._by_probability(fit(str(self._model), direction_of, described), answered, wanted)

    def _frames(self, places: Collection[int]) -> dict[int, np.ndarray]:
        """Return the embeddings of examples. They are kept, since each answer about a concept repeats all others."""
        if new := [place for place in places if place not in self._examples]:
            self._examples.update(self._vectors().frames(new))
        return {place: self._examples[place] for place in places if place in self._examples}

    def _by_probability(self, classifier: Classifier, answered: Mapping[int, bool], wanted: Wanted) -> Found:
        """What a person has answered about a clip, by its place, stands."""
        places = np.array(sorted(answered), np.int64)
        if wanted.within is not None:
            places = places[wanted.within.has(places)]
        yes, no = ([place for place in places.tolist() if answered[place] is each] for each in (True, False))
        hits = self._vectors().best(classifier, replace(wanted, most=wanted.most + len(places)))
        others = hits[~np.isin(hits["place"], places)]
        likeness = [*[1.0] * len(yes), *probability(others["value"]).astype(float).round(4).tolist(), *[0.0] * len(no)]
        ranked = [*yes, *others["place"].tolist(), *no]
        telling_frame = partial(self._telling_frame, classifier, hits)
        return Found(ranked[: wanted.most], likeness[: wanted.most], cutoff=LIKELY, telling_frame=telling_frame)

    def _telling_frame(self, classifier: Classifier, hits: np.ndarray, place: int) -> int:
        """The products of a clip that was found are known, so no embedding is read for it."""
        if len(products := hits["products"][hits["place"] == place]):
            return Classifier(np.ones(1, np.float32), classifier.bias).telling_frame(products[0, :, None])
        frames = self._frames([place]).get(place)
        return FRAMES // 2 if frames is None else classifier.telling_frame(frames)

    def _by_cosine(self, described: Description, wanted: Wanted) -> Found:
        vectors = [clip_vectors(frames[None])[0] for frames in described.yes]
        if described.text:
            vectors.append(self._towers.embed_texts([described.text])[0])
        vector = np.mean(vectors, axis=0)
        if described.without:
            vector = vector - WITHOUT * self._towers.embed_texts(list(described.without)).mean(axis=0)
        hits = self._vectors().best(unit(vector).astype(np.float32), wanted)
        return Found(hits["place"].tolist(), hits["value"].astype(float).round(4).tolist())

    def _picture(self, picture: str | np.ndarray, concept: str) -> np.ndarray:
        """The vector of a picture."""
        frame = read_picture(picture, picture) if isinstance(picture, str) else picture
        try:
            return self._towers.image(frame, concept)
        except CannotScore as error:
            raise DatasetError(f"{picture if isinstance(picture, str) else 'the image'}: {error}") from None


def finder_of(snapshot: Snapshot, say: Callable[[str], None] = lambda line: None) -> Finder:
    """The snapshot's one finder, which keeps its model loaded. `say` counts if this call makes it."""

    def make() -> Finder:
        gc.collect()  # an earlier snapshot and its finder refer to each other, and hold a model
        return Finder(snapshot.dataset, snapshot, say)

    return snapshot.once("finder", make)


def places_by_id(clips: Snapshot, clip_ids: Iterable[str]) -> dict[str, int]:
    """The places of those of these clips that are there."""
    wanted = list(clip_ids)
    places = places_of_ids(clips, wanted).tolist()
    return {clip_id: place for clip_id, place in zip(wanted, places, strict=True) if place >= 0}


def is_clip_id(example: str) -> bool:
    """Whether an example names a clip, and not an image file."""
    return bool(re.fullmatch(r"[0-9a-f]{16,64}", example)) and not os.path.exists(example)


def read_picture(file: str | BinaryIO, name: str) -> np.ndarray:
    """The RGB frame (H, W, 3) of a picture, upright, not much larger than the models look at it. Raises DatasetError,
    which calls the file `name`."""
    try:
        with open_image(file) as picture:
            picture.draft("RGB", (_PICTURE_PX, _PICTURE_PX))  # a JPEG is decoded at about this size
            upright = ImageOps.exif_transpose(picture).convert("RGB")
    except FileNotFoundError:
        raise DatasetError(f"{name} is neither the id of a clip nor an image") from None
    except UnidentifiedImageError:
        raise DatasetError(f"{name} is not an image that can be read") from None
    except (OSError, SyntaxError, ValueError) as error:  # SyntaxError: a broken PNG
        raise DatasetError(f"{name} cannot be read as an image: {error}") from None
    scale = _PICTURE_PX / min(upright.size)
    if scale < 1:
        upright = upright.resize(
            [round(side * scale) for side in upright.size], Image.Resampling.LANCZOS, reducing_gap=3
        )
    return np.asarray(upright)


_TOLD = ("clip_id", "source_uri", "start_s", "duration_s", "thumbnail_size", *(f"caption_{kind}" for kind in CAPTIONS))


def told(clips: Snapshot, places: Sequence[int]) -> list[dict[str, Any]]:
    """What is said of clips that were found, in the order given."""
    return read_columns(clips, places, _TOLD)


def read_columns(scores: Snapshot, places: Sequence[int], columns: Sequence[str]) -> list[dict[str, Any]]:
    """A few columns of a few clips, with `clip_id` and `place`, in the order given. An unknown column is None."""
    stored = set(scores.clip_schema.names)
    names = [name for name in ("clip_id", *columns) if name in stored]
    rows = scores.take_rows(np.asarray(places, np.int64), names).to_pylist()
    return [dict.fromkeys(columns) | row | {"place": place} for row, place in zip(rows, places, strict=True)]


# ----------------------------------------------------------------------------------------------------------------------
# Rank clips by the words in their captions and transcripts: the more of a query's words, and the rarer, the better.

_MOST_WORDS = 60  # each has a bit of a whole number
_READ = ("clip_id", "transcript", *(f"caption_{kind}" for kind in CAPTIONS))


class _Search(NamedTuple):
    """`sql` gives the `place` of each clip that has any of the `words`, and a bit for each in `held`."""

    sql: str
    words: int
    most: int
    edited: pa.Table
    transcripts: pa.Table


class _Matches(NamedTuple):
    """The places of clips, the bits of their words, and how many clips of the whole part have each word."""

    places: np.ndarray
    held: np.ndarray
    counts: np.ndarray


def best_captions(
    scores: Snapshot, edits: Edits, words: str, without: Sequence[str], wanted: Wanted
) -> tuple[np.ndarray, np.ndarray]:
    """Return places, the best first, and the fraction of the words that each clip has, weighted by rarity."""
    terms = _terms(words)[:_MOST_WORDS]
    search = _Search(_sql(terms, without), len(terms), wanted.most, edits.refresh().captions(), edits.transcripts())
    found = _no_matches(search)
    for matches in scores.map(_search_part, search, wanted.within, step="searching captions"):
        found = _first_of_each_kind([found, matches], wanted.most)
    rarity = np.log1p(scores.clips / np.maximum(found.counts, 1))
    likeness = _bits(found.held, len(terms)) @ rarity / max(rarity.sum(), 1e-12)
    best = np.lexsort((found.places, -likeness))[: wanted.most]
    return found.places[best], likeness[best]


def _search_part(part: PartScores, search: _Search, within: ClipSet | None) -> _Matches:
    with connect() as con:
        con.register("edited", search.edited)
        con.register("transcripts", search.transcripts)
        con.register("clips", part.read(_READ).append_column("place", pa.array(np.arange(part.clips))))
        result = con.execute(search.sql).fetchnumpy()
    places, held = np.asarray(result["place"], np.int64), np.asarray(result["held"], np.int64)
    counts = _bits(held, search.words).sum(axis=0)
    if within is not None:
        places, held = places[within(places)], held[within(places)]
    return _first_of_each_kind([_Matches(part.start + places, held, counts)], search.most)


def _no_matches(search: _Search) -> _Matches:
    return _Matches(np.empty(0, np.int64), np.empty(0, np.int64), np.zeros(search.words, np.int64))


def _first_of_each_kind(found: Sequence[_Matches], most: int) -> _Matches:
    """Rarity is known only at the end. But of clips with the same words, only the first `most` can be the best."""
    places = np.concatenate([each.places for each in found])
    held = np.concatenate([each.held for each in found])
    order = np.lexsort((places, held))
    earlier = np.arange(len(order)) - np.searchsorted(held[order], held[order])
    kept = order[earlier < most]
    return _Matches(places[kept], held[kept], np.sum([each.counts for each in found], axis=0))


def _bits(held: np.ndarray, words: int) -> np.ndarray:
    """Return whether each clip has each word: bool (clips, words)."""
    as_bytes = held.astype("<i8").view(np.uint8).reshape(-1, 8)
    return np.unpackbits(as_bytes, axis=1, count=words, bitorder="little").view(bool)


def _sql(terms: Sequence[str], without: Sequence[str]) -> str:
    bits = " + ".join(f"({_holds(word)}::UTINYINT::BIGINT << {bit})" for bit, word in enumerate(terms))
    refused = [" AND ".join(map(_holds, _terms(phrase))) for phrase in without]
    kept = "".join(f" AND NOT ({each})" for each in refused if each)
    # An edit replaces all of a clip's captions. Each text is put in lower case once, not for each word.
    texts = [f"lower(coalesce(caption_edited, caption_{kind})) AS {kind}" for kind in CAPTIONS]
    texts.append("lower(coalesce(transcript_edited, transcript)) AS spoken")
    source = "clips LEFT JOIN edited USING (clip_id) LEFT JOIN transcripts USING (clip_id)"
    return f"SELECT place, {bits} AS held FROM (SELECT place, {', '.join(texts)} FROM {source}) WHERE held > 0{kept}"


def _terms(phrase: str) -> list[str]:
    """The stems of a phrase's content words; of one in another alphabet its words as they are."""
    return sorted(content_words(phrase)) or phrase.lower().split()


def _holds(word: str) -> str:
    """SQL that says whether one of a clip's texts, in lower case, has a word that begins so. (To join the texts
    first would take three times as long.)"""
    inside, first = text(f" {word}" if word.isascii() else word), text(word)
    tests = [f"contains({kind}, {inside}) OR starts_with({kind}, {first})" for kind in (*CAPTIONS, "spoken")]
    return f"coalesce({' OR '.join(tests)}, false)"
