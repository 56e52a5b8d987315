"""Why a clip is dropped and why a video gave no clip, in plain words. Stored reasons (`graphics above`) are for rules
and scripts; pages and summaries show these."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from curation.decisions.by_part import Scores
from curation.decisions.decide import Outcome
from curation.decisions.reasons import Reason
from curation.fetch.member import file_name

_FILTERS = {
    "motion.coarse": "motion",
    "motion.flow": "motion (learned flow)",
    "camera": "camera motion",
    "black": "black frames",
    "frozen": "frozen frames",
    "overlay_left": "logo or subtitles",
    "graphics": "flat graphics",
    "inset": "picture in picture",
    "animated_still": "still image",
    "shake": "camera shake",
    "true_fps": "true frame rate",
    "rate_fps": "frame rate",
    "duration_s": "duration",
    "scan": "interlacing",
    "niqe": "NIQE",
    "nsfw": "NSFW",
    "similarity": "caption similarity",
    "source_uri": "source",
    "found": "set or tag",
}
_REASONS = {
    "motion.coarse below": "too little motion",
    "motion.coarse above": "too much motion",
    "motion.flow below": "too little motion",
    "motion.flow above": "too much motion",
    "continuity below": "cut or transition inside",
    "black above": "black frames",
    "frozen above": "frozen frames",
    "exposure below": "too dark or too bright",
    "overlay_left above": "logo or subtitles",
    "overlay_area above": "logo or subtitles",
    "watermark above": "watermark",
    "text_area above": "too much text",
    "crop_loss above": "overlay cannot be cropped",
    "picture_area below": "wide black bars",
    "title_card above": "title card",
    "graphics above": "title card",
    "screen_recording above": "screen recording",
    "inset above": "picture in picture",
    "split_screen above": "split screen",
    "animated_still above": "still image",
    "slideshow above": "still image",
    "sharpness below": "blurry",
    "shake above": "shaky camera",
    "repeated_frames above": "repeated frames",
    "stutter above": "stutters",
    "true_fps below": "low frame rate",
    "rate_fps below": "low frame rate",
    "duration_s below": "too short",
    "duration_s above": "too long",
    "width below": "low resolution",
    "height below": "low resolution",
    "short_side below": "low resolution",
    "niqe above": "low image quality",
    "nsfw above": "not safe for work",
    "aesthetic below": "low aesthetic score",
    "similarity below": "caption does not match",
    "near_duplicate above": "near-duplicate",
    "scan label": "interlaced",
    "caption_flaw label": "flawed caption",
    "copies worse": "copy of a better clip",
    "validation_split duplicate": "duplicate of a training clip",
    "balance per_source": "over the limit per source",
    "balance budget": "over the budget",
    "pruned": "video file pruned",
}
_ANY_FILTER = {"below": "{} too low", "above": "{} too high", "label": "excluded by {}", "unscored": "{} not scored"}


class Drop(NamedTuple):
    """The stored reasons that read the same, and how many clips have at least one of them."""

    words: str
    reasons: list[Reason]
    clips: int


def filter_words(name: str) -> str:
    """What a filter looks at: `true_fps` is "true frame rate"."""
    return _FILTERS.get(name, name.replace("_", " "))


def reason_words(reason: str) -> str:
    """A stored reason for a person: `graphics above` is "title card"."""
    if reason in _REASONS:
        return _REASONS[reason]
    if reason.startswith("gate:"):
        return f"stopped by the gate on {filter_words(reason.removeprefix('gate:'))}"
    name, _, side = reason.rpartition(" ")
    return _ANY_FILTER[side].format(filter_words(name)) if side in _ANY_FILTER else reason


def reasons_words(reasons: Iterable[str]) -> str:
    """All reasons of one clip, each wording once. The crop comes last: a title card also fails that, and says more."""
    ordered = sorted(reasons, key=lambda reason: reason.startswith("crop_loss "))
    missing = [reason for reason in ordered if reason.endswith(" unscored")]
    if len(missing) > 1:
        ordered = [*(reason for reason in ordered if reason not in missing), f"{len(missing)} scores missing"]
    return ", ".join(dict.fromkeys(map(reason_words, ordered)))


def drops(outcome: Outcome) -> list[Drop]:
    """Why clips are dropped, the most frequent first. A clip with several reasons counts for each."""
    groups: dict[str, list[Reason]] = {}
    for reason in outcome.reasons:
        if reason.drops:
            groups.setdefault(reason_words(reason.text), []).append(reason)
    found = [Drop(words, group, outcome.total(outcome.has(group))[0]) for words, group in groups.items()]
    return sorted((each for each in found if each.clips), key=lambda each: -each.clips)


def menu_words(reasons: Sequence[str]) -> dict[str, str]:
    """`reason_words` of each, with the score's name where two would read the same."""
    words = [reason_words(reason) for reason in reasons]
    return {
        reason: text if words.count(text) == 1 else f"{text}, by {reason.partition(' ')[0]}"
        for reason, text in zip(reasons, words, strict=True)
    }


def videos_without_clips(scores: Scores) -> int:
    """How many videos failed, are duplicates, or have no usable shot."""
    sql = "SELECT count(*) FROM sources WHERE coalesce(clips, 0) = 0"
    return int(scores.once(sql, lambda: scores.con.execute(sql).fetchall()[0][0]))


def no_clip_words(source: Mapping[str, Any]) -> str:
    """Why a video gave no clip, from its row of `sources/`."""
    if source["duplicate_of"]:
        return f"same content as {file_name(source['duplicate_of'])}"
    said: str = source["message"] or source["reason"] or "no usable footage"
    return said.removeprefix(f"{source['source_uri']}: ")
