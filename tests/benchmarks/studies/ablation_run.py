"""One run of `ablation_footage`, in a process of its own: `clipmill train`, then generation and scoring.

RUN/run.yaml is what is trained, and RUN/task.json what else is asked. RUN/result.json is written last.
"""

import hashlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from model.commands.train import INTERRUPTED
from model.tasks.video_model import VideoModel
from model.training._checks import stage_folder
from model.training.run_file.config_file import load_config
from model.video_io import to_bytes
from pipelines.ablation.study import _write
from pipelines.ablation.trials import _last_step
from tests.benchmarks.studies import ablation_videos as videos
from tests.benchmarks.studies.ablation_sets import CLIPMILL, read_set

_INTERRUPTIONS = ((signal.SIGINT, 0.3, INTERRUPTED), (signal.SIGKILL, 0.65, -signal.SIGKILL))
"""The signal, the fraction of the steps after which it is sent, and the exit code that must follow."""
_POLL_S = 0.1


def main(folder: Path) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(INTERRUPTED))  # unwinds, so that the trainer is asked to save
    torch.set_num_threads(1)
    task = json.loads((folder / "task.json").read_text())
    config = load_config(str(folder / "run.yaml"))
    stage = Path(str(stage_folder(config, 1)))
    result: dict[str, Any] = {}
    if task.get("interrupt"):
        result["interrupted_at"] = _interrupt(folder, stage, config.stages[0].steps)
    with _training(folder) as trainer:
        if code := trainer.wait():
            sys.exit(code)
    result["digest"] = _digest(stage)
    if "held_out" in task:
        model = VideoModel.load(stage / "model")
        held_out = videos.windows(read_set(Path(task["held_out"])), task["samples"], config.seed)
        result["loss"] = videos.held_out_loss(model, held_out, config.seed)
        for kind in (videos.CONTINUED, videos.FREE):
            generated = videos.generate(model, held_out, kind, config.seed)
            result[kind] = videos.measure([to_bytes(video) for video in generated], folder / kind)
    _write(folder / "result.json", json.dumps(result))


@contextmanager
def _training(folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    trainer = subprocess.Popen([*CLIPMILL, "train", str(folder / "run.yaml")])
    try:
        yield trainer
    finally:
        trainer.terminate()
        trainer.wait()


def _interrupt(folder: Path, stage: Path, steps: int) -> dict[str, int]:
    """Starts the trainer and stops it, once with each signal. Returns the step at which each was sent."""
    record, log = folder / "interrupted.json", stage / "metrics.jsonl"
    sent = json.loads(record.read_text()) if record.exists() else {}
    for which, fraction, expected in _INTERRUPTIONS:
        if which.name in sent:
            continue
        with _training(folder) as trainer:
            while trainer.poll() is None and (not log.exists() or _last_step(log) < fraction * steps):
                time.sleep(_POLL_S)
            trainer.send_signal(which)
            if trainer.wait() != expected:
                sys.exit(trainer.returncode or f"training ended before {which.name} was sent: give more --steps")
        sent[which.name] = _last_step(log)
        _write(record, json.dumps(sent))
    return sent


def _digest(stage: Path) -> str:
    """Of the loss of every step and of the final weights."""
    lines = [json.loads(line) for line in (stage / "metrics.jsonl").read_text().splitlines()]
    digest = hashlib.sha256(repr([(line["step"], line["loss"]) for line in lines]).encode())
    (weights,) = (stage / "model" / "unet").glob("*.safetensors")
    for _, tensor in sorted(load_file(weights).items()):
        digest.update(tensor.numpy().tobytes())
    return digest.hexdigest()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
