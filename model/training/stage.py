"""One stage of training, top to bottom: read, step, save, until the last update."""

import logging
import math
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from curation.plural import plural
from model.data.loader import load_batches
from model.data.order import micro_batches
from model.data.sample import TrainingSample
from model.training._adapters import add_adapters, shrink_frozen
from model.training._groups import Ranks, on_first_rank
from model.training._output import Folder
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import Manifest, compare_settings, losses_by_step
from model.training.checkpoints.model_files import WEIGHTS
from model.training.checkpoints.results import origin_settings
from model.training.family import as_family
from model.training.launch.attempt import Attempt
from model.training.launch.failures import (
    Interrupted,
    NonFiniteLoss,
    TooManyBadUpdates,
    ValidationFailed,
    naming_compiler_failures,
)
from model.training.launch.lockstep import Lockstep, StepAbandoned, StepResult
from model.training.reports.held_out import HeldOutLoss
from model.training.reports.metrics import DataWait, SigmaBuckets, peak_memory, peak_tflops
from model.training.reports.stage_log import StageLog, stage_log, traced
from model.training.run_file.config import StageConfig, TrainConfig, data_of
from model.training.run_file.config_file import from_anywhere
from model.training.save_schedule import Observers, SaveSchedule, TrainedState
from model.training.stage_data.feed import Feed
from model.training.stage_data.run_data import DataWatch, RunData
from model.training.stage_data.samples import StageData
from model.training.step.attention_kernels import attention_kernels
from model.training.step.bad_updates import BadUpdates, name_suspects, suspect_samples, write_suspects
from model.training.step.gradients import Exchange, Gradients
from model.training.step.layout import Layout
from model.training.step.optimizers import Ema, ExactAdamW, Muon, ShardedAdamW
from model.training.step.passes import Passes
from model.training.step.sharding import device_mesh, parallelize, reshards

log = logging.getLogger("clipmill.train")
FINISH_WITHIN_S = 5.0
"""Asked to stop, a step that needs longer than this is dropped, and taken again on resuming: `torchrun` and Slurm kill
after 30 s by default, and the checkpoint needs most of that."""


class StageTrainer:
    """Holds everything a stage needs. All ranks build one together and call its methods together."""

    def __init__(
        self,
        config: TrainConfig,
        stage: StageConfig,
        folder: Folder,
        model: Any,
        data: StageData,
        ranks: Ranks,
        *,
        stop_asked: Callable[[], bool] = lambda: False,
        reading: bool = False,
    ) -> None:
        self.config, self.stage, self.folder, self.data, self.ranks = config, stage, folder, data, ranks
        self.family = as_family(model)
        self.model, self._stop_asked = self.family.model, stop_asked
        compute = config.compute
        exact = compute.exact if compute.exact is not None else ranks.device.type == "cpu" and compute.replicate == 1
        self._choose_trained()
        self._distribute(exact=exact)
        self.optimizer = self._optimizer(exact=exact)
        self.ema = Ema(self.trained, stage.ema_decay) if stage.ema_decay else None
        self.encoder = self.family.encoder(stage, data.streams, ranks.device, compute)
        self._origin = on_first_rank(partial(origin_settings, config, stage, folder), ranks.control)
        self.checkpoints = Checkpointer(
            folder / "checkpoints", keep=config.saving.keep, asynchronous=config.saving.asynchronous, reading=reading,
            control=ranks.control,
        )  # fmt: skip
        self.peak = peak_tflops(ranks.device, config.saving.peak_tflops)
        places = micro_batches(stage.global_batch, compute.micro_batch, ranks.rank, ranks.world)
        flops_of = partial(self.family.batch_flops, trained_share=self.trained_share) if self.peak else None
        kernels = attention_kernels(ranks.device)
        self.passes = Passes(
            self.encoder, self.family.losses, self.gradients, stage.global_batch, places, flops_of, kernels
        )
        self._places = np.concatenate(places)
        self.step = self.resumed_step = 0
        self._versions_now = on_first_rank(lambda: RunData(config.output).settings_of(config, stage), ranks.control)
        self.versions = self._versions_now  # those that the weights were last trained on
        self._lockstep = Lockstep(ranks, stop_asked, per_step=len(places), finish_within_s=FINISH_WITHIN_S)
        self.layout: Layout | None = None  # if one was chosen; `config` has its values
        self._data_wait = DataWait(stage)
        self._bad_updates = BadUpdates(config.recovery)
        self._schedule = SaveSchedule(self.checkpoints, config.saving, stage, self._trained_state)
        self._attempt = Attempt(config, ranks)
        self._log: StageLog | None = None  # of the first rank

    def _choose_trained(self) -> None:
        """Add the adapters, or freeze what the stage does not train."""
        stage, network = self.stage, self.family.network
        if stage.lora is not None:
            add_adapters(self.family, stage, self.folder, self.config.seed)
            shrink_frozen(self.family, self.config, stage, self.ranks.world)
        else:
            for name, parameter in network.named_parameters():
                parameter.requires_grad_(self.family.is_trained(stage, name))
        self.extras = self.family.extras
        for module in self.extras:
            module.to(self.ranks.device).requires_grad_(stage.lora is None)

    def _distribute(self, *, exact: bool) -> None:
        """Shard the network, and say how the gradients of all that is trained are added up."""
        network, compute = self.family.network, self.config.compute
        mesh = device_mesh(compute, self.ranks.world, self.ranks.device)
        reductions = parallelize(network, self.family.blocks(self.stage), compute, mesh, exact=exact)
        keep_weights, defer_reduce = not reshards(network, compute, mesh), compute.defer_reduce and not exact
        exchange = Exchange(network, reductions, keep_weights=keep_weights, defer_reduce=defer_reduce)
        self.family.compile_encoders(is_wanted=compute.compile)
        # What is trained, by name. Order is that of the modules: the same on every rank.
        self.trained: dict[str, nn.Parameter] = {n: p for n, p in network.named_parameters() if p.requires_grad}
        replicated = {
            f"{type(m).__name__}.{n}": p for m in self.extras for n, p in m.named_parameters() if p.requires_grad
        }
        count = sum(p.numel() for p in network.parameters())
        self.trained_share = sum(p.numel() for p in self.trained.values()) / count
        self.gradients = Gradients(
            list(self.trained.values()), list(replicated.values()), reductions, exact=exact, exchange=exchange
        )
        self.trained |= replicated

    def _optimizer(self, *, exact: bool) -> torch.optim.Optimizer:
        stage = self.stage
        settings: dict[str, Any] = {} if exact else {"fused": True}
        settings |= {"lr": stage.learning_rate, "betas": (stage.beta1, stage.beta2), "weight_decay": stage.weight_decay}
        kind = Muon if stage.optimizer == "muon" else ExactAdamW if exact else ShardedAdamW
        return kind(self.trained.values(), **settings)

    # ---- the loop ------------------------------------------------------------------------------------------------

    def run(
        self,
        validate: Callable[[int], dict[str, float]] | None = None,
        held_out: HeldOutLoss | None = None,
        watch: DataWatch | None = None,
        attempt: Attempt | None = None,
        on_accepted: Callable[[int], None] = lambda step: None,
        on_saving: Callable[[], None] = lambda: None,
    ) -> None:
        """Train from the newest checkpoint, or the beginning, to the last step.

        Args:
            on_accepted: called with the step that it resumes from, once no checkpoint can refuse the stage any more.
            on_saving: called on all ranks at each step that is saved, unless only the elapsed time asks for that.

        Raises:
            NonFiniteLoss, TooManyBadUpdates: before the update, without saving weights that may be the cause.
            Interrupted, ClipsRemoved, ValidationFailed: after saving. So is any error in reading the data.
            CheckpointProblem: the last checkpoint could not be written, or several in a row.
        """
        stage, schedule = self.stage, self._schedule
        self._attempt = attempt or self._attempt
        self._lockstep.stalls, self._lockstep.data_watch = self._attempt.watch, watch
        self.resume()
        on_accepted(self.step)
        if self.step < stage.steps:
            self.versions = self._versions_now
        self._attempt.begin_stage(stage.name, self.step, schedule.point.kept_s)
        if self.step:
            log.info("%s resumes from step %d", stage.name, self.step)
        with ExitStack() as opened:
            if self.ranks.first:
                self.data.shards.note_clips(self.folder)
                self._log = opened.enter_context(stage_log(self.config, stage, self.folder, self._attempt, self.step))
                if schedule.point.unlogged and self._log.metrics.last_step_before < self.step:
                    self._log.values(self.step, schedule.point.unlogged)
            opened.enter_context(schedule.observed_by(Observers(self._attempt, self._log, on_saving)))
            feed = opened.enter_context(closing(self._feed()))
            try:
                is_stopped = self._train(feed, validate, held_out)
            except StepAbandoned as abandoned:
                if abandoned.error is not None:
                    schedule.save_and_raise(abandoned.error)
                is_stopped = True
            except ValidationFailed as error:
                schedule.save_and_raise(error)
            schedule.save_now()
        for line in self.data.usage_lines(self.step):
            log.info("%s: %s", stage.name, line)
        if is_stopped:
            raise Interrupted(f"stopped at step {self.step} of {stage.name}, saved; run again to resume")

    def _train(
        self, feed: Feed, validate: Callable[[int], dict[str, float]] | None, held_out: HeldOutLoss | None
    ) -> bool:
        """Take steps up to the last one. Returns True if the run was asked to stop."""
        stage, saving = self.stage, self.config.saving
        lowest = self._lowest_loss(held_out)
        buckets = SigmaBuckets(stage.p_mean, stage.p_std)
        while self.step < stage.steps:
            values, result = self._step(feed, buckets)
            is_best = False
            if held_out and self._is_held_out_due(is_stopping=result.stop):
                with self._marking_passes("measuring the held-out loss"):
                    values |= self._held_out_values(held_out)
                loss = values.get("held_out_ema/loss", values["held_out/loss"])  # of the weights that are exported
                if math.isfinite(loss):
                    self._schedule.point.held_out = {"loss": loss, "clips": held_out.fingerprint}
                is_best, lowest = loss < lowest, min(lowest, loss)
            if validate and saving.validates_at(self.step, stage.steps) and not result.stop:
                self._save_and_validate(validate, values, result, is_best=is_best)
                continue
            if self._log is not None:
                self._log.step(self.step, values, result)
            if result.stop:
                return True
            self._schedule.after_step(is_due=result.is_save_due, is_wanted=is_best)
        return False

    def _save_and_validate(
        self, validate: Callable[[int], dict[str, float]], values: dict[str, float], result: StepResult, *,
        is_best: bool,
    ) -> None:  # fmt: skip
        if self._log is not None:
            self._log.clips(self.step, result)
        self._schedule.before_validation(values, is_due=result.is_save_due, is_wanted=is_best)
        try:
            with self._marking_passes("validating"):
                values |= validate(self.step)
        finally:
            if self._log is not None:
                self._log.values(self.step, values)

    def validate_if_missed(self, validate: Callable[[int], dict[str, float]]) -> None:
        """Sample the last step if the stage was stopped there. Call it after the export, which an error could spoil."""
        if self.step == self.resumed_step and not self._schedule.point.unlogged:
            with self._marking_passes("validating"), suppress(ValidationFailed):
                validate(self.step)

    @contextmanager
    def _marking_passes(self, activity: str) -> Iterator[None]:
        """Count each pass of the network as progress: all of them together may take hours, and are no hang."""
        mark = self.family.note_progress = partial(self._attempt.watch.mark, activity)
        mark()
        with self.family.network.register_forward_hook(lambda *_: mark()):
            yield

    def _is_held_out_due(self, *, is_stopping: bool) -> bool:
        """A run that is to stop has time only for its checkpoint. The last step has no other chance."""
        if self.step == self.stage.steps:
            return True
        return not is_stopping and (self.step == 1 or self.step % self.config.saving.held_out_interval == 0)

    def _feed(self) -> Feed:
        data = data_of(self.config.data, self.stage)

        def open_loader(first_step: int) -> Generator[list[TrainingSample]]:
            return load_batches(
                self.data.dataset, first_step=first_step, last_step=self.stage.steps,
                micro_batch=self.config.compute.micro_batch, rank=self.ranks.rank, world=self.ranks.world,
                workers=data.workers, prefetch=data.prefetch, preparation=self.encoder,
            )  # fmt: skip

        def should_abandon(waited_s: float) -> bool:
            return self._stop_asked() and waited_s > FINISH_WITHIN_S

        return Feed(open_loader, first_step=self.step, per_step=len(self.passes.places), should_abandon=should_abandon)

    def _step(self, loader: Any, buckets: SigmaBuckets) -> tuple[dict[str, float], StepResult]:
        """Take a step, and return its metrics and its result."""
        started = time.perf_counter()
        is_traced = self.ranks.first and self.step + 1 == self.config.saving.trace_step
        with traced(self.folder, self.step + 1) if is_traced else nullcontext():
            result, norm = self.update(loader)
            self._attempt.watch.mark("validating or saving")
        seconds = time.perf_counter() - started
        result.waited_s = min(result.waited_s, seconds)  # another rank may have waited while this one was saving
        self._data_wait.add_step(seconds, result.waited_s)
        values = {"loss": float(result.losses.mean()), "grad_norm": norm, "learning_rate": self.learning_rate()}
        if result.is_skipped:
            values["skipped"] = 1
        else:
            buckets.add(result.sigmas.tolist(), result.losses.tolist())
        self._attempt.watch.measured(self._step_kind(), seconds - result.waited_s)
        self.step += 1
        self._schedule.note_step(seconds)
        self._attempt.note_step(self.step, self._schedule.point.kept_s)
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
        return values, result

    def _step_kind(self) -> int:
        """The bucket of the next step: each shape is compiled for itself, and takes its own time."""
        return self.data.dataset.plan.bucket_of(self.step)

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
        find = partial(losses_by_step, self.checkpoints.folder, held_out.fingerprint)
        return min(on_first_rank(find, self.ranks.control).values(), default=math.inf)

    def update(self, loader: Any) -> tuple[StepResult, float]:
        """One update of the weights from one global batch, unless it is a bad one."""
        stage = self.stage
        with naming_compiler_failures(stage.name):
            mine = self.passes.run(self._lockstep.micro_batches(loader, self._step_kind()))
        samples = [
            sample for sample, place in zip(mine.samples, self._places, strict=True) if place < stage.global_batch
        ]
        result = self._lockstep.gather(mine, samples, stage.global_batch, is_save_due=self._schedule.is_due())
        norm = self.gradients.clip(stage.max_grad_norm)
        is_loss_finite = bool(np.isfinite(result.losses).all())
        if flaw := self._bad_updates.judge(is_loss_finite=is_loss_finite, norm=norm, bucket=self._step_kind()):
            self._refuse_update(result, samples, flaw)
            return replace(result, is_skipped=True), norm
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

    def _refuse_update(self, result: StepResult, samples: list[TrainingSample], flaw: str) -> None:
        """Say which samples it was, on the console and in a file. Then skip the update, or stop."""
        self._attempt.watch.mark("recording a bad batch")
        recovery, step = self.config.recovery, self.step + 1
        suspects = suspect_samples(samples, result.losses, result.sigmas, self.ranks.control)
        skips = recovery.bad_update == "skip"
        path = self.folder / f"{'skipped' if skips else 'non-finite'}-step-{step:08d}.json"
        if self.ranks.first:
            write_suspects(path, suspects)
        what = f"step {step} of {self.stage.name}: {flaw}, from samples {name_suspects(suspects)}"
        if self.config.compute.compile:
            what += " (or from a compiled kernel, which compute.compile: false rules out)"
        if not skips:
            raise NonFiniteLoss(
                f"{what}. The weights were not updated; all of them are in {path}. Look at these clips, lower "
                "learning_rate, use precision fp32, or set recovery.bad_update: skip"
            )
        if self._bad_updates.in_a_row > recovery.most_skipped:
            raise TooManyBadUpdates(
                f"{what}, after {plural(recovery.most_skipped, 'skipped update')} in a row, or of its shape. The "
                f"samples are in {path} and the files beside it. Look at these clips, lower learning_rate, or raise "
                "recovery.spike_factor or recovery.most_skipped"
            )
        log.warning("%s. The update is skipped; see %s", what, path)

    # ---- saving and resuming -------------------------------------------------------------------------------------

    def settings(self) -> dict[str, Any]:
        """What must be the same to go on from a checkpoint."""
        return run_settings(self.config, self.stage, self.data.settings) | self._network_settings() | self.versions

    def _network_settings(self) -> dict[str, Any]:
        return self.family.settings() | self._origin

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
        self.step = self.resumed_step = step
        if WEIGHTS in manifest.settings:  # the starting model may have been trained further since
            self._origin[WEIGHTS] = manifest.settings[WEIGHTS]
        self._schedule.restore(step, manifest.notes)
        self._bad_updates.restore(manifest.notes)
        self.versions = {key: manifest.settings[key] for key in self.versions if key in manifest.settings}
        if self.ema is not None:
            self.ema.updates = manifest.ema_updates

    def _trained_state(self) -> TrainedState:
        updates = self.ema.updates if self.ema else 0
        return TrainedState(self.state(), self.settings(), updates, self._bad_updates.state())


def run_settings(config: TrainConfig, stage: StageConfig, fingerprint: str | dict[str, Any]) -> dict[str, Any]:
    """What a stage must keep to be gone on with: all but its name and length, the data, their order and the model.

    Args:
        fingerprint: of its shards, or all their settings.
    """
    kept = {key: value for key, value in asdict(stage).items() if key not in ("name", "steps", "data", "compute")}
    kept["lora"] = stage.lora and stage.lora.stored_fields()
    model = {f"model.{key}": value for key, value in asdict(from_anywhere(config).model).items()}
    order = {"seed": config.seed, "data.window_shards": data_of(config.data, stage).window_shards}
    return kept | model | order | ({"data": fingerprint} if isinstance(fingerprint, str) else fingerprint)
