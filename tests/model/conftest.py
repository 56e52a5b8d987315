"""The tiny networks of these tests gain nothing from threads, and lose much where other work shares the cores.

diffusers and peft are imported by the tests that need them: every process of a run imports every module of tests.
"""

import os
from collections.abc import Iterator

import pytest
import torch

from tests.model.smallest_network import smallest_network

torch.set_num_threads(1)
os.environ.setdefault("CUDA_VISIBLE_DEVICES", "")  # these tests compare bits of CPU runs, also on a machine with a GPU


@pytest.fixture(scope="module", autouse=True)
def _network() -> Iterator[None]:
    """Before the models that a module's fixtures make."""
    with smallest_network():
        yield
