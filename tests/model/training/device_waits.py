"""Counts what would make the host wait for a GPU, with the meta device in its place."""

from dataclasses import replace
from typing import Any

from torch import Tensor
from torch.overrides import TorchFunctionMode

from model.diffusion.loss import DiffusionLoss
from model.training.step.encoding import tensors_of

_CREATING = ("tensor", "as_tensor", "new_tensor")


class DeviceWaits(TorchFunctionMode):
    """Notes the blocking copies to the device. Reading a value from it raises, as a meta tensor has none."""

    def __init__(self) -> None:
        super().__init__()
        self.found: list[str] = []

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, kwargs = getattr(func, "__name__", ""), kwargs or {}
        result = func(*args, **kwargs)
        if name in ("to", *_CREATING) and result.is_meta and not kwargs.get("non_blocking"):
            source = args[1] if name == "new_tensor" else args[0]
            if not (isinstance(source, Tensor) and source.is_meta):
                self.found.append(f"{name} of {tuple(result.shape)}")
        return result


def waits_of_a_pass(encoder: Any, samples: list[Any]) -> list[str]:
    """Return those of encoding these samples and of the loss. The encoder's model is on the meta device."""
    loaded = [replace(sample, tensors=tensors_of(sample, encoder)) for sample in samples]  # by the loader's thread
    with DeviceWaits() as waits:
        batch = encoder(loaded)
        arguments = (batch.x0, batch.noise, batch.sigma, batch.conditioning)
        DiffusionLoss()(encoder.model.denoiser, *arguments, image_only=batch.image_only, mask=batch.mask)
    return waits.found
