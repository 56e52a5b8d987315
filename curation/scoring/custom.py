"""Users' scorers: import one by name, check its declaration, and pack its code so that it reaches every worker."""

import hashlib
import importlib
import inspect
import io
import os
import pickle
import platform
import re
import site
import sys
import sysconfig
import traceback
from annotationlib import Format, ForwardRef
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.metadata import entry_points
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, Literal, overload

import cloudpickle

from curation.errors import CannotScore
from curation.scoring.column import TYPES, Column, Kind, Words
from curation.scoring.plan import inputs_of, recording_crops
from curation.scoring.scorer import INSPECT, KEY_FRAMES, Audio, ClipInput, Context, Frames, Scorer

# ----------------------------------------------------------------------------------------------------------------------
# `@scorer`: a function of one clip as a scorer.

_ALWAYS_GIVEN = ("frames", "times", "data")  # also to a parameter that has a default
_AUDIO = ("audio", "sample_rate")
_INPUTS = (*_ALWAYS_GIVEN, *_AUDIO)


class FunctionScorer(Scorer):
    """Calls a function with the inputs and columns that its parameters name. It can still be called as before."""

    batch = 1

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self.__module__, self.__doc__ = function.__module__, function.__doc__
        parameters = inspect.signature(function, annotation_format=Format.STRING).parameters.values()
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


# ----------------------------------------------------------------------------------------------------------------------

ENTRY_POINTS = "clipmill.scorers"
_NAME = r"[a-z][a-z0-9_]{0,62}"
_OURS = ("clipmill", "curation", "workers", "pipelines")


class ScorerError(ValueError):
    """A scorer that cannot be imported or is declared wrongly. One line, with the way out."""


def installed() -> list[str]:
    """The scorers that installed packages offer. None is imported."""
    return sorted(entry_points(group=ENTRY_POINTS).names)


def imported(reference: str) -> Any:
    """What `module:name` or the name of an entry point stands for. This runs its code. Raises ScorerError."""
    module, colon, name = reference.partition(":")
    if not colon and reference not in installed():
        known = ", ".join(installed()) or "none"
        raise ScorerError(f"no installed package offers it (installed: {known}); write module:name for your own")
    if module == "__main__":
        raise ScorerError("it was defined in a script or notebook; run that again, or move the scorer into a module")
    try:
        if not colon:
            return entry_points(group=ENTRY_POINTS)[reference].load()
        with first_on_path(os.getcwd()):
            return getattr(importlib.import_module(module), name)
    except (Exception, SystemExit) as error:  # whatever the user's module does when it is imported
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            raise ScorerError(
                f"no module {module} on the machine {platform.node()}: it is not in {os.getcwd()}, on PYTHONPATH or "
                "installed. To use it on a cluster, install it there, or run `clipmill submit --ray` in its folder"
            ) from None
        raise ScorerError(f"cannot be imported: {described(error)}") from None


def described(error: BaseException) -> str:
    """An exception in one line, with the last place in the user's own code."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [each for each in frames if each.filename == "<dynamic-code>" or _is_local(each.filename)]  # cloudpickle's
    where = f" (in {own[-1].name}, line {own[-1].lineno})" if own else ""
    text = " ".join(str(error).encode("utf-8", "replace").decode().split())
    return f"{type(error).__name__}: {text[:300]}{where}"


def reference_of(given: Any) -> str:
    """`module:name` of a scorer object or class, as a spec records it."""
    module = getattr(given, "__module__", "__main__")
    names = (name for name, value in getattr(sys.modules.get(module), "__dict__", {}).items() if value is given)
    name = next((name for name in names if not name.startswith("_")), None)
    if name is None:  # made on the spot: importing its class would lose its arguments
        return f"__main__:{_instance(given).name}"
    return f"{module}:{name}"


class Packed(Scorer):
    """A user's scorer as its declaration and its pickled code, which only the process that runs it unpacks."""

    def __init__(self, given: Any) -> None:
        """Raises ScorerError."""
        scorer = _instance(given)
        for key in inspect.get_annotations(Scorer):
            setattr(self, key, getattr(scorer, key))
        self.columns = [each.needing(inputs_of(scorer, each)).storing_words() for each in scorer.columns]
        recording_crops(self)
        self.weights = [Path(path).expanduser().absolute() for path in scorer.weights]
        self.stage = None if scorer.stage in ("source", INSPECT) else scorer.stage
        self.loads_model = type(scorer).setup is not Scorer.setup
        self._name, self._models = scorer.name, {each.name: scorer.model(each) for each in scorer.columns}
        self._folder = _import_root(sys.modules.get(scorer.__module__))
        self._code = _pickled(scorer, self._folder)

    @property
    def name(self) -> str:
        return self._name

    def model(self, column: Column) -> str:
        return self._models[column.name]

    def setup(self, context: Context) -> None:
        if self._folder:
            sys.path.insert(0, self._folder)  # for imports inside its methods; a `model.py` there must win over ours
        self._scorer: Scorer = pickle.loads(self._code)
        self._scorer.setup(context)

    def score(self, clips: Sequence[ClipInput]) -> Sequence[Any]:
        return self._scorer.score(clips)

    def take_usage(self) -> Mapping[str, float]:
        return self._scorer.take_usage()


def _instance(given: Any) -> Scorer:
    try:
        scorer = given() if isinstance(given, type) and issubclass(given, Scorer) else given
    except Exception as error:  # the user's constructor
        raise ScorerError(f"cannot be created without arguments; name an instance ({described(error)})") from None
    if not isinstance(scorer, Scorer):
        raise ScorerError("is not a scorer; decorate a function with @clipmill.scorer, or subclass clipmill.Scorer")
    if problem := next(_problems(scorer), None):
        raise ScorerError(problem)
    return scorer


def _problems(scorer: Scorer) -> Iterator[str]:
    for key, kind in (("columns", Column), ("needs", str), ("weights", str | Path)):
        value = getattr(scorer, key)
        if not isinstance(value, list | tuple) or not all(isinstance(each, kind) for each in value):
            yield f"{key} must be a list of {'clipmill.Column' if kind is Column else 'strings'}"
    if not scorer.columns:
        yield 'declares no column; set columns = [clipmill.Column("name")]'
    for name in (*(column.name for column in scorer.columns), scorer.name):
        if not re.fullmatch(_NAME, name):
            yield f"{name!r} cannot be a name; use lowercase letters, digits and _"
    for column in scorer.columns:
        for key, known in (("kind", [*TYPES]), ("better", ["high", "low", None]), ("frames", ["any", "mean"])):
            if getattr(column, key) not in known:
                yield f"{key} is {getattr(column, key)!r}; write one of {', '.join(map(repr, known))}"
        if not isinstance(column.words, Words):
            yield 'words must be a clipmill.Words, such as clipmill.Words("sharpness", low="blurry")'
    if not isinstance(scorer.frames, Frames | None):
        yield "frames must be a clipmill.Frames"
    if not isinstance(scorer.audio, Audio | None):
        yield "audio must be a clipmill.Audio"
    if not isinstance(scorer.batch, int) or scorer.batch < 1:
        yield "batch must be a whole number from 1 up"
    if not scorer.cpus > 0 or not (scorer.timeout_s is None or 0 < scorer.timeout_s <= 86400):
        yield "cpus must be above 0, and timeout_s above 0 and at most a day, or None"
    if type(scorer).score is Scorer.score:
        yield "has no method score(self, clips)"


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """cloudpickle fails on annotations with names that are defined later, or only for a type checker."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, ForwardRef):  # of a dataclass's field
            return ForwardRef, (value.__forward_arg__,)
        if isinstance(value, FunctionType):
            try:
                inspect.get_annotations(value)
            except NameError:
                value.__annotations__ = inspect.get_annotations(value, format=Format.STRING)
        return super().reducer_override(value)


def _pickled(scorer: Scorer, folder: str | None) -> bytes:
    """With the code that it uses from the user's own modules, which other nodes do not have."""
    modules = [each for name, each in list(sys.modules.items()) if name != "__main__" and _is_in(each, name, folder)]
    try:
        for module in modules:
            cloudpickle.register_pickle_by_value(module)
        file = io.BytesIO()
        _Pickler(file).dump(scorer)
        return file.getvalue()
    except (pickle.PicklingError, TypeError, ValueError, RuntimeError) as error:
        raise ScorerError(f"cannot be sent to workers ({error}); create such objects in Scorer.setup") from None
    finally:
        for module in modules:
            cloudpickle.unregister_pickle_by_value(module)


def _is_in(module: Any, name: str, folder: str | None) -> bool:
    plain = type(module) is ModuleType and module.__name__ == name and name.partition(".")[0] not in _OURS
    file = (vars(module).get("__file__") or "") if plain and folder else ""
    return file.endswith(".py") and file.startswith(f"{folder}{os.sep}") and _is_local(file)


def _import_root(module: ModuleType | None) -> str | None:
    """The folder from which a module was imported; None if it is installed."""
    file = getattr(module, "__file__", None)
    if module is None or not file or file.startswith("<"):
        return os.getcwd()
    depth = module.__name__.count(".") + hasattr(module, "__path__")
    return str(Path(file).absolute().parents[depth]) if _is_local(file) else None


def _is_local(file: str) -> bool:
    """Whether it is neither a library's nor ours."""
    ours = [str(Path(__file__).parents[2] / name) for name in _OURS]
    others = [sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages(), *ours]
    return not file.startswith(("<", *(folder + os.sep for folder in others)))


@contextmanager
def first_on_path(folder: str) -> Iterator[None]:
    """Look for modules in this folder first, as `python -m` would."""
    sys.path.insert(0, folder)
    try:
        yield
    finally:
        sys.path.remove(folder)
