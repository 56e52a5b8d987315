"""CRAFT's network on the CPU gives the maps of EasyOCR's torch module."""

import importlib
import threading

import numpy as np
import pytest
import torch

from curation.scorers.text.craft_network import craft_on_cpu
from curation.scorers.text.finder import TextFinder
from curation.scorers.text.text_area import CraftTextArea
from curation.scoring.openvino_cpu import openvino
from curation.weights.packaged import CRAFT, read_state
from curation.weights.unfilled import Unfilled
from tests.curation.scorers.drawn_text import with_text
from tests.media import film_frames

pytestmark = pytest.mark.quick


def test_the_maps_are_those_of_the_torch_module() -> None:
    from easyocr import craft

    state = {key.removeprefix("module."): value for key, value in read_state(CRAFT.path()).items()}
    with Unfilled():
        theirs = craft.CRAFT(pretrained=False)
    theirs.load_state_dict(state)
    titled = with_text(film_frames("bikes.mp4", 1)[0][:96, :192], 0.25)[0]
    batch = np.stack([titled, titled[::-1]]).transpose(0, 3, 1, 2).astype(np.float32) / 64 - 2
    with torch.inference_mode():
        expected = theirs.eval()(torch.from_numpy(batch))[0].numpy()
    found = craft_on_cpu(state, threads=1)(batch)
    assert found.shape == (2, 48, 96, 2)
    assert expected.max() > 0.5, "there is text"
    assert np.abs(found - expected).max() < 1e-4


def test_on_a_torch_device_all_batches_run_in_one_thread() -> None:
    """Each new thread would leak cuDNN's plans. The device `cpu:0` takes the branches of a GPU."""
    finder, threads = TextFinder(CraftTextArea(device="cpu:0"), batch=3, threads=4), set()
    frame = np.random.default_rng(0).integers(0, 255, (32, 32, 3), np.uint8)
    with torch.nn.modules.module.register_module_forward_pre_hook(lambda *_: threads.add(threading.current_thread())):
        for _ in range(2):
            finder.columns([[frame]] * 2, [{}] * 2)
    assert len(threads) == 1


def test_openvino_reports_nothing_to_its_makers() -> None:
    openvino()
    with pytest.raises(ImportError):
        importlib.import_module("openvino_telemetry")
