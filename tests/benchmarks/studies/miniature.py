"""The paper's findings on the rendered world, each with several seeds and a 95 % interval of the difference.

    python -m tests.benchmarks.studies.miniature WORK [--rows steering ...] [--seeds 0 1 2]

It renders the README's corpus, curates it as `prepare` says, and trains the README's stages for each seed. Everything
stays in WORK, so the same command resumes, and seeds can run side by side. Both sides of a comparison get the same
steps and the same sampling noise.

    image_start     words that are right after stage II, from stage I against from random weights
    curation        videos with a cut, no motion, bars or a logo after stage II on curated clips, against fixed-length
                    pieces of the same videos; and again after the same stage III
    steering        the tracked travel, by the frame rate and by the motion bucket that are asked for
    wide_steering   the same after a long further stage on 3 to 12 fps, at the noise of stage II, with the still shots
                    that the decision drops

`paper_network` has the findings on the other tasks.

Steering needs the extra stage of `wide_steering`: after the README's run alone, the frame rate hardly changes the
travel.
"""

import csv
import json
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
import yaml
from scipy import stats

from model.tasks.video_model import VideoModel
from model.training._checks import stage_folder
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.tools.recipe import recipe
from model.video_io import film_frames, to_bytes
from model.world.corpus import FPS, LIST, SEEN, SHOT_FRAMES
from model.world.judge import Sample, right_fractions, sample_subjects
from tests.benchmarks.harness import new_parser, of_command, print_table
from tests.model.training.training_shards import encode, write_shard

RULES = {"sharpness": None, "block_damage": None, "copies": None}
DECISIONS = {"usable": RULES, "with-stills": RULES | {"slideshow": None}}
WIDE_STEPS = 1500

Comparisons = dict[str, tuple[float, float]]
"""By the name of a measure, its value with what the paper proposes, and without."""


class Trial:
    """The runs of one seed. `steps` replaces the length of every stage."""

    def __init__(self, work: Path, seed: int, steps: int | None, repeats: int) -> None:
        self.work, self.seed, self._steps = work, seed, steps
        self.subjects = SEEN * repeats or SEEN[:2]
        decisions = dict.fromkeys(("I", "II", "III"), "usable")
        self._recipe = yaml.safe_load(recipe(str(work / "shapes"), decisions, tiny=True, mini=True).text)
        self._recipe["saving"]["validate_every"] = 0  # nobody looks at these videos
        self.stages: list[dict[str, Any]] = self._recipe["stages"]

    def train(self, name: str, stages: Sequence[dict[str, Any]], start: Path | None = None) -> list[Path]:
        """The folder of each stage."""
        model = self._recipe["model"] | {"start": str(start / "model") if start else "random"}
        stages = [stage | ({"steps": self._steps} if self._steps else {}) for stage in stages]
        output = str(self.work / f"seed-{self.seed}" / name)
        changes = {"output": output, "seed": self.seed, "model": model, "stages": stages}
        config = parse_config(json.dumps(self._recipe | changes))
        run(config)
        return [Path(stage_folder(config, number + 1)) for number in range(len(stages))]

    def base(self) -> list[Path]:
        """The three stages of the README's run."""
        return self.train("base", self.stages)

    def samples(self, stage: Path, **asked: Any) -> list[Sample]:
        return sample_subjects(load(stage), self.subjects, self.seed, **asked)


def load(stage: Path) -> VideoModel:
    return VideoModel.load(stage / "model")


def image_start(trial: Trial) -> Comparisons:
    (from_random,) = trial.train("from-random", trial.stages[1:2])
    ours, other = (right_fractions(trial.samples(stage)) for stage in (trial.base()[1], from_random))
    return {f"{word} is right, from images against from random weights": (ours[word], other[word]) for word in ours}


def curation(trial: Trial) -> Comparisons:
    def flawed(stage: Path) -> dict[str, float]:
        tracks = [each.seen for each in trial.samples(stage)]
        flaws = np.array([(each.has_cut, each.is_still, each.has_bars, each.has_logo) for each in tracks])
        return dict(zip(("a cut", "no motion", "bars", "a logo"), flaws.mean(axis=0), strict=True))

    images, *curated = trial.base()
    on_pieces = trial.stages[1] | {"data": {"shards": [str(pieces(trial.work))]}}
    uncurated = trial.train("pieces", [on_pieces, trial.stages[2]], images)
    found = {}
    for title, *sides in zip(("II", "III"), curated, uncurated, strict=True):
        ours, other = map(flawed, sides)
        found |= {f"{flaw} after stage {title}, curated against pieces": (ours[flaw], other[flaw]) for flaw in ours}
    return found


def pieces(work: Path) -> Path:
    """Shards of the corpus cut at fixed intervals, each piece with the caption of the shot nearest to its middle."""
    if not (shard := work / "pieces.tar").exists():
        rows = list(csv.DictReader((work / "world" / LIST).read_text().splitlines()))
        samples = []
        for uri in sorted({row["uri"] for row in rows}):
            frames = to_bytes(torch.stack(list(film_frames(work / "world" / uri))))
            middles = {(float(row["start"]) + float(row["end"])) / 2: row for row in rows if row["uri"] == uri}
            length = SHOT_FRAMES * 3 // 2  # pieces as long as the shots would begin at the cuts
            for start in range(0, len(frames) - length + 1, length):
                nearest = min(middles, key=lambda middle_s: abs(middle_s - (start + length / 2) / FPS))
                media = encode(frames[start : start + length], FPS)
                samples.append((f"{Path(uri).stem}-{start}", media, {}, middles[nearest]["caption"]))
        write_shard(shard.with_suffix(".tmp"), samples).rename(shard)
    return shard


def steering(trial: Trial) -> Comparisons:
    return steered(trial, trial.base()[2], (3, 4), (230, 90))


def wide_steering(trial: Trial) -> Comparisons:
    data = {"shards": [str(trial.work / "shapes/shards/with-stills")]}
    stage = trial.stages[2] | {key: trial.stages[1][key] for key in ("p_mean", "learning_rate")}
    stage |= {"steps": WIDE_STEPS, "fps": [3, FPS], "data": data}
    return steered(trial, trial.train("wide", [stage], trial.base()[2])[0], (3, FPS), (127, 0))


def steered(trial: Trial, stage: Path, rates: tuple[int, int], buckets: tuple[int, int]) -> Comparisons:
    def travel(**asked: float) -> float:
        return float(np.nanmean([each.seen.travel for each in trial.samples(stage, **{"fps": 4} | asked)]))

    return {
        "travel at {} against {} fps".format(*rates): (travel(fps=rates[0]), travel(fps=rates[1])),
        "travel at motion bucket {} against {}".format(*buckets): (
            travel(motion_bucket=buckets[0]),
            travel(motion_bucket=buckets[1]),
        ),
    }


ROWS: dict[str, Callable[[Trial], Comparisons]] = {
    row.__name__: row for row in (image_start, curation, steering, wide_steering)
}


def prepare(work: Path, videos: int) -> None:
    """Render and curate the corpus, with the motion score and the rules of the published figures."""
    dataset = work / "shapes"
    if not (work / "world" / LIST).exists():
        of_command("world", "render", work / "world", "--videos", videos)
    if not (dataset / "report.html").exists():
        settings = ("--set", "clips.min=1s", "--set", "scores.versions.motion_coarse=1")
        of_command("curate", work / "world" / LIST, "-o", dataset, "--preset", "clean", *settings)
    for name, rules in DECISIONS.items():
        if not (dataset / f"shards/{name}/train/index.json").exists():
            (work / "rules.yaml").write_text(yaml.safe_dump({"extends": "clean", "rules": rules}))
            of_command("decide", dataset, "--rules", work / "rules.yaml", "--name", name, "--validation", 2)
            of_command("export", dataset, "--decision", name)


def table_rows(compare: Callable[[Any], Comparisons], trials: Sequence[Any]) -> Iterator[list[str]]:
    name, results = compare.__name__, []
    for trial in trials:
        if not (path := trial.work / f"{name}-{trial.seed}.json").exists():
            path.write_text(json.dumps(compare(trial)))
        results.append(json.loads(path.read_text()))
    for measure in results[0]:
        ours, other = np.array([each[measure] for each in results]).T
        difference = f"{np.mean(ours - other):+.3f}"
        if len(trials) > 1:
            margin = stats.t.ppf(0.975, len(trials) - 1) * stats.sem(ours - other)
            difference += f" ± {margin:.3f}"
        yield [name, measure, f"{ours.mean():.3f}", f"{other.mean():.3f}", difference]


def print_comparisons(rows: Sequence[Callable[[Any], Comparisons]], trials: Sequence[Any]) -> None:
    lines = (line for compare in rows for line in table_rows(compare, trials))
    print_table(["Row", "Measure", "With", "Without", "Difference"], lines)


def trial_parser(docstring: str | None, rows: list[str], repeats: int) -> ArgumentParser:
    parser = new_parser(docstring)
    parser.add_argument("work", type=Path)
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--repeats", type=int, default=repeats, help="samples for each prompt; 0 takes two in all")
    parser.add_argument("--steps", type=int, help="of every stage, for a trial in a WORK of its own")
    return parser


def main() -> None:
    parser = trial_parser(__doc__, list(ROWS), repeats=2)
    parser.add_argument("--videos", type=int, default=40, help="of the corpus")
    given = parser.parse_args()
    work = given.work.resolve()
    prepare(work, given.videos)
    trials = [Trial(work, seed, given.steps, given.repeats) for seed in given.seeds]
    print_comparisons([ROWS[name] for name in given.rows], trials)


if __name__ == "__main__":
    main()
