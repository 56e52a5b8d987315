"""Which clips have a verdict, such as `kept`, `repaired` or `text_area above`, and how many."""

from collections.abc import Sequence

from curation.decisions.by_part import Scores
from curation.decisions.clip_set import ClipSet
from curation.decisions.decide import Outcome, judge, repaired
from curation.decisions.reasons import OCCASIONAL, Bound, Reason, clips_with, has_masks, masked_clips
from curation.decisions.statistics import corrected_clips
from pipelines.catalog.dataset import DatasetError
from pipelines.catalog.words.filters import ALL_OF, ANY_OF, FIRST, ONLY, filters_of


def verdicts(scores: Scores, bounds: Sequence[Bound], result: Outcome | None = None) -> dict[str, int]:
    """The number of clips that are kept, are dropped, are kept and repaired, and have each reason.

    `result` is the outcome of the bounds, if the caller has it already.
    """
    result = result or judge(scores, bounds).outcome
    counts = {"kept": result.kept[0], "dropped": result.all[0] - result.kept[0]}
    counts["repaired"] = len(with_verdict(scores, bounds, "repaired"))
    if has_masks(bounds):
        counts["masked"] = len(with_verdict(scores, bounds, "masked"))
    return counts | {each.text: result.total(result.has([each]))[0] for each in result.reasons}


def with_verdict(scores: Scores, bounds: Sequence[Bound], verdict: str) -> ClipSet:
    """Return the clips with a verdict, as `listing.Query` has it. Raises DatasetError."""
    judged = judge(scores, bounds)
    kept, found = judged.kept, judged.outcome.reasons
    if verdict in ("kept", "dropped"):
        return kept if verdict == "kept" else ~kept
    if verdict in ("repaired", "trimmed", "masked"):
        return kept & _repaired(scores, bounds, verdict)
    if verdict.startswith((FIRST, ONLY)):
        own = named_reasons(found, verdict.partition(":")[2])
        others = _other_reasons(scores, judged.outcome, own, only_earlier=verdict.startswith(FIRST))
        return clips_with(scores, found, own) - clips_with(scores, found, others)
    clips = ClipSet.everything(scores.clips)
    for any_of in verdict.split(ALL_OF):
        clips &= clips_with(scores, found, named_reasons(found, any_of))
    return clips


def named_reasons(found: Sequence[Reason], verdict: str) -> list[Reason]:
    """Return the reasons that `ANY_OF` joins in a verdict. Raises DatasetError."""
    reasons = {each.text: each for each in found}
    for text in verdict.split(ANY_OF):
        if text not in reasons and text not in OCCASIONAL:
            known = ", ".join(["kept", "dropped", "repaired", "trimmed", "masked", *reasons])
            raise DatasetError(f"verdict: there is no {text!r}; there are: {known}")
    return [reasons[text] for text in verdict.split(ANY_OF) if text in reasons]


def _other_reasons(scores: Scores, result: Outcome, own: Sequence[Reason], *, only_earlier: bool) -> list[Reason]:
    own_bits, others = {reason.bit for reason in own}, list[Reason]()
    for other in filters_of(result, scores.known):
        if not any(reason.bit in own_bits for reason in other.reasons):
            others += other.reasons
        elif only_earlier:
            break
    return others


def _repaired(scores: Scores, bounds: Sequence[Bound], verdict: str) -> ClipSet:
    """A clip is `repaired` if it is corrected manually, is masked, or loses pixels or frames to `crop: auto`."""
    none = ClipSet(scores.clips)
    automatic = repaired(scores, ~none) if any(bound.crop for bound in bounds) else {}
    if verdict == "trimmed":
        return automatic.get("trimmed", none)
    masked = masked_clips(scores, bounds)
    if verdict == "masked":
        return masked.clips if masked else none
    repairs = [corrected_clips(scores), *automatic.values(), masked.clips if masked else none]
    return ClipSet.any_of(scores.clips, repairs)
