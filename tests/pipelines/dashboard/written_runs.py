"""Run folders as the trainer leaves them, written without it. The trainer's tests read real ones with the same code."""

import json
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import yaml

from curation.runs.files import batches_file

STEP_S = 2.0


def write_run(output: Path, steps: Sequence[int] = (1000,), **more: Any) -> Path:
    """A run that has begun its first stage, `01-a`."""
    stages = [{"name": name, "steps": count, "learning_rate": 1e-4} for name, count in zip("abc", steps, strict=False)]
    (output / "01-a").mkdir(parents=True)
    (output / "config.yaml").write_text(yaml.safe_dump({"output": str(output), "seed": 0, "stages": stages} | more))
    return output


def add_steps(stage: Path, steps: range, spikes: Iterable[int] = (), ago_s: float = 0.0) -> None:
    """The loss falls from 2 towards 1, and is 50 at a spike. The last step was taken `ago_s` ago."""
    ended, spiked = time.time() - ago_s, set(spikes)
    with (stage / "metrics.jsonl").open("a") as file:
        for step in steps:
            loss = 50.0 if step in spiked else round(1 + step**-0.3 + step * 7919 % 101 / 1000, 5)
            line = {"step": step, "time": round(ended - (steps[-1] - step) * STEP_S, 3), "loss": loss}
            line |= {"grad_norm": 0.512345, "learning_rate": 1e-4, "samples_per_s": 123.456, "mfu": 0.412345}
            line |= {"data_wait_share": 0.0123456, "memory_gib": 61.2345, "kept_time_fraction": 0.981234}
            if step % 100 == 0:
                line["held_out/loss"] = round(1.1 + step**-0.3, 5)
            file.write(json.dumps(line) + "\n")


def add_attempt(output: Path, outcome: str, cause: str = "", reached: int = 0, saved: int = 0) -> None:
    """It began, and last wrote its record, a day ago."""
    path, then = output / "attempts.json", time.time() - 86400
    attempts = json.loads(path.read_text())["attempts"] if path.exists() else []
    attempt = {"id": str(len(attempts)), "launch": "x", "ranks": 8, "began": then, "ended": then, "host": None}
    attempt |= {"reached": [1, reached, "a"], "saved": [1, saved, "a"], "outcome": outcome, "cause": cause}
    path.write_text(json.dumps({"format": 1, "attempts": [*attempts, attempt], "kept_s": {}}))


def add_batch(output: Path, step: int, losses: dict[str, float | None], dataset: Path, shard: str = "") -> None:
    """Record these clips for a step of the first stage, and their dataset for the run."""
    path, zeros = output / "01-a" / batches_file(step), [0] * len(losses)
    path.parent.mkdir(exist_ok=True)
    line = {"step": step, "key": list(losses), "loss": list(losses.values()), "sigma": [1.5] * len(losses)}
    line |= {"start_s": zeros, "shard": zeros, "shards": [shard or f"{dataset}/shards/default/000000.tar"]}
    with path.open("a") as file:
        file.write(json.dumps(line) + "\n")
    export = {"dataset": str(dataset), "export": "default", "hold": "", "decision": "", "version": "0123456789ab"}
    (output / "data.json").write_text(json.dumps({"id": "x", "updates": 0, "exports": [export]}))


def add_video(output: Path, step: int, video: bytes, prompt: str | None) -> Path:
    """Without a prompt, it is a video of an earlier release."""
    path = output / f"01-a/samples/step-{step:08d}-clip-0.mp4"
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(video)
    if prompt is not None:
        path.with_suffix(".json").write_text(json.dumps({"clip": "clip", "prompt": prompt, "is_beside_clip": True}))
    return path
