"""The Review page, which is Browse with `review=queue`, or with `review=kept` or `dropped` for the audit.

The queue is a listing that grows by a screenful with each confirmed one. It stays one ahead, so the page never waits.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa

from curation.clips.correction import MANUAL_CROP
from curation.clips.delivery import COLUMNS, plan_delivery
from curation.clips.mask import OVERLAY_BOXES, MaskBox
from curation.url_secrets import without_secrets
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.decisions.audit import ANSWERS, Audit, audit_lines
from pipelines.catalog.queries.clip_list import ClipList
from pipelines.catalog.rows.corrected_values import shown_boxes, sides_of
from pipelines.catalog.rows.journal import Change
from pipelines.catalog.scores.clip_ids import places_of_ids
from pipelines.catalog.scores.part_scores import PartScores
from pipelines.catalog.scores.snapshot import at_places
from pipelines.catalog.scores.videos import video_numbers
from pipelines.catalog.verdicts.bounds import crop_limit, has_masks
from pipelines.catalog.words import display
from pipelines.catalog.words.formatting import clip_count
from pipelines.catalog.words.reasons import reasons_words
from pipelines.choices.review.queue import SCREEN, Queue
from pipelines.dashboard.browse.browser import PAGE, Browser, Expired
from pipelines.selection import listing

QUEUE = "queue"
_LEAST_CROP = 0.03  # of the image inside the bars; less is the soft edge of a bar
_END_S = 0.4  # the length of the mark on a trimmed end


def page_of(browser: Browser, mode: str, key: str, offset: int) -> dict[str, Any]:
    """Return what Browse's `clips` does, with `review` for the panel above the grid."""
    if mode == QUEUE:
        return _queue_page(browser, key, offset)
    if mode not in ANSWERS:
        raise DatasetError(f"review is {QUEUE}, {' or '.join(ANSWERS)}, not {mode!r}")
    return _audit_page(browser, mode, key, offset)


def confirm(browser: Browser, key: str, clip_ids: Sequence[str]) -> Change | None:
    """Save that these verdicts are right, and add the screenful after the next one."""
    change = _queue(browser).confirm(clip_ids, browser.places(clip_ids).tolist())
    with suppress(Expired):  # the page then loads a new queue
        result = browser.result(key)
        shown = result.places.tolist()
        result.clips = ClipList.of(browser.scores, [*shown, *_queue(browser).next(SCREEN, shown)])
    return change


def offer(browser: Browser, clip_id: str) -> dict[str, Any] | None:
    """After a wrong verdict, return the video's other clips that may share the mistake."""
    queue, (place,) = _queue(browser), browser.places([clip_id])
    if place not in queue.clips.wrong or not len(similar := queue.similar(place)):
        return None
    others, is_kept = listing.clip_ids(browser.scores, similar), place in queue.clips.keeps
    return {"clip": clip_id, "kept": is_kept, "others": others, "box": place in queue.clips.about_overlays}


def audit_of(browser: Browser) -> Audit:
    """Return the audit of the decision that is shown."""
    return Audit(browser.edits, browser.saved_decision())


def _queue(browser: Browser) -> Queue:
    browser.saved_decision()
    return Queue(browser.scores, browser.edits, browser.bounds)


def _queue_page(browser: Browser, key: str, offset: int) -> dict[str, Any]:
    queue = _queue(browser)
    key = key or browser.remember(listing.Answer(ClipList.of(browser.scores, queue.next(2 * SCREEN))))
    tiles = browser.tiles(key, offset, "", details=True)
    places = [tile["place"] for tile in tiles]
    rows, examples = browser.rows(places, COLUMNS), browser.rows(_most_overlaid(browser, places), COLUMNS)
    for tile, row, example, cue in zip(tiles, rows, examples, queue.cues(places), strict=True):
        place, limit = row["place"], crop_limit(browser.bounds)
        tile |= {"badge": cue, "passes": place in queue.clips.keeps, "size": plan_delivery(row, limit).size}
        if place in queue.clips.about_overlays and limit is not None and _is_cut_for_overlays(row):
            tile |= _uncropped(row, limit, is_kept=tile["passes"], masks=has_masks(browser.bounds))
        elif place in queue.clips.about_overlays:
            tile["suspects"] = _suspects(row, example, limit)
    right, wrong, waiting = map(len, (queue.clips.right, queue.clips.wrong, queue.clips.waiting))
    lines = [f"{clip_count(right + wrong)} answered, {wrong} of them overruled. {clip_count(waiting)} left."]
    return browser.summary(key) | {"clips": tiles, "review": {"lines": lines, "start": 0}}


def _most_overlaid(browser: Browser, places: Sequence[int]) -> list[int]:
    """Return for each clip the one of its video in which most overlays were found."""
    if not places:
        return []
    found = at_places(browser.scores, np.array(places), _most_overlaid_in, step="reading overlays")
    return list(found["place"].to_pylist())


def _most_overlaid_in(part: PartScores, rows: np.ndarray) -> pa.Table:
    area, video = np.nan_to_num(part.column("overlay_area")), video_numbers(part)
    of_videos = (np.flatnonzero(video == video[row]) for row in rows)
    return pa.table({"place": [part.start + int(clips[area[clips].argmax()]) for clips in of_videos]})


def _is_cut_for_overlays(row: Mapping[str, Any]) -> bool:
    is_automatic = row[OVERLAY_BOXES] and row[MANUAL_CROP[0]] is None
    return bool(is_automatic and row["crop_area"] < (1 - _LEAST_CROP) * row["picture_area"])


def _uncropped(row: Mapping[str, Any], limit: float, *, is_kept: bool, masks: bool) -> dict[str, Any]:
    """Return what a tile needs to show the whole frame, with the crop and the overlays that it is made for."""
    shown = display.shown_with_outline(row, limit, exported=is_kept, masks=masks)
    start_s, duration_s = shown["_time"]["start_s"] - row["start_s"], shown["_time"]["duration_s"]
    overlays = [
        MaskBox._make([*sides_of(box), max(0, box["start_s"] - start_s), min(duration_s, box["end_s"] - start_s)])
        for box in row[OVERLAY_BOXES]
    ]
    return {
        "whole": {"media": shown["_uncropped"], "box": shown["_box"], "mask": shown["_mask"]},
        "size": (row["width"], row["height"]),
        "suspects": [box for box in overlays if box.start_s < box.end_s],
    }


def _suspects(row: Mapping[str, Any], example: Mapping[str, Any], limit: float | None) -> list[MaskBox]:
    """Return where and when to look in the delivered clip: at its overlays, its trims, or its video's overlays."""
    if own := shown_boxes(row, limit):
        return [box for box, _ in own]
    delivery, suspects = plan_delivery(row, limit), []
    whole = MaskBox(0, 0, 1, 1, 0, delivery.duration_s)
    if trim := delivery.trim:
        suspects += [whole._replace(end_s=_END_S)] if trim.start else []
        suspects += [whole._replace(start_s=whole.end_s - _END_S)] if trim.end < row["frames"] else []
    elsewhere = [box | {"start_s": 0, "end_s": row["duration_s"]} for box in example[OVERLAY_BOXES] or ()]
    return suspects or [box for box, _ in shown_boxes({**row, OVERLAY_BOXES: elsewhere}, limit)]


def _audit_page(browser: Browser, verdict: str, key: str, offset: int) -> dict[str, Any]:
    audit, limit = audit_of(browser), crop_limit(browser.bounds)
    lines, is_outdated = audit_lines(audit.result()), audit.is_outdated()
    sample = {} if is_outdated else audit.sample(verdict)
    places, tiles = places_of_ids(browser.scores, list(sample)), []
    if (places < 0).any():
        raise DatasetError("some clips of this decision are gone; save it again on the Decide page")
    for row in browser.rows(places[offset : offset + PAGE].tolist(), COLUMNS):
        clip_id, drawn = row["clip_id"], sample[row["clip_id"]]
        time = display.delivered_time(row, limit)
        shown = display.shown_as_delivered(row, limit, has_masks(browser.bounds))
        tile = {"id": clip_id, "place": row["place"], "start": time["start_s"], "duration": time["duration_s"]}
        tile |= {
            "source": row["source_id"],
            "uri": without_secrets(row["source_uri"]),
            "image": display.has_thumbnail(row),
        }
        tile |= {"media": shown["_media"], "mask": shown["_mask"], "badge": "", "tags": [], "answer": drawn.answer}
        tiles.append(tile | {"look": verdict, "why": reasons_words(drawn.reasons, browser.scores.known)})
    unanswered = [number for number, each in enumerate(sample.values()) if not each.answer]
    start = unanswered[0] // SCREEN * SCREEN if unanswered else len(sample)
    review = {"lines": lines, "answers": ANSWERS[verdict], "start": start, "outdated": is_outdated}
    summary = browser.summary(key or browser.remember(listing.Answer(ClipList.of(browser.scores, []))))
    return summary | {"total": len(sample), "clips": tiles, "review": review}
