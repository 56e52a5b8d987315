"""Concepts and search against labelled clips: F1 at 0.5 by words alone, and after answers.

    python -m tests.benchmarks.similarity.concepts FOLDER CACHE [--part test] [--msr-vtt FOLDER [--most N]] [--each]

FOLDER holds the videos of `concept_videos.json`; a clip is three of their frames. The labels are model-made, from
contact sheets, and clips that were in doubt count neither way. The calibration was chosen on the part `tuning`, which
shares no repository with `test`. Embeddings are kept in CACHE, so a run can be resumed.

Answers are given as Browse asks for them, about one half of the clips, and F1 is of the other half; then the halves
change places. A character starts from one clip that shows it. The cosine is the search of earlier releases, which
took no answers. Intervals are 95 %, by resampling the concepts.

--msr-vtt: a folder with `all_concat/` of BennoKrojer/imagecode-msrvtt-pairs and `MSRVTT_JSFUSION_test.csv`. It adds how
often the video of a person's caption comes first, or among the first ten, by one frame of each video.

The published figures are of three random splits, with frames of a short side of 256.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch

from curation.scorers.concepts.calibration import Phrases, unit
from curation.scorers.concepts.classifier import LIKELY, Description, fit, least_sure
from curation.scorers.duplicates.groups import clip_vectors
from tests.benchmarks.harness import new_parser, print_table, with_interval
from tests.benchmarks.similarity.concept_clips import CachedModel, Labels, labelled_clips, msr_vtt

MODELS = ("siglip2_b16", "clip_vit_b32_openai")
ANSWERS = 20
SPLITS = 3
COSINE_MODEL, TEXT_COSINE, CLIP_COSINE = "clip_vit_b32_openai", 0.25, 0.75


@dataclass
class Trial:
    """One concept or character. `frames`: the embeddings of the clips that have a label, `is_yes`."""

    model: CachedModel
    name: str
    text: str
    frames: np.ndarray
    is_yes: np.ndarray

    def by_words(self) -> float:
        return f1(self._probabilities([]) >= LIKELY, self.is_yes)

    def by_text_cosine(self) -> float:
        return f1(clip_vectors(self.frames) @ self.model.embed_texts([self.text])[0] >= TEXT_COSINE, self.is_yes)

    def by_clip_cosine(self) -> float:
        vectors = clip_vectors(self.frames)
        return self._held_out(lambda asked: vectors @ unit(vectors[asked[0]]) >= CLIP_COSINE)

    def after(self, answers: int) -> float:
        def found(pool: np.ndarray) -> np.ndarray:
            answered = [] if self.text else [pool[0]]
            for _ in range(min(answers, len(pool) - len(answered))):
                others = np.setdiff1d(pool, answered)
                answered.append(others[least_sure(self._probabilities(answered)[others])[0]])
            return self._probabilities(answered) >= LIKELY

        return self._held_out(found)

    def _held_out(self, found) -> float:
        """`found` gets the half that may be asked about, which begins with a clip that shows the concept."""
        said, true = [], []
        for seed in range(SPLITS):
            shuffled = np.random.default_rng(seed).permutation(len(self.is_yes))
            order = shuffled[np.argsort(~self.is_yes[shuffled], kind="stable")]
            for pool, held in ((order[::2], order[1::2]), (order[1::2], order[::2])):
                said.append(found(pool)[held])
                true.append(self.is_yes[held])
        return f1(np.concatenate(said), np.concatenate(true))

    def _probabilities(self, answered: Sequence[int]) -> np.ndarray:
        yes, no = ([self.frames[k] for k in answered if self.is_yes[k] == answer] for answer in (True, False))
        phrases = Phrases(self.model.name, self.model.embed_texts)
        classifier = fit(self.model.name, phrases.direction, Description(self.text, yes=yes, no=no))
        return classifier.probabilities(self.frames)


def f1(said: np.ndarray, true: np.ndarray) -> float:
    return float(2 * (said & true).sum() / (said.sum() + true.sum()))


def trials(model: CachedModel, frames: np.ndarray, labels: Labels, *, by_words: bool) -> list[Trial]:
    found = []
    for name, answers in labels.items():
        is_known = np.array([answer is not None for answer in answers])
        is_yes = np.array([bool(answer) for answer in answers])[is_known]
        if is_yes.sum() >= 2:  # one for each half
            found.append(Trial(model, name, name if by_words else "", frames[is_known], is_yes))
    return found


def f1_rows(model: CachedModel, concepts: list[Trial], characters: list[Trial], each: bool) -> Iterator[list[str]]:
    measures = [
        ("words alone", concepts, Trial.by_words),
        (f"words and {ANSWERS} answers", concepts, lambda trial: trial.after(ANSWERS)),
        ("character: one clip", characters, lambda trial: trial.after(0)),
        (f"character: one clip and {ANSWERS} answers", characters, lambda trial: trial.after(ANSWERS)),
    ]
    if model.name.startswith(COSINE_MODEL):
        measures += [("cosine: words", concepts, Trial.by_text_cosine)]
        measures += [("cosine: character, one clip", characters, Trial.by_clip_cosine)]
    for title, these, measure in measures:
        scores = list(map(measure, these))
        yield [model.name, title, str(len(these)), with_interval(scores, np.ones(len(scores)), 2)]
        for trial, score in zip(these, scores, strict=True) if each else ():
            yield ["", trial.name, f"{trial.is_yes.sum()} yes", f"{score:.2f}"]


def recall_rows(model: CachedModel, folder: Path, videos: int | None) -> Iterator[list[str]]:
    clips, captions = msr_vtt(folder, videos)
    vectors, phrases = model.embed_clips(clips)[:, 0], Phrases(model.name, model.embed_texts)
    queries = {"probability": np.stack(list(map(phrases.direction, captions)))}
    if model.name.startswith(COSINE_MODEL):
        queries["cosine"] = model.embed_texts(captions)
    for title, texts in queries.items():
        scores = texts @ vectors.T
        ranks = (scores > scores.diagonal()[:, None]).sum(axis=1)
        recalls = (with_interval(ranks < most, np.ones(len(ranks)), 2) for most in (1, 10))
        yield [model.name, title, str(len(ranks)), *recalls]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("cache", type=Path)
    parser.add_argument("--part", default="test", choices=("tuning", "test"))
    parser.add_argument("--msr-vtt", type=Path, metavar="FOLDER")
    parser.add_argument("--most", type=int, metavar="N", help="only the first N videos of MSR-VTT")
    parser.add_argument("--each", action="store_true", help="also a row for each concept and character")
    parser.add_argument("--model", nargs="+", default=MODELS, metavar="NAME")
    args = parser.parse_args()
    torch.set_num_threads(1)
    clips, concepts, characters = labelled_clips(args.folder, args.part)
    print(f"{len(clips)} clips")
    for name in args.model:
        model = CachedModel(name, args.cache / "labelled")
        frames = model.embed_clips(clips)
        of_concepts = trials(model, frames, concepts, by_words=True)
        of_characters = trials(model, frames, characters, by_words=False)
        print_table(["Model", "Query", "Concepts", "Mean F1"], f1_rows(model, of_concepts, of_characters, args.each))
    if args.msr_vtt:
        models = (CachedModel(name, args.cache / "msr_vtt") for name in args.model)
        rows = (row for model in models for row in recall_rows(model, args.msr_vtt, args.most))
        print_table(["Model", "Ranked by", "Videos", "Recall at 1", "Recall at 10"], rows)


if __name__ == "__main__":
    main()
