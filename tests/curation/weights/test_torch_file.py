"""What torch has saved is read without torch, bit by bit, or not at all."""

import os
from pathlib import Path

import numpy as np
import pytest
import torch

from curation.weights.packaged import read_state
from curation.weights.torch_file import read_arrays

pytestmark = pytest.mark.quick


@pytest.fixture
def file(tmp_path: Path) -> Path:
    weight = torch.arange(24, dtype=torch.float32).reshape(2, 3, 4)
    state = {"weight": weight, "view": weight.permute(2, 0, 1)[1:], "number": torch.tensor(7)}
    state |= {"mask": weight > 5, "parameter": torch.nn.Parameter(weight + 1, requires_grad=False)}
    torch.save(state, tmp_path / "a.pth", _use_new_zipfile_serialization=False)
    return tmp_path / "a.pth"


def test_arrays_are_the_tensors_that_were_saved(file: Path) -> None:
    arrays, tensors = read_arrays(file), torch.load(file, weights_only=False)
    assert arrays is not None
    assert arrays.keys() == tensors.keys()
    for name, tensor in tensors.items():
        np.testing.assert_array_equal(arrays[name], tensor.numpy(), strict=True)


def test_a_state_in_the_older_format_needs_no_loader_of_torch(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Since 2.16, torch refuses this format unless the file may run code."""
    expected = torch.load(file, weights_only=False)
    monkeypatch.delattr(torch, "load")
    torch.testing.assert_close(read_state(file), expected, rtol=0, atol=0)


def test_any_other_file_is_left_to_torch(file: Path, tmp_path: Path) -> None:
    torch.save({"weight": torch.zeros(3)}, tmp_path / "zip.pth")
    (tmp_path / "short.pth").write_bytes(file.read_bytes()[:-9])
    (tmp_path / "text.pth").write_text("no weights")
    for name in ("zip.pth", "short.pth", "text.pth", "none.pth"):
        assert read_arrays(tmp_path / name) is None


class Command:
    def __reduce__(self) -> object:
        return os.system, ("touch ran",)


def test_a_file_runs_no_code(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    torch.save({"weight": Command()}, tmp_path / "a.pth", _use_new_zipfile_serialization=False)
    assert read_arrays(tmp_path / "a.pth") is None
    assert not (tmp_path / "ran").exists()
