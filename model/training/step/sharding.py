"""Activation checkpointing, compilation and sharding, put on the network from outside: it knows of none of them.

Order matters: checkpointing first (inside the block), then compilation of the block with it, then FSDP2's hooks around.
"""

import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.device_mesh import DeviceMesh
from torch.distributed.fsdp import FSDPModule, MixedPrecisionPolicy, fully_shard
from torch.distributed.fsdp._fully_shard._fsdp_api import ReduceScatter
from torch.utils.checkpoint import CheckpointPolicy, checkpoint, create_selective_checkpoint_contexts

from curation.plural import plural
from model.training._groups import shared_mesh
from model.training.run_file.config import ComputeConfig

# ----------------------------------------------------------------------------------------------------------------------
# Gradients added in the order of the samples, whatever the number of ranks: the same sum to the last bit.
#
# Floating-point addition is not associative, so a run on 4 ranks normally differs in the last bits from one on 2, and
# the two drift apart. Here micro-batch j of a global batch is worked on by rank j mod W (data/order.py), and after each
# micro-step the W gradients are added to the running sum in rank order:
#
#     s_{j+1} = s_j + g_j,   j = 0, 1, 2, ... over the micro-batches of the global batch
#
# which is exactly what one rank that works through them alone does. Per micro-step an all-to-all brings every rank its
# shard of all W gradients: the same volume as the reduce-scatter it replaces. Needs a fixed micro-batch size, the same
# number of threads per rank, and sharding over one group of ranks.


class OrderedReduceScatter(ReduceScatter):
    """What FSDP2 calls instead of reduce-scatter, one object per sharded unit."""

    def __init__(self) -> None:
        self.total: Tensor | None = None

    def begin_step(self) -> None:
        """Forget the sum of the last step."""
        self.total = None

    def allocate(self, size: Sequence[int | torch.SymInt], *, dtype: torch.dtype, device: torch.device) -> Tensor:
        """A buffer for FSDP to fill."""
        return torch.empty(*size, dtype=dtype, device=device)

    def __call__(
        self,
        output_tensor: Tensor,
        input_tensor: Tensor,
        group: dist.ProcessGroup,
        op: dist.ReduceOp | dist.ReduceOp.RedOpType,
        async_op: bool = False,
    ) -> None:
        """Put the running sum, this micro-step's gradients included, into the output: it replaces `grad`."""
        pieces = torch.empty_like(input_tensor)
        dist.all_to_all_single(pieces, input_tensor, group=group)
        if self.total is not None and self.total.numel() != output_tensor.numel():
            raise RuntimeError("parameters that get a gradient differ between micro-steps: exact sums need them equal")
        for piece in pieces.chunk(group.size()):
            self.total = piece.clone() if self.total is None else self.total.add_(piece)
        assert self.total is not None
        output_tensor.copy_(self.total)


def add_replicated(parameters: Iterable[nn.Parameter], totals: dict[int, Tensor], group: dist.ProcessGroup) -> None:
    """The same for the few parameters that every rank holds whole: their gradients are added to `totals` in rank order.

    `totals` is keyed by the parameter's place. Gradients are cleared; the caller puts the totals back at the end.
    """
    world = group.size()
    for i, parameter in enumerate(parameters):
        grad = torch.zeros_like(parameter) if parameter.grad is None else parameter.grad
        gathered = [grad] if world == 1 else [torch.empty_like(grad) for _ in range(world)]
        if world > 1:
            dist.all_gather(gathered, grad.contiguous(), group=group)
        for each in gathered:
            totals[i] = each.clone() if i not in totals else totals[i].add_(each)
        parameter.grad = None


# ----------------------------------------------------------------------------------------------------------------------

aten = torch.ops.aten
# What `selective` keeps: the outputs that cost most to compute again. Everything else is recomputed.
KEPT = {
    aten.mm.default,
    aten.addmm.default,
    aten.bmm.default,
    aten.convolution.default,
    aten._scaled_dot_product_flash_attention.default,
    aten._scaled_dot_product_efficient_attention.default,
    aten._scaled_dot_product_cudnn_attention.default,
    aten._scaled_dot_product_flash_attention_for_cpu.default,
}
_MOST_SHAPES = 70  # of a stage: its aspect ratios at each of its lengths, and as images
_ALIGNMENT_BYTES = 64  # of the tensors that PyTorch allocates on CPUs


@dataclass(frozen=True)
class Blocks:
    """The repeated parts of a network."""

    units: Sequence[tuple[nn.Module, ...]]
    """Modules that run one right after the other, and are sharded together. The rest of the network is one unit."""
    to_recompute: Sequence[nn.Module]
    """Those that free the most memory for their arithmetic come first."""
    unused: set[nn.Parameter] = field(default_factory=set)
    """Parameters that the stage never reads. They are not sharded, and stay on the host."""
    is_random: bool = True
    """Whether a block may draw random numbers, as dropout does. They are then replayed when it is recomputed."""
    compile: Callable[..., None] | None = None
    """Takes the options of `torch.compile`, in place of compiling each of `to_recompute`."""
    suit_cpus: Callable[[Any], None] | None = None
    """Adapts the network to bfloat16 on CPUs."""

    @classmethod
    def each_alone(cls, modules: Iterable[nn.Module], *, is_random: bool = True) -> Blocks:
        """Return blocks that are sharded, recomputed and compiled one by one, like a transformer's."""
        listed = list(modules)
        return cls([(module,) for module in listed], listed, is_random=is_random)


def recompute(blocks: Blocks, mode: str, count: int | None = None) -> None:
    """Recompute blocks in the backward pass: all, or `count`. `mode`: as `compute.checkpointing`."""
    if mode == "none":
        return
    options: dict[str, Any] = {"use_reentrant": False, "preserve_rng_state": blocks.is_random}
    if mode == "selective":
        options["context_fn"] = partial(create_selective_checkpoint_contexts, _keep_products)
    for block in blocks.to_recompute[:count]:
        block.forward = _recomputed(block.forward, options)  # type: ignore[method-assign]


def _recomputed(forward: Callable[..., Any], options: dict[str, Any]) -> Callable[..., Any]:
    def run(*args: Any, **named: Any) -> Any:
        return checkpoint(forward, *args, **options, **named) if torch.is_grad_enabled() else forward(*args, **named)

    return run


def _compile(blocks: Blocks) -> None:
    torch.compiler.reset()  # what earlier stages compiled would count against the limit
    # A stage has one shape, or a few (buckets): each is compiled for itself. Symbolic ones fail in the compiler.
    if blocks.compile is not None:
        blocks.compile(dynamic=False)
        return
    limit = torch._dynamo.config
    limit.recompile_limit = max(limit.recompile_limit, _MOST_SHAPES * len(blocks.to_recompute))
    limit.accumulated_recompile_limit = max(limit.accumulated_recompile_limit, limit.recompile_limit)
    for block in blocks.to_recompute:
        block.compile(dynamic=False)


def _keep_products(context: Any, op: Any, *args: Any, **kwargs: Any) -> CheckpointPolicy:
    return CheckpointPolicy.MUST_SAVE if op in KEPT else CheckpointPolicy.PREFER_RECOMPUTE


def device_mesh(compute: ComputeConfig, world: int, device: torch.device) -> DeviceMesh:
    """All ranks, as (replicate, shard) or as one line.

    Raises:
        ValueError: the ranks do not divide into the replicas.
    """
    if world % compute.replicate:
        ranks = plural(world, "rank")
        raise ValueError(f"compute.replicate: {compute.replicate} copies of the model do not divide {ranks}")
    if compute.replicate == 1:
        return shared_mesh(device.type, (world,), ("shard",))
    shape = (compute.replicate, world // compute.replicate)
    return shared_mesh(device.type, shape, ("replicate", "shard"))


def parallelize(
    network: nn.Module, blocks: Blocks, compute: ComputeConfig, mesh: DeviceMesh, *, exact: bool
) -> list[OrderedReduceScatter]:
    """Apply all three. Returns the reductions that begin_step() must be called on (only with `exact` on several ranks).

    One rank in float32 needs no FSDP; one rank in bfloat16 gets it for its mixed precision.
    """
    recompute(blocks, compute.checkpointing, compute.checkpointed_blocks)
    if compute.compile:
        _compile(blocks)
    if mesh.size() == 1 and compute.precision == "fp32":
        network.to(mesh.device_type)
        if exact:
            _align(p for p in network.parameters() if p not in blocks.unused)
            for unit in blocks.units:
                unit[0].register_forward_pre_hook(_group_inputs)
        return []
    low = torch.bfloat16 if compute.precision == "bf16" else None
    if low is not None and mesh.device_type == "cpu" and blocks.suit_cpus is not None:
        blocks.suit_cpus(network)
    # Inputs are cast by the network itself, which keeps its noise level and scalar conditions in float32.
    policy = MixedPrecisionPolicy(param_dtype=low, reduce_dtype=torch.float32, cast_forward_inputs=False)
    reshard = reshards(network, compute, mesh)
    # True of the network's output, and harmless: nothing changes it in place.
    warnings.filterwarnings("ignore", message="FSDP2-wrapped module .* returned a view tensor")
    in_fp8 = {p for p in network.parameters() if p.element_size() == 1}  # their layers convert them, and not FSDP2
    for parameter in in_fp8:
        parameter.data = parameter.data.to(mesh.device_type)
    shard = partial(
        fully_shard, mesh=mesh, mp_policy=policy, reshard_after_forward=reshard, ignored_params=blocks.unused | in_fp8
    )
    for unit in blocks.units:
        shard(list(unit) if len(unit) > 1 else unit[0])
    shard(network)
    reductions = []
    for module in network.modules():
        if isinstance(module, FSDPModule):
            # Losses are divided by the global batch beforehand, so gradients are summed.
            module.set_gradient_divide_factor(1.0)
            module.set_force_sum_reduction_for_comms(True)
            if exact and mesh.size() > 1:
                reduction = OrderedReduceScatter()
                module.set_custom_reduce_scatter(reduction)
                reductions.append(reduction)
    return reductions


def reshards(network: nn.Module, compute: ComputeConfig, mesh: DeviceMesh) -> bool:
    """Whether gathered weights are freed after each use.

    A rank that shards with no other keeps them to save a second cast, unless they merely duplicate frozen bf16 ones.
    """
    duplicates = compute.precision == "bf16" and any(p.dtype == torch.bfloat16 for p in network.parameters())
    return compute.reshard_after_forward and (mesh.size(mesh.ndim - 1) > 1 or duplicates)


@contextmanager
def evaluating(network: nn.Module) -> Iterator[None]:
    """Run the network without gradients, and uncompiled: compiling other shapes takes longer than evaluating them."""
    was_training = network.training
    network.eval()
    with torch.no_grad(), torch.compiler.set_stance("force_eager"):
        yield
    forget_gathered(network)
    network.train(was_training)


def forget_gathered(network: nn.Module) -> None:
    """Free the gathered weights that a pass without a backward one leaves behind where they are not given back after it
    (`reshard_after_forward`): FSDP2 would go on with them, whatever has become of the weights since."""
    for module in network.modules():
        if isinstance(module, FSDPModule):
            module.reshard()


def _align(parameters: Iterable[nn.Parameter]) -> None:
    """Copy the weights that are mapped from a file at an unaligned address.

    FSDP2 computes with aligned copies, and on some CPUs, MKL's products round differently for unaligned operands.
    """
    for parameter in parameters:
        if parameter.is_cpu and parameter.data_ptr() % _ALIGNMENT_BYTES:
            parameter.data = parameter.data.clone()


class _Grouped(torch.autograd.Function):
    """The identity on all inputs of a unit at once."""

    @staticmethod
    def forward(ctx: Any, *inputs: Tensor) -> tuple[Tensor, ...]:
        return inputs

    @staticmethod
    def backward(ctx: Any, *grads: Tensor) -> tuple[Tensor, ...]:
        return grads


def _group_inputs(block: nn.Module, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """FSDP2 passes a unit's inputs through one autograd node, so gradients of an input that is used inside and outside
    of the unit are first added up inside. Without FSDP2 the sum would come out in another order."""
    places = [i for i, a in enumerate(args) if isinstance(a, Tensor) and a.requires_grad]
    if not torch.is_grad_enabled() or not places:
        return args
    grouped, found = _Grouped.apply(*(args[i] for i in places)), list(args)
    for i, value in zip(places, grouped, strict=True):
        found[i] = value
    return tuple(found)
