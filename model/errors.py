"""The errors of models and their files. Their messages are written for users."""


class CheckpointError(ValueError):
    """A checkpoint cannot be read, or does not fit the network; the message names the file and the keys."""


class ModelDirectoryError(ValueError):
    """A model directory is incomplete or contradicts itself; the message names the file."""


class SamplingError(RuntimeError):
    """Sampling failed; the message says what to change."""


# ----------------------------------------------------------------------------------------------------------------------
# What the evaluation says to a person.


class EvaluationError(Exception):
    """Something cannot be evaluated; the message names the file and says what to do."""


def first_line(error: BaseException) -> str:
    """Return an error's kind and message, without the stack with which torch's own go on."""
    return f"{type(error).__name__}: {error}".strip().splitlines()[0]
