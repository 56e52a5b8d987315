"""What a reasoning model writes before its answer, which is never part of a caption."""

OPEN, CLOSE = "<think>", "</think>"


def without_reasoning(text: str) -> str | None:
    """What follows the reasoning; None if that has begun and not ended. A chat template may hold the opening mark."""
    answer = text.rpartition(CLOSE)[2].strip()
    return None if answer.startswith(OPEN) else answer
