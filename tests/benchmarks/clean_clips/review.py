"""What the review queue corrects, and how often the audit's interval holds, when labels answer in place of a person.

    python -m tests.benchmarks.clean_clips.review FOLDER DATASET [--part tuning]

FOLDER holds the videos of clean_videos.json. They are curated into DATASET with `--preset clean`, unless it exists.
A verdict is wrong if a kept clip has a fault, or a dropped one is usable. Clips are judged by their planned crop, range
and rate, and only where they have labels. A keep, a drop or a confirmation is one answer, and a box is three. A usable
clip that needs another crop stays wrong. Random order is the expected result of the same keeps and drops.
"""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

import clipmill
from curation.clips.delivery import COLUMNS, MAX_LOSS, plan_delivery
from curation.rules.choices import with_changes
from curation.rules.rules import parse_rules
from pipelines.catalog.decisions.audit import estimate, random_order
from pipelines.catalog.scores.clip_set import ClipSet
from pipelines.catalog.verdicts.decide import resolve
from pipelines.catalog.words.display import delivered_time
from pipelines.choices.review.queue import SCREEN, Queue
from tests.benchmarks.clean_clips import clean_labels as labels
from tests.benchmarks.clean_clips.clean import faults
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels
from tests.benchmarks.harness import new_parser, print_table

BOX_COST = 3  # answers
BUDGETS = (0.0, 0.05, 0.1, 0.2, 0.3, 0.4, 0.5)  # answers per clip
AUDITS = 2000


class Truth(NamedTuple):
    """What the labels say of a clip as it would be delivered. `boxes` are its lasting overlays, if it shows any."""

    is_labelled: bool
    is_clean: bool
    is_usable: bool
    boxes: list[list[float]]


def truth_of(row: dict[str, Any], video: Labels) -> Truth:
    delivery, time = plan_delivery(row, MAX_LOSS), delivered_time(row, MAX_LOSS)
    left, top, width, height = 100 * np.divide(delivery.box, 2 * [row["width"], row["height"]])
    box = left, top, left + width, top + height
    clip = Delivered(time["start_s"], time["start_s"] + time["duration_s"], delivery.rate_fps, box)
    found, shown = faults(clip, video), labels.labels_of(clip, video)
    spans = (span for label in shown if (span := labels.usable_span(label, video)))
    is_usable = not found or any(2 * labels.overlap_s(clip, span) >= span[1] - span[0] for span in spans)
    overlays = (box for label in shown for name in sorted(found & {"logo", "subtitles"}) for box in label.get(name, ()))
    boxes = [[side / 100 for side in box] for box in overlays if len(box) == 4]
    return Truth("unlabelled" not in found, not found, is_usable, boxes)


class Review:
    """A person who keeps the clean clips and drops the others, and draws a box where that costs no more answers."""

    def __init__(self, dataset: Path, videos: dict[str, Labels]) -> None:
        self.clips, self.videos, self.choices = clipmill.open(dataset), videos, dict[str, str]()
        self.rules = parse_rules(self.clips.decision().record)
        self._read()
        self.labelled = np.array([each.is_labelled for each in self.truths])
        self.usable = np.array([each.is_usable for each in self.truths]) & self.labelled
        # Dropping a flawed kept clip corrects it.
        self.wanted = self.usable & (self.clean | ~self.queue().clips.keeps.where)

    def _read(self) -> None:
        self.rows = self.clips.to_arrow(["clip_id", "source_uri", "start_s", *COLUMNS], stored=True).to_pylist()
        self.truths = [truth_of(row, self.videos[row["source_uri"]]) for row in self.rows]
        self.clean = np.array([each.is_clean for each in self.truths])

    def queue(self) -> Queue:
        now = self.clips.catalog.now()
        queue = Queue(now, now.edits, resolve(now, with_changes(self.rules, self.choices)))
        queue.clips = queue.clips._replace(waiting=queue.clips.waiting & ClipSet.of(self.labelled))
        return queue

    def state(self) -> tuple[np.ndarray, np.ndarray]:
        """Return which labelled clips are kept, and which have a wrong verdict."""
        queue = self.queue()
        kept = (queue.clips.keeps.where != queue.clips.wrong.where) & self.labelled
        return kept, np.where(kept, ~self.clean, self.wanted)

    def answers(self, *, learns: bool, draws_boxes: bool) -> Iterator[int]:
        """Yield the cost of each answer before giving it. As on the page, the queue is one screenful ahead."""
        shown = self.queue().next(2 * SCREEN)
        for number, place in enumerate(shown, start=1):
            queue, clip_id, boxes = self.queue(), self.rows[place]["clip_id"], self.truths[place].boxes
            if draws_boxes and place in queue.clips.keeps and 0 < BOX_COST * len(boxes) <= len(queue.similar(place)):
                for box in boxes:
                    yield BOX_COST
                    self.clips.where(f"clip_id={clip_id}").mark_overlay(box, whole_videos=True)
                    self._read()
            else:
                yield 1
                self.choices[clip_id] = "keep" if self.clean[place] else "drop"
            if number % SCREEN == 0:
                shown += self.queue().next(SCREEN, shown, learns=learns)


def print_curve(review: Review, *, learns: bool, draws_boxes: bool) -> None:
    kept, wrong = review.state()
    clips, at_first, fixable = review.labelled.sum(), wrong.sum(), (wrong & (kept | review.clean)).sum()
    print(f"learns: {learns}, boxes: {draws_boxes}. {clips} clips, {kept.sum()} kept. {at_first} wrong verdicts:")
    print(f"{(wrong & kept).sum()} are of kept clips, and a keep or a drop corrects {fixable}")
    budgets, spent, rows = [round(each * clips) for each in BUDGETS], 0, []
    for cost in review.answers(learns=learns, draws_boxes=draws_boxes) if at_first else ():
        spent += cost
        while budgets and spent > budgets[0]:
            answers, (kept, wrong) = budgets.pop(0), review.state()
            corrected = np.array([at_first - wrong.sum(), fixable * answers / clips, min(answers, fixable)]) / at_first
            quality = review.clean[kept].mean(), (kept & review.clean)[review.usable].mean()
            rows.append([answers, *(f"{each:.0%}" for each in (*corrected, *quality))])
        if not budgets:
            break
    print_table(["answers", "corrected", "random order", "best order", "kept clean", "usable delivered"], rows)


def print_coverage(review: Review) -> None:
    """Drawing with replacement stands for a corpus, of which an audit sees only a small part."""
    (kept, wrong), rows = review.state(), []
    videos = np.array([row["source_uri"] for row in review.rows])
    for verdict, where in (("kept", kept), ("dropped", review.labelled & ~kept)):
        if not len(places := np.flatnonzero(where)):
            continue
        ids, true = pa.chunked_array([[review.rows[place]["clip_id"] for place in places]]), 1 - wrong[where].mean()
        for size in (30, 100):
            samples = {
                "as the audit draws": [places[random_order(ids, seed)[:size]] for seed in range(AUDITS)],
                "with replacement": list(np.random.default_rng(0).choice(places, (AUDITS, size))),
            }
            for how, drawn in samples.items():
                found = [estimate(list(~wrong[each]), list(videos[each])) for each in drawn]
                covered = np.mean([each.low <= true <= each.high for each in found])
                width = np.mean([each.high - each.low for each in found])
                rows.append([verdict, size, how, *(f"{each:.1%}" for each in (true, covered, width))])
    print_table(["clips", "sample", "drawn", "right", "covered", "width"], rows)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("dataset", type=Path)
    parser.add_argument("--part", choices=("tuning", "test"), default="test")
    options = parser.parse_args()
    videos = labels.find_videos(options.folder, options.part)
    if not options.dataset.exists():
        clipmill.curate(list(videos), options.dataset, preset="clean", shards={"write": False})
    for learns in (False, True):
        print_curve(Review(options.dataset, videos), learns=learns, draws_boxes=False)
    with tempfile.TemporaryDirectory() as folder:
        copy = shutil.copytree(options.dataset, Path(folder) / "copy")
        print_curve(Review(copy, videos), learns=True, draws_boxes=True)
    print_coverage(Review(options.dataset, videos))


if __name__ == "__main__":
    main()
