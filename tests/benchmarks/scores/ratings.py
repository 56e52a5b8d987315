"""How well the scores `aesthetic` and `similarity` agree with people's ratings of photos.

    python -m tests.benchmarks.scores.ratings aesthetic OASIS [--profile small] [--head FILE]
    python -m tests.benchmarks.scores.ratings similarity FLICKR [--profile small]

OASIS has `images/` with the photos of OASIS (Kurdi, Lozano and Banaji 2017), and `means_per_image.csv` with their mean
ratings of beauty (Brielmann and Pelli 2019). The set includes nudity and injuries.

FLICKR has `images/`, `captions.txt` and `ExpertAnnotations.txt` of Flickr8k (Hodosh, Young and Hockenmaier 2013).
Three experts have rated from 1 to 4 how well a caption describes a photo. Pairs whose photo is missing are left out.

The published figures are of these copies. Intervals resample the photos.
- OASIS: the photos in bkurdi/shiny-server at 1a3bcad, and the ratings in aenneb/OASIS-beauty at 3751d2a.
- FLICKR: `data/` of quantumnaan/sic_translator at d27da85, whose `ignore_captions.txt` serves as `captions.txt`, and
  `Flickr8k_text/ExpertAnnotations.txt` of nitishhrms/pokemon_classification at 99a82af. That copy has only 125 of the
  rated photos, so the figure is not comparable with published ones.
"""

import csv
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np
from scipy import stats

from curation.clips.frames import reduced
from curation.scorers.embedding.clip_embeddings import caption_similarity
from curation.scoring.scorer import KEY_FRAMES
from curation.weights.registry import choose, load
from tests.benchmarks.harness import new_parser, print_table

_RESAMPLES = 1000
_BATCH = 32
_DESCRIBES = 3
"""From this mean rating on, a caption describes its photo, at most with minor mistakes."""


class Rated(NamedTuple):
    """The scores and the mean ratings of some items, and the photo that each item shows."""

    scores: np.ndarray
    ratings: np.ndarray
    photos: np.ndarray

    def take(self, which: np.ndarray) -> Rated:
        return Rated(self.scores[which], self.ratings[which], self.photos[which])


def embed_photos(model: Any, paths: Sequence[Path]) -> np.ndarray:
    """Return the embeddings of photos, after reducing them to the size of a job's frames."""
    embeddings = []
    for start in range(0, len(paths), _BATCH):
        photos = [cv2.cvtColor(cv2.imread(str(path)), cv2.COLOR_BGR2RGB) for path in paths[start : start + _BATCH]]
        embeddings.append(model.embed_images([reduced(photo, KEY_FRAMES.short_side) for photo in photos]))
    return np.concatenate(embeddings)


def with_interval(measure: Callable[[Rated], float], rated: Rated) -> str:
    """Return a measure and its 95 % interval as text. Photos are resampled with all their items."""
    groups = [np.flatnonzero(rated.photos == photo) for photo in np.unique(rated.photos)]
    random, values = np.random.default_rng(0), []
    for _ in range(_RESAMPLES):
        drawn = random.integers(len(groups), size=len(groups))
        values.append(measure(rated.take(np.concatenate([groups[group] for group in drawn]))))
    low, high = np.nanpercentile(values, (2.5, 97.5))
    return f"{measure(rated):.2f} ({low:.2f}-{high:.2f})"


def spearman(rated: Rated) -> float:
    return stats.spearmanr(rated.scores, rated.ratings).statistic


def kendall(rated: Rated) -> float:
    """Return tau-c, which papers on Flickr8k report, since its ratings have few distinct values."""
    return stats.kendalltau(rated.scores, rated.ratings, variant="c").statistic


def dropped_fraction(rated: Rated, of: np.ndarray, lowest: float) -> str:
    """Return how many of the items `of` the rule `drop_lowest` drops."""
    dropped = rated.scores < np.quantile(rated.scores, lowest)
    return f"{np.sum(dropped & of)} of {np.sum(of)}"


def measure_aesthetic(folder: Path, model: Any, head: Any) -> None:
    by_theme = {path.stem.replace(" ", ""): path for path in folder.glob("images/*.jpg")}
    with (folder / "means_per_image.csv").open(encoding="utf-8-sig") as file:
        rows = [row for row in csv.DictReader(file) if row["Theme"]]
    paths = [by_theme[row["Theme"].replace(" ", "")] for row in rows]
    ratings = np.array([float(row["beauty_mean"]) for row in rows])
    rated = Rated(head.score(embed_photos(model, paths)), ratings, np.arange(len(rows)))

    categories = np.array([row["Category"] for row in rows])
    parts = {"all": rated} | {name: rated.take(categories == name) for name in np.unique(categories)}
    table = [(name, len(part.scores), with_interval(spearman, part)) for name, part in parts.items()]
    print_table(("Photos", "Number", "Spearman's correlation"), table)
    dropped = partial(dropped_fraction, rated, lowest=0.25)
    ugly, beautiful = ratings < np.quantile(ratings, 0.25), ratings > np.quantile(ratings, 0.75)
    print(f"drop_lowest: 25% drops {dropped(ugly)} of the worst quarter, and {dropped(beautiful)} of the best")


def read_captions(path: Path) -> dict[str, str]:
    """Return each caption by its id, which is its photo's name, `#` and its place among that photo's captions."""
    by_photo = defaultdict(list)
    with path.open() as file:
        for row in csv.DictReader(file):
            by_photo[row["image"]].append(row["caption"])
    return {f"{photo}#{place}": text for photo, texts in by_photo.items() for place, text in enumerate(texts)}


def measure_similarity(folder: Path, model: Any) -> None:
    captions = read_captions(folder / "captions.txt")
    pairs = [line.split() for line in (folder / "ExpertAnnotations.txt").read_text().splitlines()]
    pairs = [pair for pair in pairs if (folder / "images" / pair[0]).exists()]
    names, photos = np.unique([pair[0] for pair in pairs], return_inverse=True)
    caption_ids, texts = np.unique([pair[1] for pair in pairs], return_inverse=True)
    of_photos = embed_photos(model, [folder / "images" / name for name in names])
    of_texts = model.embed_texts([captions[caption_id] for caption_id in caption_ids])
    ratings = np.array([pair[2:] for pair in pairs], float).mean(axis=1)
    rated = Rated(caption_similarity(of_photos, of_texts)[texts, photos], ratings, photos)

    row = (len(pairs), len(names), with_interval(kendall, rated), with_interval(spearman, rated))
    print_table(("Pairs", "Photos", "Kendall's tau-c", "Spearman's correlation"), [row])
    dropped = partial(dropped_fraction, rated, lowest=0.5)
    unrelated, right = ratings == 1, ratings >= _DESCRIBES
    print(f"drop_lowest: 50% drops {dropped(unrelated)} unrelated captions, and {dropped(right)} right ones")


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("score", choices=("aesthetic", "similarity"))
    parser.add_argument("folder", type=Path)
    parser.add_argument("--profile", choices=("small", "paper", "large"), default="small")
    parser.add_argument("--head", help="the file of the profile's aesthetic head, unless it was downloaded")
    options = parser.parse_args()
    choices = choose(options.profile, {"aesthetic": {"weights": options.head}} if options.head else None)
    model = load(choices["similarity"])
    if options.score == "aesthetic":
        measure_aesthetic(options.folder, model, load(choices["aesthetic"]))
    else:
        measure_similarity(options.folder, model)


if __name__ == "__main__":
    main()
