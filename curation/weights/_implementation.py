"""What an implementation of a role is, and the files and weights that several of them share."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from curation.weights.packaged import PackagedWeights
from curation.weights.remote import HubWeights, LocalWeights, UrlWeights

Weights = PackagedWeights | UrlWeights | HubWeights | LocalWeights


@dataclass(frozen=True)
class Implementation:
    """One way to play a role.

    Attributes:
        loads: `module:class`; the class takes `weights` (list of paths, in the order below), `device` and `options`.
        weights: what it needs; empty if nothing.
        options: keyword arguments that make this implementation of the class.
        local_files: what a folder named by the user instead of `weights` must hold.
        works_on: for a head on embeddings, the implementations of `similarity` whose embeddings it was trained on.
        batched: it takes `batch`, how many items go into one call of the network.
        gpu: it runs on a GPU where its worker has one.
        family: any model of this family can replace its weights, by hub name or folder, and is recorded as that.
    """

    role: str
    name: str
    loads: str
    weights: tuple[Weights, ...]
    doc: str
    options: Mapping[str, Any] = field(default_factory=dict)
    local_files: tuple[str, ...] = ()
    works_on: tuple[str, ...] = ()
    batched: bool = True
    gpu: bool = True
    family: str = ""


CLIP_FILES = ("open_clip_config.json", "open_clip_model*.safetensors", "open_clip_pytorch_model*.bin")
OPENAI_CLIP_FILES = ("open_clip_config.json", "open_clip_model.safetensors", "tokenizer.json")
CLIP_LOCAL = ("open_clip_config.json",)
MODEL_FILES = ("config.json",)
TRANSFORMERS_FILES = ("config.json", "*.json", "*.txt", "*.model", "*.bin", "*.safetensors")
SMALL_FILES = ("tokenizer.json", "*.json", "*.txt", "*.safetensors")
"""The first is the one that a program leaves out which fetches a network alone."""

CLIP_B32 = HubWeights(
    "timm/vit_base_patch32_clip_224.openai",
    OPENAI_CLIP_FILES,
    605_143_284,
    "Apache-2.0",
    revision="de907cd04b6f059283ff642a952f2d7943f588ff",
    sha256="e6d1bd7789aa45192b3bf90570a789b478bae1b74ebcce7eddd908e83a2b7c31",
)
