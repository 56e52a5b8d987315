"""The ways in which an attempt ends early, and which of them a restart can fix."""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager

import torch
import torch.distributed as dist

from model.data.faults import is_passing
from model.data.shards import DataError
from model.errors import CheckpointError, ModelDirectoryError, SamplingError
from model.training.checkpoints.manifest import CheckpointProblem
from model.training.output_lock import Replaced
from model.training.run_file.config_file import ConfigError

EXIT_PERMANENT = 1
EXIT_PASSING = 75  # EX_TEMPFAIL
EXIT_INTERRUPTED = 143  # as of a process that SIGTERM ended: schedulers start it again

_OF_GLOO = ("gloo", "connection closed by peer")  # it raises a plain RuntimeError
_OF_A_PEER = ("remote process exited", "aborted", "timeout", "timed out")  # NCCL's other errors are this rank's own
_BEFORE_CPP_STACK = "\nException raised from "


class NonFiniteLoss(Exception):
    """The loss or its gradient is NaN or infinite; the weights were not updated."""


class TooManyBadUpdates(Exception):
    """Several updates in a row were skipped; the weights are those from before them."""


class Interrupted(Exception):
    """The run was asked to stop and has saved."""


class ValidationFailed(Exception):
    """A validation video could not be made. The stage has saved, and resumes with a fresh network."""


class KeepsFailing(Exception):
    """The run has used up its restarts without making progress."""


class RankLost(Exception):
    """Another rank has failed. The message names it, and is empty on the ranks that leave this to another one."""


class CompilerFailed(Exception):
    """The compiler or its code has ended an attempt. The launch's later attempts run that stage uncompiled."""

    @classmethod
    def of(cls, stage: str, error: BaseException) -> CompilerFailed:
        """Return one that names the stage, the error and the way out."""
        way_out = "A launcher's next attempt runs the stage uncompiled; otherwise set compute.compile: false"
        return cls(f"{cls.opening(stage)} {describe(error)}. {way_out}")

    @staticmethod
    def opening(stage: str) -> str:
        """Return the words by which a recorded cause is recognised. 0.9 cannot read a record with another key."""
        return f"the compiler failed in stage {stage}:"


OWN_ERRORS = (
    ConfigError, DataError, CheckpointProblem, NonFiniteLoss, TooManyBadUpdates, KeepsFailing,
    SamplingError, CheckpointError, ModelDirectoryError,
)  # fmt: skip
"""Their messages are written for users."""


def is_permanent(error: BaseException) -> bool:
    """Return whether every restart would meet this error again. One of an unknown kind, such as CUDA's, is transient.

    Ask in the process that raised it: pickling drops the cause.
    """
    if is_passing(error) or is_passing(_first_cause(error)) or is_from_another_rank(error):
        return False
    return isinstance(error, (*OWN_ERRORS, OSError))


def is_from_another_rank(error: BaseException) -> bool:
    """Return whether this is what a rank sees when another one has gone. A broken network looks the same."""
    cause = error.__cause__ if isinstance(error, CheckpointProblem) else error
    text = str(cause).partition("\n")[0].lower()
    if isinstance(cause, dist.DistBackendError) or (type(cause) is RuntimeError and "nccl" in text):
        return any(words in text for words in _OF_A_PEER)
    if isinstance(error, RankLost) or isinstance(cause, dist.DistError):
        return True
    return type(cause) is RuntimeError and any(words in text for words in _OF_GLOO)


def is_expected(error: BaseException) -> bool:
    """Return whether `describe` says all there is to know, so that nobody needs the traceback."""
    return isinstance(error, (*OWN_ERRORS, Replaced, OSError, torch.OutOfMemoryError)) or is_from_another_rank(error)


def describe(error: BaseException) -> str:
    """Say what went wrong, with the way out where one is known."""
    first_line = str(error).strip().partition("\n")[0]
    if isinstance(error, (*OWN_ERRORS, RankLost, Replaced, CompilerFailed)):
        return str(error)
    if isinstance(error, torch.OutOfMemoryError):
        return (
            f"{first_line} With compute.micro_batch: 1, compute.checkpointing: full, a smaller "
            "compute.encode_chunk or more ranks, the run resumes from its last checkpoint"
        )
    if isinstance(error, OSError):  # a full disk, rights, a server that is gone
        return f"{error.filename or ''}: {error.strerror or error}".lstrip(": ")
    if isinstance(error, dist.DistError) or "NCCL" in first_line:  # NCCL's reason comes last, after "Last error:"
        message = str(error).partition(_BEFORE_CPP_STACK)[0]
        return f"{type(error).__name__}: {' '.join(message.split())}"
    return f"{type(error).__name__}: {first_line}"


def _first_cause(error: BaseException) -> BaseException:
    """Follow the causes, but not beyond an OSError, which says what kind a client's own error is."""
    while error.__cause__ is not None and not isinstance(error, OSError):
        error = error.__cause__
    return error


# ----------------------------------------------------------------------------------------------------------------------
# Which errors of a step are the compiler's.

_RUNS_COMPILED_CODE = ("torch._inductor", "torch._functorch._aot_autograd")


def unwrapped(error: Exception) -> Exception:
    """Return the error that the compiler has wrapped. It may be a lack of memory, which tuning a kernel takes too."""
    return getattr(error, "inner_exception", error)


@contextmanager
def naming_compiler_failures(stage: str) -> Iterator[None]:
    """Raise CompilerFailed in place of an error of the compiler, or of the checks in the code that it has made.

    Other errors of compiled code stay as they are: one bad GPU must not slow down the rest of a stage.
    """
    try:
        yield
    except torch._dynamo.exc.TorchDynamoException as error:
        if isinstance(unwrapped(error), torch.OutOfMemoryError):
            raise unwrapped(error) from None
        raise CompilerFailed.of(stage, unwrapped(error)) from error
    except AssertionError as error:
        modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
        if any(module.startswith(_RUNS_COMPILED_CODE) for module in modules):
            raise CompilerFailed.of(stage, error) from error
        raise
