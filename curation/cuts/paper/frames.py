"""The frames that the paper's detector examines: those that others refer to, and all of them where a cut is likely."""

from collections.abc import Iterator

import numpy as np

from curation.cuts.pairs import thumb
from curation.video.decode import SKIPS
from curation.video.frames import FilmFrames
from curation.video.info import VideoInfo

CHUNK_FRAMES = 1500  # decoded frames examined together
CONTEXT_S = 5.0  # of one chunk repeated in the next: more than the longest transition and its surroundings
LEAST_FPS = 16  # below it, no frame is skipped

Chunk = tuple[np.ndarray, np.ndarray, bool]
"""Frame numbers (N,), thumbs (N, THUMB_BYTES), and whether the stretch of consecutive frames ends here."""


def chunks(info: VideoInfo, film: FilmFrames, *, keep_small: bool) -> Iterator[Chunk]:
    """The whole video in overlapping chunks, from one pass."""
    skipped = "nothing" if info.frames < LEAST_FPS * info.duration_s else "nonref"
    skip = np.full(info.frames, SKIPS.index(skipped), np.int8)
    skip[spared_frames(info)] = SKIPS.index("nothing")
    most = max(CHUNK_FRAMES, round(2 * CONTEXT_S * info.frames / info.duration_s))
    numbers: list[int] = []
    thumbs: list[np.ndarray] = []
    for number, frame in film.draft(np.arange(info.frames), skip, keep_small=keep_small):
        if len(numbers) >= most:
            yield np.array(numbers), np.stack(thumbs), False
            shared = int(np.searchsorted(info.times_s[numbers], info.times_s[numbers[-1]] - CONTEXT_S))
            numbers, thumbs = numbers[shared:], thumbs[shared:]
        numbers.append(number)
        thumbs.append(thumb(frame))
    if numbers:
        yield np.array(numbers), np.stack(thumbs), True


def spared_frames(info: VideoInfo, jump: float = 3.0) -> np.ndarray:
    """Bool per frame: frames that no other refers to, and yet worth decoding, since a hard cut may fall among them.

    Those between the two neighbouring frames in whose decoding order a packet several times larger than its
    surroundings, or a key frame, comes.
    """
    sizes = info.packet_size.astype(float)
    rate = info.frames / max(info.duration_s, 1e-6)
    reach = max(4, round(0.5 * rate))
    padded = np.pad(np.where(info.keyframe, 0, sizes), reach, mode="reflect" if info.frames > reach else "edge")
    # B-packets are small; reference frames are compared with the larger quarter.
    usual = np.quantile(np.lib.stride_tricks.sliding_window_view(padded, 2 * reach + 1), 0.75, axis=1) + 1.0
    spared = np.zeros(info.frames, bool)
    anchors = info.anchors
    for at in np.flatnonzero((sizes > jump * usual) | info.keyframe):
        k = int(np.searchsorted(anchors, at))
        spared[anchors[k - 1] + 1 if k else 0 : anchors[k] if k < len(anchors) else None] = True
    return spared
