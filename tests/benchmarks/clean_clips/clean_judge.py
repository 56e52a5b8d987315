"""The second judge of the clean benchmark: would a person who curates training video reject this delivered clip?

One or two labellers answer that independently, from contact sheets that show no score. A flaw is **severe** if they
would reject the clip for it, and **minor** if they would notice it and keep the clip.

    flaw      severe                                               minor
    cut       a cut, dissolve, wipe or fade is visible in it       the first or last frame has a faint trace of one
    overlay   a logo, watermark, subtitle, sticker or timestamp    a sliver at the edge that cannot be recognized
              can be recognized in any frame, however faint
    graphics  a title card, slide, screen recording, split         a plain border; a small effect within the scene
              screen, inset, or strong editing effect
    still     a still image, also if it is panned or zoomed        very little moves
    bars      black or blurred bars of 3 % of a side or more       thinner ones
    image     so dark, blurred or blocky that the subject is lost  soft, noisy or dim, with the subject plain to see
    crop      it cuts eyes or mouth of a main face, or removes     it cuts hair, limbs or a body at the chest; it is
              what the clip is about                               tighter than it had to be

Text and logos that are part of the scene are no flaw, nor are held frames in animation. Sheets cannot show motion, so
the first judge's `shaky` and `retimed` count as severe too.

clean_verdicts.json has an entry for each clip that was judged: the `sha256` of its video, its `span_s` and `box`, and
`flaws`, a list for each labeller, such as `[["severe overlay"], []]`. All are model-labelled. A clip counts as severely
flawed if **either** labeller says so.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from tests.benchmarks.clean_clips.clean_labels import Delivered, Labels

Verdict = dict[str, Any]
SEVERE_IN_MOTION = {"shaky", "retimed", "unrecognized"}

_SAME_S, _SAME_PERCENT = 0.008, 1.0  # one frame more is another clip, also at 60 fps


def verdict_of(clip: Delivered, video: Labels, verdicts: Sequence[Verdict]) -> Verdict | None:
    """The verdict on these frames and this rectangle; None if no version of the product has delivered them before."""
    for verdict in verdicts:
        is_same_time = np.allclose(verdict["span_s"], (clip.start_s, clip.end_s), rtol=0, atol=_SAME_S)
        is_same_box = np.allclose(verdict["box"], clip.box, rtol=0, atol=_SAME_PERCENT)
        if verdict["sha256"] == video["sha256"] and is_same_time and is_same_box:
            return verdict
    return None


def rejections(verdict: Verdict) -> list[bool]:
    """Whether each labeller has found a severe flaw."""
    return [any(flaw.startswith("severe") for flaw in flaws) for flaws in verdict["flaws"]]


def agreement(verdicts: Sequence[Verdict]) -> str:
    """How often two labellers agree on rejecting a clip, with Cohen's kappa."""
    verdicts = [verdict for verdict in verdicts if len(verdict["flaws"]) == 2]
    if not verdicts:
        return "no clip has two labellers"
    first, second = np.array([rejections(verdict) for verdict in verdicts]).T
    same = np.mean(first == second)
    by_chance = first.mean() * second.mean() + (1 - first.mean()) * (1 - second.mean())
    kappa = (same - by_chance) / (1 - by_chance) if by_chance < 1 else 1.0
    rejected = f"both reject {np.sum(first & second)}, and one of them {np.sum(first != second)}"
    return f"the labellers agree on {same:.0%} of {len(verdicts)} clips (kappa {kappa:.2f}): {rejected}"
