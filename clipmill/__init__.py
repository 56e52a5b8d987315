"""Clipmill from Python: curate videos, add scorers of your own, filter and export clips, train and sample.

See docs/reference/api.md.

    clips = clipmill.curate("videos/", "out")
    clips.filter({"height": {"min": 720}}).to_pandas()

Each name is imported when it is first used, so importing this package costs nothing.
"""

import importlib as _importlib
import typing as _typing

if _typing.TYPE_CHECKING:
    from curation.cluster.connection import ClusterError
    from curation.errors import CannotScore
    from curation.rules.rules import RulesError
    from curation.scoring.column import Column, Words
    from curation.scoring.custom import scorer
    from curation.scoring.scorer import Audio, ClipInput, Context, Frames, Scorer
    from model.api import batches as batches
    from model.api import sample as sample
    from model.api import train as train
    from model.data.sample import TrainingSample as TrainingSample
    from model.data.shards import DataError as DataError
    from model.errors import SamplingError as SamplingError
    from model.training.family import Family as Family
    from model.training.run_file.config_file import ConfigError as ConfigError
    from model.training.step.encoding import Batch as Batch
    from pipelines.api.clips import Clips
    from pipelines.api.clips import open_clips as open
    from pipelines.api.jobs import curate, merge, prune, remove, score
    from pipelines.catalog.dataset import DatasetError
    from pipelines.changes.removal.plan import Deletion
    from pipelines.errors import JobFailed, Refused
    from pipelines.selection.clip import Clip
    from pipelines.spec import SpecError

__all__ = [
    "Audio",
    "CannotScore",
    "Clip",
    "ClipInput",
    "Clips",
    "ClusterError",
    "Column",
    "Context",
    "DatasetError",
    "Deletion",
    "Frames",
    "JobFailed",
    "Refused",
    "RulesError",
    "Scorer",
    "SpecError",
    "Words",
    "curate",
    "merge",
    "open",
    "prune",
    "remove",
    "score",
    "scorer",
]

_MODULES = {
    "curation.scoring.column": "Column Words",
    "curation.scoring.custom": "scorer",
    "curation.scoring.scorer": "Audio ClipInput Context Frames Scorer",
    "curation.rules.rules": "RulesError",
    "curation.errors": "CannotScore",
    "pipelines.api.clips": "Clips open",
    "pipelines.selection.clip": "Clip",
    "pipelines.errors": "JobFailed Refused",
    "pipelines.api.jobs": "curate merge prune remove score",
    "pipelines.changes.removal.plan": "Deletion",
    "curation.cluster.connection": "ClusterError",
    "pipelines.spec": "SpecError",
    "pipelines.catalog.dataset": "DatasetError",
}
_OF_THE_TRAINER = {
    "model.api": "batches sample train",
    "model.data.sample": "TrainingSample",
    "model.data.shards": "DataError",
    "model.errors": "SamplingError",
    "model.training.family": "Family",
    "model.training.run_file.config_file": "ConfigError",
    "model.training.step.encoding": "Batch",
}
"""Not in `__all__`: `from clipmill import *` must also work beside a model.py, which hides these."""


def __getattr__(name: str) -> object:
    if name == "__version__":
        _check_not_hidden()
        return _importlib.import_module("curation.version").__version__
    for module, names in (_MODULES | _OF_THE_TRAINER).items():
        if name in names.split():
            _check_not_hidden(needs_model=module in _OF_THE_TRAINER)
            _check_system()
            return getattr(_importlib.import_module(module), "open_clips" if name == "open" else name)
    raise AttributeError(f"module 'clipmill' has no attribute {name!r}")


def _check_not_hidden(*, needs_model: bool = False) -> None:
    from importlib.machinery import PathFinder
    from importlib.util import find_spec

    packages = {"curation": "scorers", "workers": "wire", "pipelines": "catalog"}
    if needs_model:
        packages["model"] = "families"
    for package, ours in packages.items():
        found = find_spec(package)
        if found and not PathFinder.find_spec(ours, found.submodule_search_locations or []):
            raise ImportError(f"{found.origin or package} hides Clipmill's own package {package}; rename it")


def _check_system() -> None:
    from curation import machine

    if not machine.is_supported():
        raise ImportError(machine.USE_WSL)


def __dir__() -> list[str]:
    return [*__all__, *" ".join(_OF_THE_TRAINER.values()).split()]
