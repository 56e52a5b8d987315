"""One stage of training, top to bottom: read, step, save, until the last update."""

from __future__ import annotations

import json
import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor, nn

from model.data.loader import load_batches
from model.data.order import micro_batches
from model.data.sample import TrainingSample
from model.data.shards import DataError
from model.diffusion.loss import DiffusionLoss
from model.tasks.camera_lora import add_lora
from model.tasks.video_model import VideoModel
from model.training._output import Folder, log_folder, upload_logs, write_file
from model.training.checkpoints.checkpoint import (
    Checkpointer,
    CheckpointProblem,
    Manifest,
    compare_settings,
    losses_by_step,
)
from model.training.launch.ranks import Ranks
from model.training.launch.stalls import StallWatch
from model.training.reports.feeding import DataWait
from model.training.reports.held_out import HeldOutLoss
from model.training.reports.metrics import Metrics, SigmaBuckets, peak_memory, peak_tflops
from model.training.reports.trace import traced
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.run_file.config_file import from_anywhere
from model.training.stage_data.run_data import DataWatch, RunData
from model.training.stage_data.samples import StageData
from model.training.step.adamw import ExactAdamW, ShardedAdamW
from model.training.step.cost import step_flops
from model.training.step.ema import Ema
from model.training.step.encode import Encoder, compile_autoencoder
from model.training.step.exchange import Exchange
from model.training.step.gradients import Gradients
from model.training.step.muon import Muon
from model.training.step.parallelize import device_mesh, parallelize, reshards
from model.training.step.update import Passes
from model.training.step.workload import is_trained

log = logging.getLogger("clipmill.train")
FINISH_WITHIN_S = 5.0
"""Asked to stop, a step that needs longer than this is dropped, and taken again on resuming: `torchrun` and Slurm kill
after 30 s by default, and the checkpoint needs most of that."""


class NonFiniteLoss(Exception):
    """The loss or its gradient is NaN or infinite; the weights were not updated."""


class Interrupted(Exception):
    """The run was asked to stop and has saved."""


class ClipsRemoved(Exception):
    """`clipmill remove` has changed the stage's data. It has saved, and resumes once the data is opened again."""


class _StepDropped(Exception):
    """Raised on all ranks together, between two micro-batches; the weights are those of the step before."""


@dataclass
class StepResult:
    """Numbers of one update, the same on every rank."""

    losses: np.ndarray  # (global batch,), in order
    sigmas: np.ndarray
    waited_s: float
    flops: float  # of one rank; 0 where the peak of the device is not known
    stop: bool
    replaced: int


class StageTrainer:
    """Holds everything a stage needs. All ranks build one together and call its methods together."""

    def __init__(
        self,
        config: TrainConfig,
        stage: StageConfig,
        folder: Folder,
        model: VideoModel,
        data: StageData,
        ranks: Ranks,
        *,
        stop_asked: Callable[[], bool] = lambda: False,
        reading: bool = False,
    ) -> None:
        self.config, self.stage, self.folder, self.data, self.ranks = config, stage, folder, data, ranks
        self.model, self._stop_asked = model, stop_asked
        compute = config.compute
        exact = compute.exact if compute.exact is not None else ranks.device.type == "cpu" and compute.replicate == 1
        # What is trained, by name. Order is that of the modules: the same on every rank.
        if stage.lora is not None:
            with torch.random.fork_rng(devices=[]):  # the same fresh adapter on every rank
                torch.manual_seed(config.seed)
                add_lora(model.unet, name="camera", rank=stage.lora.rank, alpha=stage.lora.alpha)
            if compute.precision == "bf16":  # frozen weights are only ever read in bf16, and are not exported
                for parameter in model.unet.parameters():
                    if not parameter.requires_grad:
                        parameter.data = parameter.data.bfloat16()
        else:
            for name, parameter in model.unet.named_parameters():
                parameter.requires_grad_(is_trained(stage, name))
        self.extras = [m for m in (model.input_scale, model.mask_embedding) if m is not None]
        for module in self.extras:
            module.to(ranks.device).requires_grad_(stage.lora is None)
        mesh = device_mesh(compute, ranks.world, ranks.device)
        reductions = parallelize(model.unet, compute, mesh, exact=exact, images_only=stage.frames == 1)
        keep_weights, defer_reduce = not reshards(model.unet, compute, mesh), compute.defer_reduce and not exact
        exchange = Exchange(model.unet, reductions, keep_weights=keep_weights, defer_reduce=defer_reduce)
        if compute.compile:
            compile_autoencoder(model)
        self.trained: dict[str, nn.Parameter] = {n: p for n, p in model.unet.named_parameters() if p.requires_grad}
        replicated = {
            f"{type(m).__name__}.{n}": p for m in self.extras for n, p in m.named_parameters() if p.requires_grad
        }
        count = sum(p.numel() for p in model.unet.parameters())
        self.trained_share = sum(p.numel() for p in self.trained.values()) / count
        self.gradients = Gradients(
            list(self.trained.values()), list(replicated.values()), reductions, exact=exact, exchange=exchange
        )
        self.trained |= replicated
        settings: dict[str, Any] = {} if exact else {"fused": True}
        settings |= {"lr": stage.learning_rate, "betas": (stage.beta1, stage.beta2), "weight_decay": stage.weight_decay}
        kind = Muon if stage.optimizer == "muon" else ExactAdamW if exact else ShardedAdamW
        self.optimizer = kind(self.trained.values(), **settings)
        self.ema = Ema(self.trained, stage.ema_decay) if stage.ema_decay else None
        self.denoiser = model.denoiser
        self.loss = DiffusionLoss()
        self.encoder = Encoder(
            model, stage, data.streams, ranks.device, chunk=compute.encode_chunk, precision=compute.frozen_precision
        )
        self.checkpoints = Checkpointer(
            folder / "checkpoints", keep=config.saving.keep, asynchronous=config.saving.asynchronous, reading=reading,
            control=ranks.control,
        )  # fmt: skip
        self.peak = peak_tflops(ranks.device, config.saving.peak_tflops)
        places = micro_batches(stage.global_batch, compute.micro_batch, ranks.rank, ranks.world)
        flops_of = partial(step_flops, model.unet.config, trained_share=self.trained_share) if self.peak else None
        self.passes = Passes(
            self.encoder, self.denoiser, self.loss, self.gradients, stage.global_batch, places, flops_of
        )
        self._places = np.concatenate(places)
        self.step = 0
        self.versions = RunData(config.output).settings()  # those that the weights were last trained on
        self._watch: DataWatch | None = None
        self._noticed_removal = False
        self._confer_every = 1  # micro-steps between two looks at a request to stop, until one has been timed
        self._data_wait = DataWait(stage)
        self._stalls = StallWatch(ranks)
        self._measured: dict[str, Any] | None = None  # the held-out loss of this step, for its checkpoint

    # ---- the loop ------------------------------------------------------------------------------------------------

    def run(
        self,
        validate: Callable[[int], dict[str, float]] | None = None,
        held_out: HeldOutLoss | None = None,
        watch: DataWatch | None = None,
    ) -> None:
        """Train from the newest checkpoint, or the beginning, to the last step.

        Raises:
            NonFiniteLoss: before the update.
            Interrupted, ClipsRemoved: after saving.
            CheckpointProblem: the last checkpoint could not be written.
        """
        stage, saving, data = self.stage, self.config.saving, data_of(self.config.data, self.stage)
        self.resume()
        self._watch = watch
        if self.step < stage.steps:
            self.versions = RunData(self.config.output).settings()
        if self.step:
            log.info("%s resumes from step %d", self.stage.name, self.step)
        lowest = self._lowest_loss(held_out)
        metrics, logs = None, ExitStack()
        if self.ranks.first:
            self.data.shards.note_clips(self.folder)
            local = logs.enter_context(log_folder(self.folder, "metrics.jsonl"))
            metrics = Metrics(local, every=saving.log_every, first=self.step, steps=stage.steps)
            logs.callback(metrics.close)
        buckets = SigmaBuckets(stage.p_mean, stage.p_std)
        loader = load_batches(
            self.data.dataset, first_step=self.step, last_step=stage.steps,
            micro_batch=self.config.compute.micro_batch, rank=self.ranks.rank, world=self.ranks.world,
            workers=data.workers, prefetch=data.prefetch, preparation=self.encoder,
        )  # fmt: skip

        def save(*, must_succeed: bool) -> None:
            if metrics is not None:
                metrics._flush()
                upload_logs(local, self.folder)  # before the checkpoint: a resumed log has no gap
            if must_succeed:
                self._save_last()
            else:
                self._save()

        try:
            logs.enter_context(self._stalls.watching())
            stop = False
            while self.step < stage.steps and not stop:
                try:
                    values, stop = self._step(loader, buckets)
                except _StepDropped:
                    stop = True
                    break
                except ClipsRemoved:
                    if self.step:
                        save(must_succeed=True)
                    raise
                is_best = False
                if held_out and (self.step in (1, stage.steps) or self.step % saving.held_out_interval == 0):
                    values |= self._held_out_values(held_out)
                    loss = values.get("held_out_ema/loss", values["held_out/loss"])  # of the weights that are exported
                    self._measured = {"loss": loss, "clips": held_out.fingerprint} if math.isfinite(loss) else None
                    is_best, lowest = loss < lowest, min(lowest, loss)
                if validate and saving.validate_every and self.step % saving.validate_every == 0 and not stop:
                    values |= validate(self.step)
                if metrics is not None:
                    metrics.step(self.step, values)
                if (is_best or self.step % saving.every == 0) and self.step < stage.steps and not stop:
                    save(must_succeed=False)
            if self.step:
                save(must_succeed=True)
            for line in self.data.usage_lines(self.step):
                log.info("%s: %s", stage.name, line)
            if stop:
                raise Interrupted(f"stopped at step {self.step} of {stage.name}, saved; run again to resume")
        finally:
            loader.close()
            self.checkpoints.settle()
            logs.close()

    def _step(self, loader: Any, buckets: SigmaBuckets) -> tuple[dict[str, float], bool]:
        """Take a step. Returns its metrics, and whether the run was asked to stop."""
        started = time.perf_counter()
        is_traced = self.ranks.first and self.step + 1 == self.config.saving.trace_step
        with traced(self.folder, self.step + 1) if is_traced else nullcontext():
            result, norm = self.update(loader)
        seconds = time.perf_counter() - started
        self._data_wait.add_step(seconds, result.waited_s)
        values = {"loss": float(result.losses.mean()), "grad_norm": norm, "learning_rate": self.learning_rate()}
        buckets.add(result.sigmas.tolist(), result.losses.tolist())
        self.step, self._measured = self.step + 1, None
        if self.step % self.config.saving.log_every == 0:
            values |= buckets.means()
            for number, usage in enumerate(self.data.usage(self.step), start=1):
                values |= {f"data/set_{number}_fraction": usage.fraction, f"data/set_{number}_epochs": usage.epochs}
        values |= {"samples_per_s": self.stage.global_batch / seconds, "data_wait_share": result.waited_s / seconds}
        if result.replaced:
            values["replaced_samples"] = result.replaced
        if self.peak:
            values["mfu"] = result.flops / seconds / (self.peak * 1e12)
        values["memory_gib"] = peak_memory(self.ranks.device) / 2**30
        return values, result.stop

    def _held_out_values(self, held_out: HeldOutLoss) -> dict[str, float]:
        groups = {"held_out": held_out().by_name(self.stage)}
        if self.ema is not None:
            with self.ema.swapped_in():
                groups["held_out_ema"] = held_out().by_name(self.stage)
        return {f"{group}/{name}": value for group, values in groups.items() for name, value in values.items()}

    def _lowest_loss(self, held_out: HeldOutLoss | None) -> float:
        """Among the checkpoints. One rank looks, as in `resume`."""
        if held_out is None:
            return math.inf
        losses = [losses_by_step(self.checkpoints.folder, held_out.fingerprint) if self.ranks.first else {}]
        dist.broadcast_object_list(losses, src=0, group=self.ranks.control)
        return min(losses[0].values(), default=math.inf)

    def update(self, loader: Any) -> tuple[StepResult, float]:
        """One update of the weights from one global batch."""
        stage = self.stage
        mine = self.passes.run(self._micro_batches(loader))
        self._stalls.mark("updating, validating or saving")
        if self._watch is not None and self._on_any_rank(self._noticed_removal):
            raise ClipsRemoved
        samples = [
            sample for sample, place in zip(mine.samples, self._places, strict=True) if place < stage.global_batch
        ]
        result = self._gather(mine.losses, mine.sigmas, samples, mine.waited_s, mine.flops)
        if not np.isfinite(result.losses).all():
            self._stop_non_finite(result, samples, "loss")
        norm = self.gradients.clip(stage.max_grad_norm)
        if not np.isfinite(norm):
            self._stop_non_finite(result, samples, "gradient")
        for group in self.optimizer.param_groups:
            group["lr"] = self.learning_rate()
        self.optimizer.step()
        if self.ema is not None:
            self.ema.update()
        return result, norm

    def learning_rate(self) -> float:
        """Of the update that follows `self.step` others."""
        stage = self.stage
        if stage.schedule == "constant" or self.step < stage.warmup_steps:
            return stage.learning_rate * min(1.0, (self.step + 1) / max(1, stage.warmup_steps))
        done = (self.step - stage.warmup_steps) / max(1, stage.steps - stage.warmup_steps)
        left = (1 + math.cos(math.pi * done)) / 2 if stage.schedule == "cosine" else 1 - done
        return stage.final_learning_rate + (stage.learning_rate - stage.final_learning_rate) * left

    # ---- what ranks tell each other ------------------------------------------------------------------------------

    def _micro_batches(self, loader: Any) -> Iterator[list[TrainingSample]]:
        """Yield those of one step. In between, ranks wait for each other only every few seconds, if at all."""
        micro_steps, began = len(self.passes.places), time.perf_counter()
        for done in range(micro_steps):
            self._stalls.mark("loading data")
            if done and done % self._confer_every == 0:
                self._drop_if_asked((time.perf_counter() - began) / done, micro_steps - done)
            loaded = self._load(loader, polls=self.ranks.first and not done)
            self._stalls.mark("in the forward or backward pass")
            yield loaded

    def _load(self, loader: Any, *, polls: bool) -> list[TrainingSample]:
        """Return the next micro-batch. A rank that notices a removal keeps in step on blank ones, until all know."""
        if self._watch is None:
            return list(next(loader))
        if not self._noticed_removal:
            try:
                self._noticed_removal = polls and self._watch.poll()
                return list(next(loader))
            except DataError:
                if not self._watch.has_lost_clips():
                    raise
                self._noticed_removal = True
        return self.passes.blank_batch()

    def _on_any_rank(self, is_true: bool) -> bool:
        flag = torch.tensor([is_true], dtype=torch.int32)
        dist.all_reduce(flag, op=dist.ReduceOp.MAX, group=self.ranks.control)
        return bool(flag.item())

    def _drop_if_asked(self, micro_step_s: float, left: int) -> None:
        """Raises _StepDropped if any rank was asked to stop, and expects the `left` micro-steps to take too long."""
        said = torch.tensor([self._stop_asked() and micro_step_s * left > FINISH_WITHIN_S, micro_step_s])
        dist.all_reduce(said, op=dist.ReduceOp.MAX, group=self.ranks.control)
        drop, slowest_s = said.tolist()
        self._confer_every = max(1, int(FINISH_WITHIN_S / slowest_s))
        if drop:
            raise _StepDropped

    def _gather(
        self, losses: Tensor, sigmas: Tensor, samples: list[TrainingSample], waited: float, flops: float
    ) -> StepResult:
        """Every rank's losses, in the order of the global batch; and whether anyone was asked to stop."""
        for sample in samples:
            for message in sample.replaced:
                log.warning("replaced: %s", message)
        flags = torch.tensor([waited, float(self._stop_asked()), float(sum(len(s.replaced) for s in samples))])
        mine = torch.cat([losses.cpu().double(), sigmas.cpu().double(), flags.double()])
        world, micro = self.ranks.world, self.config.compute.micro_batch
        parts = [torch.empty_like(mine) for _ in range(world)]
        dist.all_gather(parts, mine, group=self.ranks.control)
        table = torch.stack(parts).numpy()
        n = len(losses)

        def ordered(columns: np.ndarray) -> np.ndarray:  # rank, micro-step, place -> micro-step, rank, place
            return columns.reshape(world, -1, micro).transpose(1, 0, 2).reshape(-1)[: self.stage.global_batch]

        return StepResult(
            losses=ordered(table[:, :n]), sigmas=ordered(table[:, n : 2 * n]), waited_s=float(table[:, -3].max()),
            flops=flops, stop=bool(table[:, -2].any()), replaced=int(table[:, -1].sum()),
        )  # fmt: skip

    def _stop_non_finite(self, result: StepResult, samples: list[TrainingSample], what: str) -> None:
        """Say which samples it was, on the console and in a file, and stop before the update."""
        mine = [(s.ordinal, s.key, s.shard) for s in samples]
        everyone: list[Any] = [None] * self.ranks.world
        dist.all_gather_object(everyone, mine, group=self.ranks.control)
        ids = sorted(entry for part in everyone for entry in part)
        bad = [i for i in range(len(ids)) if what == "gradient" or not np.isfinite(result.losses[i])]
        report = [
            {"sample": ids[i][1], "shard": ids[i][2], "ordinal": ids[i][0], "sigma": float(result.sigmas[i]),
             "loss": str(result.losses[i])}
            for i in bad
        ]  # fmt: skip
        path = self.folder / f"non-finite-step-{self.step + 1:08d}.json"
        if self.ranks.first:
            write_file(path, (json.dumps(report, indent=1) + "\n").encode())
        listed = ", ".join(f"{r['sample']} (sigma {r['sigma']:.3g})" for r in report[:5])
        more = f" and {len(report) - 5} more" if len(report) > 5 else ""
        raise NonFiniteLoss(
            f"step {self.step + 1} of {self.stage.name}: the {what} is NaN or infinite, from samples {listed}{more}. "
            f"The weights were not updated; all of them are in {path}. Look at these clips, lower learning_rate, or "
            "use precision fp32"
        )

    # ---- saving and resuming -------------------------------------------------------------------------------------

    def settings(self) -> dict[str, Any]:
        """What must be the same to go on from a checkpoint."""
        return run_settings(self.config, self.stage, self.data.settings) | self._network_settings() | self.versions

    def _network_settings(self) -> dict[str, Any]:
        return {"network": self.model.unet.config.stored_fields()}

    def state(self, names: set[str] | None = None) -> dict[str, Tensor]:
        """Every tensor that training changes: weights, AdamW's moments, averages.

        Args:
            names: when loading, what the checkpoint holds: moments exist only for parameters that ever had a gradient.
        """
        found: dict[str, Tensor] = {}
        for name, parameter in self.trained.items():
            found[f"model.{name}"] = parameter
            known = self.optimizer.state[parameter]
            for key in ("step", "exp_avg", "exp_avg_sq"):
                full = f"optimizer.{name}.{key}"
                if names is not None and full in names and key not in known:
                    count = torch.zeros((), device=parameter.device)  # where the fused optimizer keeps it
                    known[key] = count if key == "step" else torch.zeros_like(parameter)
                if key in known:
                    found[full] = known[key]
            if not known:
                del self.optimizer.state[parameter]
            if self.ema is not None:
                found[f"ema.{name}"] = self.ema.averages[name]
        return found

    def resume(self, step: int | None = None) -> None:
        """Resume from a checkpoint (default: the newest that is sound), if there is one.

        Raises:
            CheckpointProblem: it is damaged, or of another configuration.
        """
        self.checkpoints.resume(self._load_checkpoint, step)

    def _load_checkpoint(self, manifest: Manifest) -> None:
        step = manifest.step
        self.optimizer.state.clear()  # a damaged checkpoint may have left moments that this one lacks
        known = run_settings(
            self.config, self.stage, self.data.shards.settings_to_compare(manifest.settings, self.folder)
        )
        compare_settings(manifest, known | self._network_settings(), self.checkpoints.folder)
        state = self.state(self.checkpoints.names(step))
        with torch.no_grad():
            self.checkpoints.load(step, {name: value.detach() for name, value in state.items()})
        self.step = step
        self.versions = {key: manifest.settings[key] for key in self.versions if key in manifest.settings}
        if self.ema is not None:
            self.ema.updates = manifest.ema_updates

    def _save(self) -> None:
        """A checkpoint on the way. If it cannot be written, training goes on and the next one is tried."""
        try:
            self.checkpoints.wait()
        except CheckpointProblem as error:
            log.error("%s; training continues until the next checkpoint", error)
        try:
            self._write_checkpoint()
        except CheckpointProblem as error:
            log.error("%s; training continues until the next checkpoint", error)

    def _save_last(self) -> None:
        """A checkpoint that must succeed."""
        try:
            self.checkpoints.wait()
        except CheckpointProblem as error:
            log.error("%s; trying once more", error)
        self._write_checkpoint()
        self.checkpoints.wait()

    def _write_checkpoint(self) -> None:
        updates = self.ema.updates if self.ema else 0
        self.checkpoints.save(self.step, self.state(), self.settings(), updates, self._measured)


def run_settings(config: TrainConfig, stage: StageConfig, fingerprint: str | dict[str, Any]) -> dict[str, Any]:
    """What a stage must keep to be gone on with: all but its name and length, the data, their order and the model.

    Args:
        fingerprint: of its shards, or all their settings.
    """
    kept = {key: value for key, value in asdict(stage).items() if key not in ("name", "steps", "data", "compute")}
    model = {f"model.{key}": value for key, value in asdict(from_anywhere(config).model).items()}
    order = {"seed": config.seed, "data.window_shards": data_of(config.data, stage).window_shards}
    return kept | model | order | ({"data": fingerprint} if isinstance(fingerprint, str) else fingerprint)
