"""`make test-gpu` says when it has tested no GPU, and its report has every step."""

import re
from pathlib import Path

from tests import on_gpu
from tests.gpus import install_gpus


def test_without_a_gpu_it_runs_the_measurements_and_says_that_none_was_tested(tmp_path, monkeypatch):
    install_gpus(monkeypatch)
    monkeypatch.setattr(on_gpu, "_DESCRIBE", "")
    monkeypatch.setattr(on_gpu, "STEPS", dict.fromkeys(on_gpu.STEPS, ("-c", "")))
    assert on_gpu.main(["--report", str(tmp_path / "gpu.txt")]) == 0
    _, verdicts = (tmp_path / "gpu.txt").read_text().split("no GPU was found or tested")
    assert verdicts.split()[1::2] == list(on_gpu.MEASUREMENTS)


def test_the_report_has_a_failed_step_those_after_it_and_what_one_card_cannot_do(tmp_path, monkeypatch):
    install_gpus(monkeypatch, 24)
    sees = ["-c", f"import os; print('on', os.getenv('{on_gpu.DEVICE_VARIABLE}'), os.getenv('CUDA_VISIBLE_DEVICES'))"]
    monkeypatch.setattr(on_gpu, "STEPS", {"first": ["-c", "1 / 0"], "second": sees, "two-ranks": sees})
    monkeypatch.setattr(on_gpu, "_DESCRIBE", "")
    assert on_gpu.main(["--report", str(tmp_path / "gpu.txt")]) == 1
    report = " ".join((tmp_path / "gpu.txt").read_text().split())
    assert "ZeroDivisionError" in report
    assert report.count("on cuda 0") == 1
    assert report.endswith("FAILED first passed second skipped two-ranks")


def test_every_device_test_is_a_step():
    tests = re.findall(
        r"def (test_\w+)", (Path(__file__).parent / "model/training/test_training_device.py").read_text()
    )
    keywords = [arguments[-1] for arguments in on_gpu.STEPS.values() if "-k" in arguments]
    assert all(keyword in test for keyword, test in zip(keywords, tests, strict=True))
