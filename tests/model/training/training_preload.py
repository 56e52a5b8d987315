"""Imported once by the fork server of the rank tests, so that a rank starts in milliseconds instead of ten seconds.

What a rank would import and count before its first step, and when it saves its result, is done here for all of them.
"""

import gc
import tempfile
from importlib import import_module
from pathlib import Path

import pandas  # noqa: F401  # pyarrow looks for it when it is given a list
import torch
import torch.utils.tensorboard

from model.families.svd.starting_point import starting_point
from model.training._checks import memory_of
from model.training.run_file.config_file import parse_config
from tests.model.smallest_network import smallest_network
from tests.model.training.training_runs import chain

torch.set_num_threads(1)
import_module("model.training.run")
import_module("peft")
_smallest = smallest_network()  # for as long as the fork server lives
_smallest.__enter__()
_config = parse_config(chain(Path("x"), Path("x"), every=1))
_model = None
for _stage in _config.stages:
    _model = starting_point(_config, _stage, _model)
    for _counted in _config.stages:  # the first one's network is also asked what a later stage will need
        memory_of(_config, _counted, _model, ranks=1)
with tempfile.TemporaryDirectory() as _folder:
    _model.save(Path(_folder) / "model")
gc.collect()
gc.freeze()  # no rank looks through what is imported
