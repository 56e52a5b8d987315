"""The similarity from which a search result counts as a match. Cosines differ by model and by kind of query."""

CAPTION_CUTOFF = 0.6
"""Of the query's words, weighted by rarity: one of two equally rare words is not enough, two of three are."""

_BY_MODEL = {"clip_vit_b32_openai": (0.25, 0.75), "conse_": (0.45, 0.95)}
"""For text, and for a clip or image. Text: the best F1 on the tuning videos of `tests.benchmarks.search_cutoff`. Clips:
between the 99th and the 99.9th percentile of the pairs of unrelated tuning videos."""
_BELOW_BEST = 0.15


def cutoff(model: str, best: float, *, text: bool, example: bool, negative: bool) -> float:
    """The cut-off for a query with text, an example (a clip or image) or a negative text. Where it is not calibrated,
    because of the model or because these are combined, it lies 15 % below the `best` result."""
    known = next((each for name, each in _BY_MODEL.items() if model.startswith(name)), None)
    if known is None or negative or text == example:
        return round(best - _BELOW_BEST * abs(best), 3)
    return known[example]
