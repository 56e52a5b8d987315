"""How many kept clips are clean and unharmed, and how many usable clips are delivered, by kind of footage.

    python -m tests.benchmarks.clean_clips.clean FOLDER WORK [--part tuning] [--no-filters]
        [--checkout OTHER] [--kind phone]

FOLDER holds the videos of the three `LISTS`, under any names. WORK gets a folder for each
version of the code, with the datasets; a second run skips the finished steps. Its contact sheets show each usable clip
that is lost, with the rule behind the loss, and the delivered clips that clean_judge.py has no verdict on. Choose
nothing by the part `test`. The row `exact` has edited_videos.json, whose transitions are labelled to the frame.

    clean          no cut, overlay, bar or regular repeat is left, and it is no title card, screen, composite or still,
                   nor blurred, shaky, dark or on its side; animation may repeat frames
    flawed end     it begins or ends inside a transition, or with up to 0.5 s of another shot
    unharmed       no needless crop; 90 % of each face and 75 % of the subject are kept; no real frame is deleted, and
                   none moves by over 0.1 s
    needless crop  keeps under 95 % of an image without overlays, or under 70 % of the largest clean rectangle
    usable         by the labels alone: for 2 s or more it is clean, or a rectangle without overlays keeps faces,
                   subject and 60 % of the image
    delivered      clean and unharmed clips cover at least half of its longest usable stretch
"""

import argparse
import hashlib
import json
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from tests.benchmarks.clean_clips import clean_judge, clean_peer, clean_pixels, clean_run
from tests.benchmarks.clean_clips import clean_labels as labels
from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels
from tests.benchmarks.clean_clips.clean_sheets import Titled, write_sheets
from tests.benchmarks.harness import print_table, read_list, with_interval

Tally = dict[str, tuple[int, int]]
"""For each measure, the count and the total of one video."""
LISTS = ("clean_videos", "edited_videos", "varied_videos")


def labelled_clips(exported: Sequence[Delivered], video: Labels) -> list[Delivered]:
    """Those that lie mostly where the video has labels, in order."""
    from_s, until_s = labels.labelled_s(video)
    inside = [clip for clip in exported if from_s <= (clip.start_s + clip.end_s) / 2 < until_s or not clip.recognized]
    return sorted(inside, key=lambda clip: clip.start_s)


def judged_clips(exported: Sequence[Delivered], video: Labels) -> list[Delivered]:
    """The first four of `labelled_clips`, and all those of a film or of a video that tiers.py has marked."""
    counts_all = video["kind"] == "film" or video.get("counts_all_clips")
    return labelled_clips(exported, video)[: None if counts_all else labels.MAX_CLIPS]


def faults(clip: Delivered, video: Labels) -> set[str]:
    """Flaws that were left, and harm that was done."""
    return labels.flaws(clip, video) | labels.harms(clip, video)


def usable_spans(video: Labels) -> list[Sequence[float]]:
    """The longest usable part of each labelled clip that has one."""
    return [span for label in _fit_clips(video) if (span := labels.usable_span(label, video))]


def _fit_clips(video: Labels) -> list[Labels]:
    return [label for label in video["clips"] if not label.get("is_unfit")]  # tiers.py marks them


def covered_s(span: Sequence[float], clips: Sequence[Delivered]) -> float:
    """For how long these clips show a span."""
    return sum(labels.overlap_s(clip, span) for clip in clips)


def is_delivered(span: Sequence[float], good: Sequence[Delivered]) -> bool:
    """Whether these clips cover half of a span."""
    return 2 * covered_s(span, good) >= span[1] - span[0]


def tally_clips(exported: Sequence[Delivered], video: Labels) -> Tally:
    """A usable clip is delivered if clips without a fault cover half of its usable part."""
    kept, usable = judged_clips(exported, video), usable_spans(video)
    good = [clip for clip in exported if not faults(clip, video)]
    whole = [label["span_s"] for label in _fit_clips(video) if labels.is_usable(label, video)]
    plain = [clip for clip in kept if labels.labels_of(clip, video) and not labels.has_overlays(clip, video)]
    delivered_s = sum(covered_s(span, good) for span in usable)
    return {
        "kept clips clean and unharmed": _count([clip in good for clip in kept]),
        "usable clips delivered": _count([is_delivered(span, good) for span in usable]),
        "kept clips with a flawed end": _count([labels.has_flawed_end(clip, video) for clip in kept]),
        "clips usable from end to end, delivered": _count([is_delivered(span, good) for span in whole]),
        "usable seconds delivered": (round(delivered_s), round(sum(end - start for start, end in usable))),
        "needless crops on clean clips": _count(["needless crop" in labels.harms(clip, video) for clip in plain]),
    }


def tally_severe(exported: Sequence[Delivered], video: Labels, verdicts: Sequence[clean_judge.Verdict]) -> Tally:
    """The first two measures by the second judge. Each of the `labelled_clips` needs a verdict."""

    def is_severe(clip: Delivered) -> bool:
        if faults(clip, video) & clean_judge.SEVERE_IN_MOTION:
            return True
        return any(clean_judge.rejections(clean_judge.verdict_of(clip, video, verdicts)))

    good = [clip for clip in labelled_clips(exported, video) if not is_severe(clip)]
    return {
        "kept clips with a severe flaw": _count([clip not in good for clip in judged_clips(exported, video)]),
        "usable clips delivered without one": _count([is_delivered(span, good) for span in usable_spans(video)]),
    }


def losses(exported: Sequence[Delivered], rows: Sequence[dict[str, Any]], video: Labels) -> list[Titled]:
    """The usable clips that are not delivered, each with the rules that dropped it, or what else became of it."""
    good, lost = [clip for clip in exported if not faults(clip, video)], []
    for span in (span for span in usable_spans(video) if not is_delivered(span, good)):
        flawed = [clip for clip in exported if clip not in good and covered_s(span, [clip]) > labels.MIN_CLIP_S / 2]
        stored = rows_showing(span, rows)
        causes = {f"kept with {fault}" for clip in flawed for fault in faults(clip, video)}
        causes.update(reason for row in stored for reason in row["reasons"])
        otherwise = "trimmed away" if is_delivered(span, [_stored(row) for row in stored]) else "cut up"
        lost.append((", ".join(sorted(causes)) or otherwise, flawed[0] if flawed else Delivered(*span, 0)))
    return lost


def rows_showing(span: Sequence[float], rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """The stored clips that show more than a second of a span."""
    return [row for row in rows if covered_s(span, [_stored(row)]) > labels.MIN_CLIP_S / 2]


def print_losses(lost: dict[str, list[Titled]]) -> None:
    causes = Counter(cause for some in lost.values() for cause, _ in some)
    print("usable clips lost:", "; ".join(f"{cause} {count}" for cause, count in causes.most_common()))


def _stored(row: dict[str, Any]) -> Delivered:
    return Delivered(row["start_s"], row["start_s"] + row["duration_s"], 0)


def tally_camera(rows: Sequence[dict[str, Any]], video: Labels) -> Tally:
    """Each labelled move against the stored clip that covers most of it."""
    stored = [(_stored(row), row["camera"]) for row in rows]
    right = []
    for label in video["clips"]:
        overlaps = [(labels.overlap_s(clip, label["span_s"]), camera) for clip, camera in stored if camera]
        overlap_s, camera = max(overlaps, default=(0.0, None))
        if "camera" in label and overlap_s >= labels.MIN_CLIP_S / 2:
            right.append(camera == label["camera"])
    return {"camera right": _count(right)}


def tally_cuts(found_s: Sequence[Sequence[float]], video: Labels) -> Tally:
    """Missed cuts of the labelled ones, and false cuts of the reported ones."""
    true, missed, false = labels.cut_errors(found_s, video)
    return {"missed cuts": (missed, true), "false cuts": (false, true - missed + false)}


def print_by_kind(tallies: dict[str, Tally], videos: dict[str, Labels]) -> None:
    measures, rows = list(next(iter(tallies.values()))), []
    for kind in ("all", "exact", *labels.KINDS):
        if chosen := [tally for path, tally in tallies.items() if _is_of(kind, videos[path])]:
            rows.append([kind, *(_cell(np.array([tally[measure] for tally in chosen])) for measure in measures)])
    print_table(["%", *measures], rows)


def _is_of(kind: str, video: Labels) -> bool:
    return labels.is_exact(video) if kind == "exact" else kind in ("all", video["kind"])


def _cell(counts: np.ndarray) -> str:
    count, total = counts.sum(0)
    return f"{count}/{total}, {with_interval(100 * counts[:, 0], counts[:, 1], digits=0)}"


def _count(results: Sequence[bool]) -> tuple[int, int]:
    return sum(results), len(results)


def cached(file: Path, compute: Callable[..., Any], *arguments: object) -> Any:
    if not file.exists():
        file.write_text(json.dumps(compute(*arguments)))
    return json.loads(file.read_text())


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:6]


def _options() -> argparse.Namespace:
    parser = clean_run.options_parser(__doc__)
    parser.add_argument("--kind", choices=labels.KINDS, action="append", help="only these kinds")
    parser.add_argument("--no-filters", action="store_true", help="the baseline: curate without `--preset clean`")
    parser.add_argument("--data-juicer", metavar="PYTHON", help="measure it instead; see clean_peer.py")
    parser.add_argument("--no-cuts", action="store_true", help="skip the separate run of shot detection")
    parser.add_argument("--each", action="store_true", help="list the faulty clips")
    return parser.parse_args()


def main() -> None:
    options = _options()
    videos = labels.find_videos(options.folder, options.part, lists=LISTS)
    videos = {path: video for path, video in videos.items() if video["kind"] in (options.kind or labels.KINDS)}
    if options.data_juicer:
        exported = clean_peer.exported_clips(options.data_juicer, videos, options.work.resolve() / "data-juicer")
        print_results(_by_video(exported, videos), videos, {path: {} for path in videos}, each=options.each)
        return
    checkout = options.checkout.resolve()
    inputs = _hash(json.dumps([(path, video["sha256"]) for path, video in videos.items()]).encode())
    work = options.work.resolve() / f"{options.part}-{inputs}-{clean_run.code_version(checkout)}"
    if options.no_filters:
        work /= "no-filters"
    filters = () if options.no_filters else ("--preset", "clean")
    work.mkdir(parents=True, exist_ok=True)
    print(f"{len(videos)} videos; datasets and contact sheets are in {work}", flush=True)

    judge = _hash(Path(clean_pixels.__file__).read_bytes())
    exported = {}
    rows = []
    for name, hd in (("hd", True), ("low-resolution", False)):
        if paths := [path for path in videos if clean_run.is_hd(path) == hd]:
            cost = cached(work / f"{name}-cost.json", clean_run.curate, checkout, paths, work / name, filters)
            ratio = cost["job_s"] / cost["decode_s"]
            print(f"{name}: {len(paths)} videos, {cost['job_s']:.0f} s of CPU time, {ratio:.2f} times the decode")
            listed = work / f"{name}-exported-{judge}.json"
            exported |= cached(listed, clean_run.exported_clips, work / name, videos)
            rows += clean_run.stored_clips(work / name)
    cuts = None if options.no_cuts else cached(work / "cuts.json", clean_run.detect_cuts, checkout, list(videos))

    delivered, others, lost = _by_video(exported, videos), {}, {}
    for path, video in videos.items():
        its_rows = [row for row in rows if row["source_uri"] == path]
        others[path] = tally_camera(its_rows, video) | (tally_cuts(cuts[path], video) if cuts else {})
        lost[path] = losses(delivered[path], its_rows, video)
    print_results(delivered, videos, others, each=options.each)
    print_losses(lost)
    if filters:
        write_sheets(lost, work / "lost")
        print_severe(delivered, videos, work)


def _by_video(exported: dict[str, Any], videos: dict[str, Labels]) -> dict[str, list[Delivered]]:
    return {path: [Delivered(**fields) for fields in exported.get(path, ())] for path in videos}


def print_results(
    delivered: dict[str, list[Delivered]], videos: dict[str, Labels], others: dict[str, Tally], *, each: bool
) -> None:
    """`others`: the measures that are not of the exported clips."""
    tallies, reasons = {}, Counter[str]()
    for path, video in videos.items():
        tallies[path] = tally_clips(delivered[path], video) | others[path]
        for clip in judged_clips(delivered[path], video):
            reasons.update(found := faults(clip, video))
            if each and found:
                print(f"  {Path(path).name} at {clip.start_s:.1f} s: {', '.join(sorted(found))}")
    print_by_kind(tallies, videos)
    print("faults of kept clips:", ", ".join(f"{name} {count}" for name, count in reasons.most_common()))


def print_severe(delivered: dict[str, list[Delivered]], videos: dict[str, Labels], work: Path) -> None:
    """Prints the second judge's figures, or writes what the labellers need for the verdicts that are missing."""
    verdicts, used, missing = read_list("clean_verdicts"), [], []
    unjudged: dict[str, list[Titled]] = {path: [] for path in videos}
    for path, video in videos.items():
        for clip in (clip for clip in labelled_clips(delivered[path], video) if clip.recognized):
            if verdict := clean_judge.verdict_of(clip, video, verdicts):
                used.append(verdict)
                continue
            unjudged[path].append((f"{len(missing)}: {clip.end_s - clip.start_s:.1f} s", clip))
            span_s = [round(clip.start_s, 3), round(clip.end_s, 3)]
            missing.append({"sha256": video["sha256"], "span_s": span_s, "box": clip.box, "flaws": []})
    if missing:
        write_sheets(unjudged, work / "unjudged")
        (work / "unjudged.json").write_text(json.dumps(missing))
        print(f"{len(missing)} clips have no verdict: label {work}/unjudged, and add {work}/unjudged.json to the list")
    elif used:
        print_by_kind({path: tally_severe(delivered[path], video, verdicts) for path, video in videos.items()}, videos)
        print(clean_judge.agreement(used))


if __name__ == "__main__":
    main()
