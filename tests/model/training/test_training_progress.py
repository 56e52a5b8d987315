"""The trainer's progress lines."""

import logging

from model.training.reports import metrics


def test_the_time_left_comes_from_the_steps_since_the_resume(tmp_path, monkeypatch, caplog):
    clock_s = [1000.0]
    monkeypatch.setattr(metrics.time, "monotonic", lambda: clock_s[0])
    monkeypatch.setattr(metrics, "log", logging.getLogger(__name__))
    caplog.set_level(logging.INFO, __name__)
    record = metrics.Metrics(tmp_path, every=5, steps=20, first=4)
    for step in range(5, 21):
        clock_s[0] += 600 if step == 5 else 30
        record.step(step, {"loss": 1.0, "grad_norm": 1.0, "samples_per_s": 1.0})
    record.close()
    lines = [line for line in caplog.messages if line.startswith("step")]
    assert [line.partition("about ")[2] for line in lines] == ["", "0:05:00 left", "0:02:30 left", ""]
