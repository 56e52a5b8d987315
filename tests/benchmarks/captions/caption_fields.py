"""How often the default fields of `--profile small` are right, and what they add to the cost of its captions.

    python -m tests.benchmarks.captions.caption_fields VIDEOS

caption_fields.json lists clips of real web videos by address, hash and time span, most of them samples of Panda-70M.
They were model-labelled from the first, middle and last frame, and a doubtful label is left out. The fields' wording
was written before, and not tuned on them.
"""

from collections import Counter
from pathlib import Path

import torch

from curation.scorers.captions.captioners import Captioners
from curation.scorers.captions.fields import DEFAULTS, ROLE
from curation.weights.registry import load
from pipelines.spec import parse_spec
from tests.benchmarks.captions.false_captions import key_frames
from tests.benchmarks.harness import find_listed, new_parser, read_list, timed


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path)
    found = find_listed(read_list("caption_fields"), parser.parse_args().videos)
    torch.set_num_threads(1)
    data = {"input": {"uris": ["videos"]}, "models": {"profile": "small", "fields": "default"}}
    choices = parse_spec(data, "benchmark").choices()
    captioners = Captioners(asked={name: load(choices[ROLE + name]) for name in DEFAULTS})
    clips = [key_frames(path, clip["span_s"]) for path, clip in found.items()]
    with timed() as cost:
        rows = captioners.captioned(clips)
    print(f"{cost.cpu_s / len(rows):.1f} s of CPU time a clip, with the reading of its frames")
    for name in DEFAULTS:
        labelled = ((clip["labels"].get(name), row[name]) for clip, row in zip(found.values(), rows, strict=True))
        pairs = [(label, answer) for label, answer in labelled if label]
        right = sum(label == answer for label, answer in pairs)
        most_frequent = max(Counter(label for label, _ in pairs).values(), default=0)
        print(f"{name}: {right} of {len(pairs)} right; always the most frequent label: {most_frequent}")
        for (label, answer), count in Counter(pair for pair in pairs if pair[0] != pair[1]).most_common():
            print(f"  {label} as {answer}: {count}")


if __name__ == "__main__":
    main()
