"""What the sizes of an export cost its clips, and what fewer sizes would cost."""

import math
from collections.abc import Mapping
from dataclasses import replace

from pipelines.catalog.words.formatting import clip_count, percent
from pipelines.trainers._shared_sizes import MAX_CROP, Clips, Sizing
from pipelines.trainers.sizes import Size, _cut

_FEW_SIZES = 4  # offered to a trainer that needs full buckets
_MUCH_SMALLER = 0.7  # of the pixels that the clip would have

Assigned = Mapping[str, Size | str]
"""What `Sizing.assign` returns."""


def size_notes(sizing: Sizing, clips: Clips, assigned: Assigned, step: int) -> list[str]:
    """One sentence on what these sizes cost, if anything, and one on fewer sizes, if the trainer would gain by them."""
    if sizing.exact or sizing.most:
        usual = Sizing(sizing.size, full_buckets=sizing.full_buckets).assign(clips, step)
        option = "--exact-size" if sizing.exact else f"--max-sizes {sizing.most}"
        return [_comparison(option, clips, assigned, usual)]
    found = []
    if cropped := _cropped(clips, assigned):
        cause = f"they are too small for sides in multiples of {step} pixels"
        if sizing.placed:
            cause = f"this folder has them in these sizes already (export to a new one), or {cause}"
        found.append(f"{cropped}: {cause}")
    if sizing.full_buckets and _count(assigned) > _FEW_SIZES:
        fewer = replace(sizing, most=_FEW_SIZES, placed={}).assign(clips, step)
        found.append(_comparison(f"for fuller buckets, --max-sizes {_FEW_SIZES}", clips, fewer, assigned))
    return found


def _comparison(option: str, clips: Clips, fewer: Assigned, usual: Assigned) -> str:
    before, after = _sizes(usual), _sizes(fewer)
    costs = [cropped] if (cropped := _cropped(clips, fewer)) else []
    both = before.keys() & after.keys()
    if smaller := sum(math.prod(after[name]) < _MUCH_SMALLER * math.prod(before[name]) for name in both):
        costs.append(f"over {percent(1 - _MUCH_SMALLER)} fewer pixels for {clip_count(smaller)}")
    if lost := len(before.keys() - after.keys()):
        costs.append(f"{clip_count(lost)} left out")
    cost = "; ".join(costs) or f"at most {percent(MAX_CROP)} of any image"
    return f"{option} takes the number of sizes from {_count(usual)} to {_count(fewer)}. The cost: {cost}"


def _cropped(clips: Clips, assigned: Assigned) -> str:
    """How many clips lose more than `MAX_CROP`; empty if none does."""
    crops = {name: _cut(size, clips[name][0].size) for name, size in _sizes(assigned).items()}
    names = [name for name, crop in crops.items() if crop > MAX_CROP]
    if not names:
        return ""
    manual = sum(clips[name][0].is_manual for name in names)
    among = f" ({manual} with a manual crop)" if manual else ""
    return f"up to {percent(max(crops.values()))} of the image is cut off {clip_count(len(names))}{among}"


def _sizes(assigned: Assigned) -> dict[str, Size]:
    return {name: size for name, size in assigned.items() if not isinstance(size, str)}


def _count(assigned: Assigned) -> int:
    return len(set(_sizes(assigned).values()))
