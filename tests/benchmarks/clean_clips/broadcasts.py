"""How many shots of play the preset `clean` delivers from sport on television, without its logos and score bars.

    python -m tests.benchmarks.clean_clips.broadcasts FOLDER WORK [--part tuning] [--checkout OTHER]

FOLDER holds the videos of broadcasts.json, under any names. Their labels are those of clean_labels.py. Videos with the
same `broadcast` are excerpts of one channel's coverage. A shot of `play` shows the game, a replay or a player.

Such a shot is delivered clean if exported clips without a fault cover half of it; see clean.py. Every shot of play
counts, also one whose player no crop can keep. WORK gets contact sheets of the exported clips. Choose nothing by the
part `test`.

`broadcasts` has 16 excerpts of seven sport broadcasts, model-labelled from contact sheets. Long HD recordings are rare
in public repositories, so only cricket lasts for minutes. The three cricket matches come from one channel, and one of
them is in the tuning part. The boxes of faces and subjects are rough.
"""

from collections import Counter, defaultdict

from tests.benchmarks.clean_clips import clean, clean_run
from tests.benchmarks.clean_clips.clean_labels import Delivered
from tests.benchmarks.clean_clips.clean_sheets import write_sheets
from tests.benchmarks.harness import find_listed, print_table, read_list

_MEASURES = ("shots of play", "delivered", "delivered clean")


def main() -> None:
    options = clean_run.options_parser(__doc__).parse_args()
    listed = (video for video in read_list("broadcasts") if video["part"] == options.part)
    videos = {str(path): video for path, video in find_listed(listed, options.folder).items()}
    options.work.mkdir(parents=True, exist_ok=True)
    dataset = options.work.resolve() / f"broadcasts-{options.part}"
    clean_run.run_job(options.checkout.resolve(), list(videos), dataset, ("--preset", "clean"))

    exported = clean_run.exported_clips(dataset, videos)
    counts, faults, shown = defaultdict(Counter), Counter(), {}
    for path, video in videos.items():
        clips = clean.labelled_clips([Delivered(**fields) for fields in exported.get(path, ())], video)
        good = [clip for clip in clips if not clean.faults(clip, video)]
        for span in (label["span_s"] for label in video["clips"] if label.get("play")):
            results = True, clean.is_delivered(span, clips), clean.is_delivered(span, good)
            for name in (video["broadcast"], "all"):
                counts[name].update(measure for measure, holds in zip(_MEASURES, results, strict=True) if holds)
        faults.update(fault for clip in clips for fault in clean.faults(clip, video))
        shown[path] = [(", ".join(sorted(clean.faults(clip, video))), clip) for clip in clips]
    rows = ([name, *(counts[name][measure] for measure in _MEASURES)] for name in sorted(counts))
    print_table(["broadcast", *_MEASURES], rows)
    print("faults of exported clips:", dict(faults.most_common()))
    reasons = Counter(reason for row in clean_run.stored_clips(dataset) for reason in row["reasons"])
    print("reasons of dropped clips:", dict(reasons.most_common()))
    write_sheets(shown, options.work / "sheets")


if __name__ == "__main__":
    main()
