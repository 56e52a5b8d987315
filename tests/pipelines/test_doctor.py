"""`clipmill doctor` reports what works and what does not, and outlives whatever it checks."""

import os

import numpy as np
import pytest
from click.testing import CliRunner

from curation import gpu as _gpu
from pipelines.commands import _doctor
from pipelines.commands.main import main
from tests.gpus import install_gpus


def kernel(device, video, on_gpu):
    """A check whose result on the GPU is given."""
    if device == "cuda" and on_gpu == "crash":
        os._exit(139)
    return np.array([1.0 if device == "cpu" else float(on_gpu)])


def doctor(monkeypatch, problem, *on_gpu):
    install_gpus(monkeypatch, 24)
    monkeypatch.setattr(_gpu, "problem", lambda: problem)
    checks = [_doctor._Check(each, f"{__name__}:kernel", (each,)) for each in on_gpu]
    monkeypatch.setattr(_doctor, "_checks", lambda *_: checks)
    return CliRunner().invoke(main, ["doctor"])


def test_wrong_results_crashes_and_errors_on_the_gpu_are_reported(monkeypatch):
    result = doctor(monkeypatch, None, "1.01", "2", "nan", "crash", "error")
    text = " ".join(result.output.split())
    assert result.exit_code == 1
    assert "24.0 GiB, driver 570.0" in text
    assert "1.01 ok 1.01 (CPU: 1), difference 1.00%" in text
    assert "2 FAILED 2 (CPU: 1), difference 100.00%" in text
    assert "nan FAILED the result holds NaN" in text
    assert "crash FAILED on cuda: the process crashed with exit code 139" in text
    assert "error FAILED on cuda: ValueError" in text


def test_with_an_unusable_gpu_the_rest_is_checked_on_the_cpu(monkeypatch):
    result = doctor(monkeypatch, "the driver is too old", "crash")
    assert result.exit_code == 2
    assert "FAILED: the driver is too old" in result.output
    assert "1 passed, 1 failed" in result.output


@pytest.mark.long
@pytest.mark.timeout(900)
def test_every_real_check_passes():
    result = CliRunner().invoke(main, ["doctor"])
    assert result.exit_code == 0, result.output
    for name in ("curation job", "aesthetic: live_niqe", "sampling", "training"):
        assert f"{name} ok" in " ".join(result.output.split())
