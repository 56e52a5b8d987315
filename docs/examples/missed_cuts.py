"""Search a dataset's clips with today's shot detector, and list those with a transition inside.

    python missed_cuts.py DATASET

It changes nothing. To drop a listed clip, run `clipmill edit drop DATASET CLIP_ID`.
"""

import sys
from pathlib import Path

from rich.progress import track

import clipmill
from curation.cuts.continuity import continuity_of_file

LEAST_CONTINUITY = 0.7

if __name__ == "__main__":
    clips, found = clipmill.open(sys.argv[1]), 0
    for clip in track(clips, "searching", transient=True):
        if continuity_of_file(clip.read_bytes(stored=True)) < LEAST_CONTINUITY:
            print(f"{clip.clip_id}  {Path(clip.source_uri).name} at {clip.start_s:.1f} s")
            found += 1
    print(f"clips with a transition: {found} of {len(clips)}")
