"""What `validate --measure` has found, as text and as a report: each stage's times, its bottleneck and the remedy."""

import ctypes.util
import os
from dataclasses import dataclass
from datetime import timedelta
from importlib.metadata import version
from typing import Any, NamedTuple

import torch

from curation.plural import plural
from model.training.reports.metrics import ways_to_feed
from model.training.step.layout import ASSUMED_MFU, LEAST_MICRO_STEP_S, Hardware, Layout
from model.training.tools.compiled_gradients import GradientDifference

_NOTABLE = 0.15  # of a step, from which a part other than the network is the bottleneck
_RDMA_GB_S = 5.0  # for each rank; 200 Gbit/s for 8 GPUs, or TCP, give less
_DAY_S = 86_400


class Links(NamedTuple):
    """GB/s that one rank sends in an all-reduce; None where there is no such link."""

    within_nodes: float | None
    between_nodes: float | None


@dataclass(frozen=True)
class StageTimes:
    """The seconds of one step, by part. `saving_s` is its fraction of a checkpoint's pause."""

    layout: Layout
    data_s: float
    encoders_s: float
    network_s: float
    communication_s: float
    saving_s: float
    checkpoint_s: float
    sample_cpu_s: float
    peak_tflops: float | None
    memory_gib: float
    compiled_gradients: GradientDifference | None = None

    @property
    def parts(self) -> dict[str, float]:
        """The seconds of each part, by its name."""
        names = ("data", "encoders", "network", "communication", "saving")
        return {name: getattr(self, f"{name}_s") for name in names}

    @property
    def step_s(self) -> float:
        """The seconds of all parts."""
        return sum(self.parts.values())

    @property
    def mfu(self) -> float | None:
        """The network's useful operations, as a fraction of the devices' peak; None where that is not known."""
        if not self.peak_tflops:
            return None
        workload, ranks = self.layout.planner.workload, self.layout.planner.hardware.ranks
        return workload.sample_flops * workload.stage.global_batch / (ranks * self.step_s * self.peak_tflops * 1e12)

    @property
    def bottleneck(self) -> str:
        """The largest part that is not the network's own work, if that is worth a change; or else the network."""
        others = {name: seconds for name, seconds in self.parts.items() if name != "network"}
        largest = max(others, key=lambda name: others[name])
        return largest if others[largest] > _NOTABLE * self.step_s else "network"


class Measurement(NamedTuple):
    """All that was measured."""

    machines: dict[str, Any]
    links: Links
    stages: list[StageTimes]

    def report(self) -> dict[str, Any]:
        """Return it as plain values. They name no path, host or clip, so that the report can be passed on."""
        stages = [_stage_report(times, self.links) for times in self.stages]
        days = sum(stage["days"] for stage in stages)
        return {"machines": self.machines, "gb_per_s": self.links._asdict(), "stages": stages, "days": days}


def describe_machines(hardware: Hardware, device: torch.device) -> dict[str, Any]:
    """Return what a reader of the report needs to know of the machines, as the first rank sees them."""
    found: dict[str, Any] = {"clipmill": version("clipmill"), "torch": str(torch.__version__), "device": "CPU"}
    found |= {"ranks_by_node": list(hardware.nodes), "cores_per_rank": hardware.cores}
    if device.type == "cuda":
        found["device"] = torch.cuda.get_device_name(device)
        found["cuda"] = torch.version.cuda
        found["has_libibverbs"] = ctypes.util.find_library("ibverbs") is not None
        found["has_rdma_device"] = os.path.isdir("/dev/infiniband")
        found["nccl_variables"] = sorted(name for name in os.environ if name.startswith("NCCL_"))
    return found


def report_lines(report: dict[str, Any]) -> list[str]:
    """Return a report as text."""
    machines = report["machines"]
    nodes, cores = machines["ranks_by_node"], machines["cores_per_rank"]
    lines = [f"{machines['device']}; ranks: {sum(nodes)}, nodes: {len(nodes)}, cores a rank: {cores}"]
    for link, rate in report["gb_per_s"].items():
        if rate is not None:
            lines.append(f"{link.replace('_', ' ')}: {rate:.3g} GB/s a rank")
    for stage in report["stages"]:
        step_s = stage["step_s"]
        parts = ", ".join(f"{name} {seconds / step_s:.0%}" for name, seconds in stage["parts_s"].items())
        mfu = "not known (saving.peak_tflops)" if stage["mfu"] is None else f"{stage['mfu']:.0%}"
        lines += [
            f"{stage['name']}: {step_s:.3g} s a step: {parts}",
            f"  layout: {stage['layout']}",
            f"  MFU {mfu}, {stage['memory_gib']:.1f} GiB, a checkpoint takes {stage['checkpoint_s']:.3g} s",
            f"  {plural(stage['steps'], 'step takes', 'steps take')} {_duration(stage['days'])}",
            f"  bottleneck: {stage['bottleneck']}. {stage['advice']}",
        ]
        if stage.get("compiled_gradients"):
            lines.append(f"  {_gradients_line(GradientDifference(**stage['compiled_gradients']))}")
    return [*lines, f"the run takes {_duration(report['days'])}, without validation and restarts"]


def _gradients_line(found: GradientDifference) -> str:
    if found.worst is None:
        return f"WRONG: the gradient of {found.worst_tensor} is not finite. Try `compute.compile: false`"
    line = f"compiled gradients differ from uncompiled ones by at most {found.worst:.1%}, in {found.worst_tensor}"
    return line if found.agrees else f"WRONG: {line}. Set `compute.compile: false`"


def _duration(days: float) -> str:
    return f"{days:.1f} days" if days >= 1 else str(timedelta(seconds=round(days * _DAY_S)))


def _stage_report(times: StageTimes, links: Links) -> dict[str, Any]:
    stage = times.layout.planner.workload.stage
    return {
        "name": stage.name,
        "shape": [stage.global_batch, stage.frames, stage.height, stage.width],
        "steps": stage.steps,
        "layout": str(times.layout),
        "step_s": times.step_s,
        "parts_s": times.parts,
        "checkpoint_s": times.checkpoint_s,
        "sample_cpu_s": times.sample_cpu_s,
        "mfu": times.mfu,
        "memory_gib": times.memory_gib,
        "estimated_gib": times.layout.memory.total / 2**30,
        "days": stage.steps * times.step_s / _DAY_S,
        "bottleneck": times.bottleneck,
        "advice": _advice(times, links),
        "compiled_gradients": times.compiled_gradients._asdict() if times.compiled_gradients else None,
    }


def _advice(times: StageTimes, links: Links) -> str:
    layout = times.layout
    if times.bottleneck == "data":
        return ways_to_feed(layout.planner.workload.stage)
    if times.bottleneck == "saving":
        return "Raise `saving.every`, and keep `saving.asynchronous` on"
    if times.bottleneck == "communication":
        return _communication_advice(layout, links)
    if times.bottleneck == "network":
        return _network_advice(times)
    if layout.planner.hardware.has_gpus and layout.compute.frozen_precision == "fp32":
        return "Set `compute.frozen_precision: bf16`"
    if layout.planner.hardware.has_gpus and not layout.compute.compile:
        return "Set `compute.compile: true`"
    return "Train on latents (`clipmill train precompute`)"


def _communication_advice(layout: Layout, links: Links) -> str:
    compute, hardware = layout.compute, layout.planner.hardware
    if layout.idle_ranks:
        return "Some ranks get no sample: lower `compute.micro_batch`, use fewer ranks, or raise `global_batch`"
    if compute.exact and layout.micro_steps > 1:
        return "Set `compute.exact: false`, so that the ranks need not exchange gradients after every micro-step"
    if hardware.has_gpus and links.between_nodes is not None and links.between_nodes < _RDMA_GB_S:
        return (
            "The link between the nodes is slow. NCCL_DEBUG=INFO shows whether NCCL uses InfiniBand or RoCE (NET/IB), "
            "or TCP (NET/Socket); a container needs libibverbs and /dev/infiniband"
        )
    if len(set(hardware.nodes)) > 1:
        return "Give all nodes the same number of ranks"
    if compute.replicate < len(hardware.nodes):
        return f"Set `compute.replicate: {len(hardware.nodes)}`, if that fits"
    if compute.replicate < hardware.ranks and compute.reshard_after_forward:
        return "Set `compute.reshard_after_forward: false`, if that fits"
    if compute.replicate < hardware.ranks and layout.micro_steps > 1 and not compute.defer_reduce:
        return "Set `compute.defer_reduce: true`, if that fits"
    return "Each rank has too little work: use fewer ranks, or raise `global_batch`"


def _network_advice(times: StageTimes) -> str:
    layout, compute = times.layout, times.layout.compute
    if not layout.planner.hardware.has_gpus or (times.mfu or 0) >= ASSUMED_MFU:
        return "That is as it should be: only more ranks or faster devices shorten it"
    if compute.precision == "fp32":
        return "Set `compute.precision: bf16`"
    if not compute.compile:
        return "Set `compute.compile: true`"
    if compute.micro_batch * layout.planner.sample_s < LEAST_MICRO_STEP_S:
        more = "raise `compute.micro_batch`" if layout.micro_steps > 1 else "use fewer ranks, or raise `global_batch`"
        return f"A micro-step is so short that the GPU waits for its host: {more}"
    if compute.checkpointing != "none" and compute.checkpointed_blocks != 0:
        return "Lower `compute.checkpointed_blocks`, as far as the memory allows"
    return "`saving.trace_step` records where its time goes"
