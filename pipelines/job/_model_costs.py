"""What a model costs a GPU, estimated from its arithmetic. `clipmill plan` uses it where no GPU has run the model."""

from collections.abc import Sequence
from typing import NamedTuple

from curation.scoring.plan import Task
from curation.weights.implementations import CHECK_MODEL

_USED_PEAK = 0.2  # assumed: the fraction of a card's peak that inference reaches without a compiler
_TOKEN_S = 0.025  # assumed: the host launches a token's kernels in this time, for any batch on any card
_BATCH = 64  # of the models that write


class Work(NamedTuple):
    """TFLOP for each clip and for each of its seconds, and the tokens that are written for it."""

    per_clip: float = 0.0
    per_second: float = 0.0
    tokens: int = 0


# Convolutional networks are counted by torch. A transformer takes two operations for each parameter and token.
_CRAFT, _SMOLVLM = Work(3 * 0.105), Work(0.8, tokens=30)
_WORK = {
    "craft": _CRAFT,
    "craft_all": _CRAFT,
    "raft_large": Work(per_second=2 * 0.59),
    "raft_small": Work(per_second=2 * 0.135),
    "raft_small_400": Work(per_second=2 * 0.032),
    "clip_vit_b32_openai": Work(3 * 0.009),
    "clip_vit_l14_openai": Work(3 * 0.16),
    "clip_vit_h14_laion2b": Work(3 * 0.33),
    "siglip2_b16": Work(3 * 0.035),
    "falconsai_vit": Work(3 * 0.035),
    "clip_select": Work(0.05),
    "coca_vit_l14": Work(1.1, tokens=30),
    "videoblip_opt_2_7b": Work(4.6, tokens=20),
    "videoblip_flan_t5_xl": Work(4.4, tokens=20),
    "smollm2_135m_bf16": Work(0.07, tokens=30),
    "qwen2_5_1_5b": Work(0.8, tokens=30),
    "smolvlm2_500m": _SMOLVLM,
    "smolvlm2_500m_cautious": _SMOLVLM,
    "qwen3_vl_8b": Work(30.0, tokens=160),
}
_CPU_S_A_SECOND = {"dis": 2 * 0.011}
"""Of a model that uses no GPU, for a second of a clip. Measured on one core of an AMD EPYC."""


def cpu_seconds(tasks: Sequence[Task], clip_s: float) -> float | None:
    """Return what a clip of this length costs a stage whose models use no GPU, if they are known."""
    names = [choice.implementation.name for task in tasks for choice in task.choices.values()]
    if not names or not set(names) <= _CPU_S_A_SECOND.keys():
        return None
    return clip_s * sum(_CPU_S_A_SECOND[name] for name in names)


def gpu_seconds(tasks: Sequence[Task], clip_s: float, peak_tflops: float) -> float | None:
    """Return what a clip of this length costs a stage. None if no model of it uses a GPU, or one is not known."""
    models = {role: choice.implementation for task in tasks for role, choice in task.choices.items()}
    if "similarity" in models and models["similarity"].name == CHECK_MODEL.name:  # the checks read its embeddings
        models.pop("checks", None)
    names = [model.name for model in models.values() if model.gpu]
    if not names or not set(names) <= _WORK.keys():
        return None
    tflop = sum(_WORK[name].per_clip + clip_s * _WORK[name].per_second for name in names)
    tokens = sum(_WORK[name].tokens for name in names)
    return tflop / (_USED_PEAK * peak_tflops) + tokens * _TOKEN_S / _BATCH
