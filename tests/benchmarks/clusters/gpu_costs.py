"""What the models of two profiles cost a GPU for clips of ten seconds, and the clusters and videos of the benchmarks.

The costs are derived from published speeds, not measured here:

    RAFT, 85 ms for 500x1000 px in float16 on an RTX 3090      PTLFlow, docs/source/results/model_benchmark-all.csv
    ViT-L/14 360, EVA-g/14 119 and VGG-16 1,364 images a second on an RTX 3090
                                                               timm, benchmark-infer-amp-nchw-pt240-cu124-rtx3090.csv
    39 tokens a second with transformers                       Qwen2-VL-7B's speed benchmark

Generating is taken to cost the same for any batch, and reading a prompt as much per parameter and token as ViT-L.
Memory is the job's own estimate. The CPU times for decoding are assumed.
"""

import math
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations, count, product
from typing import NamedTuple

import numpy as np
from scipy.optimize import LinearConstraint, milp


class Model(NamedTuple):
    """A call costs `a + b x clips` seconds of a card of speed 1, and each clip `prepare_s` of a CPU before that."""

    a: float
    b: float
    memory_gb: float
    least_gb: float = 0.0
    prepare_s: float = 0.0
    batch: int = 16
    load_s: float = 10.0

    @property
    def clip_s(self):
        return self.a / self.batch + self.b

    def seconds(self, clips):
        return self.a * math.ceil(clips / self.batch) + self.b * clips


class Video(NamedTuple):
    """The clips of each of its segments, and the seconds to read one clip. A `deadly` one kills every model."""

    segments: tuple[int, ...]
    read_s: float
    deadly: bool = False
    is_missing: bool = False
    column_names: tuple[str, ...] = ()  # it stands for a reader's table


@dataclass(eq=False)
class Node:
    cpus: float
    gpus: int = 0
    card_gb: float = math.inf
    speed: float = 1.0
    id: str = ""
    host: str = ""  # by default, each node has its own
    alive: bool = True
    is_draining: bool = False
    slowdown: float = 1.0  # of its readers
    broken: set = field(default_factory=set)
    used_cpus: float = 0.0
    held: Counter = field(default_factory=Counter)  # by card
    actors: set = field(default_factory=set)


_TOKEN_S, _VIT_L_S, _EVA_G_S, _VGG_S = 1 / 39, 1 / 360, 1 / 119, 1 / 1364
_FLOW = Model(0.0, 19 * 0.085 * 800 * 450 / 500_000, 3.5, prepare_s=0.3)
_IMAGES = Model(0.0, 3 * _VIT_L_S, 3.2)
_PROMPT_S = 2950 * 8e9 / (257 * 0.304e9) * _VIT_L_S  # eight frames for Qwen3-VL-8B

PROFILES = {
    "paper": {
        "text": Model(0.0, 3 * _VGG_S * 512 * 288 / 224**2, 2.6),
        "flow": _FLOW,
        # CoCa writes 30 tokens, VideoBLIP 40 for each half of the batch, and the merge 40.
        "captions": Model((30 + 2 * 40 + 40) * _TOKEN_S, _VIT_L_S + 8 * _EVA_G_S, 23.6, prepare_s=0.3, load_s=30),
        "images": _IMAGES,
    },
    "large": {
        "flow": _FLOW,
        "captions": Model((64 + 256) * _TOKEN_S, 2 * _PROMPT_S, 27.5, 20.0, prepare_s=0.3, load_s=30),
        "images": _IMAGES,
    },
}
READ_S = 0.3
"""Of the source stage, for each clip."""


def cluster(name: str) -> list[Node]:
    """`1`, `2` or `8` GPUs on one node; `8x24`, whose 24 GB cannot hold all models; or three `mixed` nodes.

    `unlike` has the same three nodes, of which the last leaves and returns.
    """
    if name in ("mixed", "unlike"):
        return [Node(3), Node(3, 4, 25.7), Node(2, 2, 85.9, speed=2.0)]
    if name == "8x24":
        return [Node(8, 8, 25.7)]
    return [Node(8, int(name), 42.9)]


def optimum(models: dict[str, Model], nodes: list[Node]) -> float:
    """The most clips a second with full batches, as a mixed-integer program that shares nothing with the balancer.

    Its variables are the rate; and for each kind of card and each set of models that fits on one, how many cards hold
    that set, and how much of their time each of its models gets.
    """
    kinds = Counter((node.card_gb, node.speed) for node in nodes for _ in range(node.gpus))
    sets = [
        (kind, names)
        for kind, size in product(kinds, range(1, len(models) + 1))
        for names in combinations(models, size)
        if sum(models[name].memory_gb for name in names) <= kind[0]
        or (size == 1 and 0 < models[names[0]].least_gb <= kind[0])
    ]
    times = [(each, name) for each in sets for name in each[1]]
    variables = ["rate", *sets, *times]

    def at_most(limit: float, factors: dict) -> LinearConstraint:
        return LinearConstraint([factors.get(each, 0.0) for each in variables], ub=limit)

    rules = [at_most(cards, {each: 1 for each in sets if each[0] == kind}) for kind, cards in kinds.items()]
    rules += [at_most(0, {each: -1} | {(each, name): 1 for name in each[1]}) for each in sets]
    for name, model in models.items():
        speeds = {((kind, names), name): -kind[1] for kind, names in sets if name in names}
        rules.append(at_most(0, {"rate": model.clip_s} | speeds))
    is_whole = [each in sets for each in variables]
    return -milp([-1] + [0] * (len(variables) - 1), constraints=rules, integrality=is_whole).fun


def rate(stored: list[tuple[float, int]], start: float, end: float) -> float:
    """Clips a second, from when so many were stored. Batches end in bursts, so it is the slope of their running sum."""
    times, clips = np.array(sorted(stored)).T
    grid = np.linspace(start, end, 1000)
    sums = np.concatenate([[0], np.cumsum(clips)])[np.searchsorted(times, grid)]
    return float(np.polyfit(grid, sums, 1)[0])


def videos(kind: str, read_s: float = READ_S) -> Iterator[tuple[str, Video]]:
    """Endlessly: `short` ones of one clip, or `long` ones of 5 to 30 segments with 3 to 12 clips each."""
    draw = random.Random(0)
    for number in count():
        segments = [1] if kind == "short" else [draw.randint(3, 12) for _ in range(draw.randint(5, 30))]
        yield str(number), Video(tuple(segments), read_s * draw.uniform(0.5, 1.5))
