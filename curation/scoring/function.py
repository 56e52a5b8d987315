"""`@scorer`: a function of one clip as a scorer."""

import hashlib
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Literal, overload

from curation.errors import CannotScore
from curation.scoring.column import Column, Kind, Words
from curation.scoring.scorer import KEY_FRAMES, Audio, ClipInput, Frames, Scorer

_ALWAYS_GIVEN = ("frames", "times", "data")  # also to a parameter that has a default
_AUDIO = ("audio", "sample_rate")
_INPUTS = (*_ALWAYS_GIVEN, *_AUDIO)


class FunctionScorer(Scorer):
    """Calls a function with the inputs and columns that its parameters name. It can still be called as before."""

    batch = 1

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.__module__, self.__doc__ = function.__module__, function.__doc__
        parameters = inspect.signature(function).parameters.values()
        self._parameters = [
            each.name for each in parameters if each.default is each.empty or each.name in _ALWAYS_GIVEN
        ]
        self.needs = [name for name in self._parameters if name not in _INPUTS]
        self.frames = KEY_FRAMES if {"frames", "times"} & set(self._parameters) else None
        self.audio = Audio() if set(_AUDIO) & set(self._parameters) else None

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._function(*arguments, **options)

    def score(self, clips: Sequence[ClipInput]) -> list[Any]:
        return [self._score(clip) for clip in clips]

    def _score(self, clip: ClipInput) -> Any:
        given = {name: getattr(clip, name) if name in _INPUTS else clip.row.get(name) for name in self._parameters}
        for name, value in given.items():
            if value is None:
                return CannotScore(f"no_{name}", f"the clip has no {name}")
        return self._function(**given)


@overload
def scorer(function: Callable[..., Any], /) -> FunctionScorer: ...
@overload
def scorer(
    *,
    frames: Frames | None = ...,
    audio: Audio | None = ...,
    better: Literal["high", "low"] | None = ...,
    kind: Kind = ...,
    unit: str = ...,
    name: str | None = ...,
    version: str | int | None = ...,
    timeout_s: float | None = ...,
    expensive: bool = ...,
    words: Words | None = ...,
) -> Callable[[Callable[..., Any]], FunctionScorer]: ...
def scorer(
    function: Callable[..., Any] | None = None,
    /,
    *,
    frames: Frames | None = None,
    audio: Audio | None = None,
    better: Literal["high", "low"] | None = None,
    kind: Kind = "number",
    unit: str = "",
    name: str | None = None,
    version: str | int | None = None,
    timeout_s: float | None = Scorer.timeout_s,
    expensive: bool = False,
    words: Words | None = None,
) -> Any:
    """Make a scorer of a function that returns one value for one clip.

    Its parameters say what it needs: `frames`, `times`, `audio`, `sample_rate` and `data` as in `ClipInput`, and any
    other name without a default is a column. The first line of its docstring describes the score. See `Scorer` and
    `Column` for the options.

    Args:
        name: of the column; by default the function's.
        version: by default a hash of the function's source, so that clips are scored again after an edit.
    """

    def declare(function: Callable[..., Any]) -> FunctionScorer:
        made = FunctionScorer(function)
        doc = (inspect.getdoc(function) or "").partition("\n")[0]
        made.columns = (Column(name or function.__name__, kind, unit, doc, better, words=words or Words()),)
        made.frames, made.timeout_s, made.expensive = frames or made.frames, timeout_s, expensive
        made.audio = audio or made.audio
        made.version = _source_hash(function) if version is None else version
        return made

    return declare if function is None else declare(function)


def _source_hash(function: Callable[..., Any]) -> str:
    try:
        source = inspect.getsource(function)
    except OSError:  # typed at a prompt
        code = function.__code__
        source = repr((code.co_code, code.co_names, code.co_consts))
    return hashlib.sha256(source.encode()).hexdigest()[:8]
