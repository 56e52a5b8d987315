"""Search a dataset's clips with today's shot detector, and list those with a transition inside.

    python missed_cuts.py DATASET

It adds the score `one_shot`, which a rule can use like `continuity`. No verdict changes until one does.
"""

import sys
from pathlib import Path

import clipmill
from curation.cuts.continuity import continuity_of_file


@clipmill.scorer(better="high")
def one_shot(data: bytes) -> float:
    """Confidence that no transition is inside the clip."""
    return continuity_of_file(data)


if __name__ == "__main__":
    clips = clipmill.score(sys.argv[1], scorers=[one_shot])
    for clip in clips.filter({"one_shot": {"max": 0.7}}):
        print(f"{clip.one_shot:.2f}  {Path(clip.source_uri).name} at {clip.start_s:.1f} s")
