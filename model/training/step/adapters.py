"""An existing LoRA, as the start of the adapters that a stage trains."""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import torch
from torch import Tensor, nn

from model.training.run_file.config import Expert, LoraConfig


class Adapter(NamedTuple):
    """The pair that adds `up @ down` to a layer's weight. Its scale is multiplied in."""

    down: Tensor
    up: Tensor


@dataclass(frozen=True)
class Adapters:
    """A LoRA's pairs, by the names of their layers in the network."""

    file: Path
    layers: dict[str, Adapter]
    expert: Expert | None = None
    """The expert that it was trained for, if it says."""

    @property
    def rank(self) -> int:
        """Return the largest rank of any layer."""
        return max(len(each.down) for each in self.layers.values())

    def is_for(self, expert: Expert | None) -> bool:
        """Return whether it goes to this expert, or to a model's only network. Raises ValueError if it cannot tell."""
        if expert is not None and self.expert is None:
            raise ValueError(
                f"{self.file} does not say which expert it is for; put high_noise or low_noise into its name"
            )
        return expert in (None, self.expert)

    def why_not_for(self, network: nn.Module) -> str | None:
        """Return why this network cannot take the LoRA, if it cannot."""
        modules = dict(network.named_modules())
        for name, (down, up) in self.layers.items():
            weight = getattr(modules.get(name), "weight", None)
            if weight is None or weight.shape != (len(up), *down.shape[1:]) or up.shape[1] != len(down):
                return f"{self.file}: {name} does not fit this model; give the one that the LoRA was trained on"
            if not (down.isfinite().all() and up.isfinite().all()):
                return f"{self.file} is damaged: the weights of {name} are not finite"
        return None

    @torch.no_grad()
    def copy_into(self, network: nn.Module, lora: LoraConfig) -> None:
        """Make peft's fresh adapters equal to this LoRA. Their further ranks stay fresh, and change nothing yet.

        Raises:
            ValueError: the stage has no adapter for one of the layers.
        """
        for name, (down, up) in self.layers.items():
            layer = network.get_submodule(name)
            if not hasattr(layer, "lora_A"):
                raise ValueError(f"{self.file} adapts {name}, which this stage's LoRA leaves out")
            (own_down,), (own_up,) = layer.lora_A.values(), layer.lora_B.values()
            own_down.weight[: len(down)] = down
            own_up.weight[:, : len(down)] = up * (lora.rank / lora.alpha)
