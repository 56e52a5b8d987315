"""The two ways in which an item can fail. Each carries a short stable reason that is stored, counted and shown."""

from curation.url_secrets import PublicError

NO_AUDIO = "no_audio"
"""Why a clip without an audio track has no audio scores. Nothing went wrong, so it is not counted as a failure."""
NOT_APPLICABLE = (NO_AUDIO, "still", "flat", "too_short", "too_small")
"""The reasons of a score that does not apply to a clip. Pages do not list them among what went wrong."""


class CannotDecode(PublicError):
    """A source that cannot be read as video. `reason` is a stable slug, the message is for a person."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class CannotScore(Exception):
    """A clip that a measure cannot take. It is stored as an error beside the score, never as a number."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason
