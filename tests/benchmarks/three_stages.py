"""The run of `clipmill train recipe --tiny` on the latents of a real autoencoder: its curves and held-out samples.

    python -m tests.benchmarks.three_stages DATASET VAE -o WORK

DATASET has the exports that the recipe asks for. VAE is a folder with `stabilityai/sd-vae-ft-mse`. Stages I and II
are at 48x32 pixels and stage III at 64x48. Writes WORK/curves.svg and WORK/samples.jpg; the same command resumes.
"""

import json
import logging
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np

from model.evaluation.held_out_loss import held_out_losses
from model.tasks.video_model import VideoModel
from model.training.config import StageDataConfig, TrainConfig
from model.training.config_file import parse_config
from model.training.held_out import read_held_out, spread_over
from model.training.precompute import precompute
from model.training.recipe import recipe
from model.training.run import checked_data, run, stage_folder
from model.training.validation import sample_like
from tests.benchmarks.harness import new_parser, print_table, timed
from tests.benchmarks.training_learns import pixels

SIZES = ((32, 48), (32, 48), (48, 64))
LEARNING_RATES = (1e-3, 1e-3, 3e-4)
EVALUATIONS = 3  # of the shortest stage
CURVES = {"loss": "#999", "held_out/loss": "#d55e00", "held_out_ema/loss": "#0072b2"}


def on_latents(dataset: str, vae: str, work: Path, steps: list[int]) -> TrainConfig:
    made = recipe(dataset, {}, tiny=True)
    if made.missing:
        raise SystemExit("first run:\n" + "\n".join(made.missing))
    config = parse_config(made.text)
    stages = [
        replace(stage, height=height, width=width, steps=count, learning_rate=rate, schedule="cosine", global_batch=8)
        for stage, (height, width), count, rate in zip(config.stages, SIZES, steps, LEARNING_RATES, strict=True)
    ]
    every = max(1, min(steps) // EVALUATIONS)
    config = replace(
        config,
        output=str(work / "run"),
        data=replace(config.data, workers=0),
        model=replace(config.model, autoencoder=vae),
        compute=replace(config.compute, micro_batch=8, exact=False),
        saving=replace(config.saving, every=200, keep=1, validate_every=0, held_out_every=every, held_out_clips=32),
        stages=tuple(replace(stage, aspect_buckets=False) for stage in stages),
    )
    for stage in config.stages:
        print(precompute(config, stage.name, str(work / stage.name)), flush=True)
    cached = (replace(stage, data=StageDataConfig(shards=(str(work / stage.name),))) for stage in config.stages)
    return replace(config, stages=tuple(cached))


def curves(config: TrainConfig, path: Path) -> list[list[str]]:
    """Draws a panel for each stage, and returns its first and last held-out loss."""
    parts, rows = [], []
    for number, stage in enumerate(config.stages):
        lines = list(map(json.loads, (stage_folder(config, number + 1) / "metrics.jsonl").read_text().splitlines()))
        measured = [line for line in lines if "held_out/loss" in line]
        steps, losses = [line["step"] for line in measured], [line["loss"] for line in lines]
        values = {name: [line[name] for line in measured] for name in CURVES}
        values["loss"] = [np.mean(losses[start:end]) for start, end in zip([0, *steps], steps, strict=False)]
        low, high, left = min(map(min, values.values())), max(map(max, values.values())), 50 + 300 * number
        for name, color in CURVES.items():
            xs, ys = np.divide(steps, stage.steps), (np.array(values[name]) - low) / (high - low)
            points = " ".join(f"{left + 230 * x:.0f},{190 - 160 * y:.0f}" for x, y in zip(xs, ys, strict=True))
            parts.append(f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2"/>')
        labels = {(0, 18): f"Stage {'I' * (number + 1)}", (-36, 34): f"{high:.2f}", (-36, 192): f"{low:.2f}"}
        labels |= {(0, 210): "step 1", (205, 210): stage.steps}
        parts += [f'<text x="{left + x}" y="{y}">{text}</text>' for (x, y), text in labels.items()]
        parts.append(f'<path d="M{left} 26V194h234" fill="none" stroke="#444"/>')
        averaged = values["held_out_ema/loss"]
        rows.append([stage.name, stage.steps, *(f"{each:.3f}" for each in (averaged[0], min(averaged), averaged[-1]))])
    for place, title in enumerate(("training", "held out", "held out, averaged weights")):
        parts.append(f'<text x="{50 + 90 * place}" y="234" fill="{list(CURVES.values())[place]}">{title}</text>')
    head = '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 245" font-family="sans-serif" font-size="13">'
    path.write_text("\n".join([head, '<rect width="900" height="245" fill="#fff"/>', *parts, "</svg>\n"]))
    return rows


def samples(config: TrainConfig, model: VideoModel, path: Path, count: int) -> None:
    """A row for each held-out clip: the model's video for its conditioning."""
    stage, rows = config.stages[-1], []
    data = checked_data(config, stage, model)
    for seed, (_, clip) in enumerate(read_held_out(data.dataset, data.held_out, spread_over(data.held_out, count))):
        options = model.options(steps=15, seed=seed, guider=model.description.default_guider(1.0, 1.0))
        rows.append(np.hstack([*pixels(sample_like(model, stage, clip, options))]))
    cv2.imwrite(str(path), np.vstack(rows)[..., ::-1])


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("dataset")
    parser.add_argument("vae")
    parser.add_argument("-o", "--work", type=Path, required=True)
    parser.add_argument("--steps", type=int, nargs=3, default=[750, 750, 300])
    parser.add_argument("--samples", type=int, default=3)
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s", datefmt="%H:%M:%S")
    with timed() as cost:
        config = on_latents(options.dataset, options.vae, options.work, options.steps)
        result = run(config)
    print(f"{cost.cpu_s:.0f} CPU seconds")
    print_table(
        ["stage", "steps", "held-out loss: first", "lowest", "last"], curves(config, options.work / "curves.svg")
    )
    last = config.stages[-1]
    models = [str(stage_folder(config, number) / "model") for number in (2, 3)]
    settings = {key: getattr(last, key) for key in ("height", "width", "p_mean", "p_std")}
    compared = held_out_losses(models, last.data.shards, clips=256, settings=settings)
    after = compared["models"][1]
    print(f"stage III against II, on {compared['videos']} videos:", after["difference"], after["difference_interval"])
    samples(config, VideoModel.load(result), options.work / "samples.jpg", options.samples)


if __name__ == "__main__":
    main()
