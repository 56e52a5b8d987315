"""A model family: all that the engine knows of the model that it trains.

A family builds its network and names its blocks, encodes a batch, gives each sample's loss, samples, and exports. It
also says which shapes it accepts and what they cost. The engine does everything else.

Only `build` and `losses` have no default. Every family measures noise by sigma, the noise's deviation over the
signal's, whose logarithm is normal: for flow matching, sigma = t / (1 - t).
"""

import importlib
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

from model.data.buckets import Bucket
from model.data.order import Streams
from model.data.sample import TrainingSample
from model.training.run_file.config import ComputeConfig, Expert, LoraConfig, StageConfig, Task, TrainConfig
from model.training.run_file.config_file import ConfigError
from model.training.run_file.untrusted import check_family, check_model_files
from model.training.stage_data.caption_cache import CachedTextEncoder
from model.training.stage_data.samples import StageData
from model.training.step.adapters import Adapters
from model.training.step.costs import StageCosts, WeightCosts, sizes_of
from model.training.step.encoding import BatchEncoder, PixelEncoder, SigmaRange
from model.training.step.sharding import Blocks

_BUILT_IN = {"svd": "model.families.svd.family:Svd", "wan": "model.families.wan.family:Wan"}
_WEIGHTS = "model.safetensors"
VALIDATION_SEED = 7


@dataclass(frozen=True)
class FineTuning:
    """How a model is usually fine-tuned, before that is fitted to any clips."""

    stage: StageConfig
    """With a LoRA."""
    full_learning_rate: float
    """For training all weights."""
    source: str
    """Where these numbers are from."""
    size_multiple: int
    frame_step: int = 1
    """A clip has one frame more than a multiple of this."""
    fps: float | None = None
    """The rate that the model has learned, unless it is told each clip's."""
    download: tuple[str, ...] = ()
    """For a name on the hub: the options that `hf download` needs."""
    other_tasks: tuple[Task, ...] = ()
    """What the model can learn beside the task of `stage`."""
    experts: tuple[Expert, ...] = ()
    """If it has several networks, each gets a stage."""
    saving: dict[str, Any] = field(default_factory=dict)
    """Keys of the run file's `saving`, with which its makers sample it."""

    @property
    def tasks(self) -> tuple[Task, ...]:
        """Return all that the model can learn, the default first."""
        return (self.stage.task, *self.other_tasks)


class Family:
    """An instance is the model of one stage. Every rank has its own.

    Attributes:
        network: what is trained. The engine shards it, so call it, and none of its parts.
    """

    size_multiple: int = 1
    """Height and width in pixels must be multiples of this."""
    needs_motion: ClassVar[bool] = False
    """Whether clips without a motion score are left out."""
    resamples: ClassVar[bool] = False
    """Whether frames are skipped or repeated to reach the stage's `fps`. For a model that is not told a clip's rate."""
    autoencoder: Any = None
    """What `train precompute` encodes with (model/data/latents.py). None: the family reads no precomputed latents."""
    cached_text_encoder: CachedTextEncoder | None = None
    """Given all of a stage's captions before it trains. None: the family encodes them in its steps, or reads none."""
    negative_prompt: str = ""
    """What validation videos are guided away from by default, for that encoder to know beforehand."""
    expert_sigmas: SigmaRange | None = None
    """The noise levels that this network is for, if not all. The held-out loss is measured within them."""
    architecture: str = ""
    """The published model that this one is built like. A LoRA of another is not trained further on it."""

    def __init__(self, network: nn.Module) -> None:
        self.network = network
        self.note_progress: Callable[[], None] = lambda: None  # for long work that does not call `network`

    # ---- the network -------------------------------------------------------------------------------------------------

    @classmethod
    def build(cls, stage: StageConfig) -> nn.Module:
        """Return a new network, on the CPU and in float32. torch is seeded with the run's `seed`."""
        raise ConfigError(f"model.family: {cls.__name__} needs a class method build(stage) that returns its network")

    @classmethod
    def start(cls, config: TrainConfig, stage: StageConfig, previous: Any) -> Family:
        """Return the model that a stage begins with. Raises ConfigError.

        Args:
            previous: the model of the stage before, or what `load` made of its result; None for the first stage.
        """
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(config.seed)
            network = cls.build(stage)
        if previous is None and config.model.start != "random":
            previous = cls.load(Path(config.model.start))
        if previous is not None:
            try:
                network.load_state_dict(previous.network.state_dict() if isinstance(previous, Family) else previous)
            except RuntimeError as error:
                raise ConfigError(f"stage {stage.name} starts from the weights of another network: {error}") from error
        return cls(network)

    @classmethod
    def load(cls, folder: Path) -> Any:
        """Read what `export` has written, for `start`."""
        try:
            return load_file(folder / _WEIGHTS)
        except (FileNotFoundError, SafetensorError) as error:
            raise ConfigError(f"{folder / _WEIGHTS} cannot be read ({error}); name a stage's `model` folder") from error

    @classmethod
    def start_checksum(cls, start: Path) -> int:
        """Return a checksum of what a resumed stage reads from `model.start`, apart from weights."""
        return 0

    @property
    def model(self) -> Any:
        """The object that programs know the model by."""
        return self

    @property
    def extras(self) -> list[nn.Module]:
        """Small trained modules beside the network, which every rank holds whole."""
        return []

    def blocks(self, stage: StageConfig) -> Blocks:
        """Return what is sharded and recomputed in turn. Default: the modules of the network's list `blocks`."""
        return Blocks.each_alone(getattr(self.network, "blocks", ()))

    def is_trained(self, stage: StageConfig, name: str) -> bool:
        """Return whether a stage without adapters trains this parameter of the network."""
        return re.fullmatch(stage.trainable, name) is not None

    def add_lora(self, lora: LoraConfig) -> None:
        """Add adapters to the network, and freeze everything else."""
        raise ConfigError(f"lora: {type(self).__name__} has no method add_lora; leave the key out to train all weights")

    @classmethod
    def read_lora(cls, path: Path) -> Adapters:
        """Read a LoRA to start from. `add_lora` must have made peft's adapters. Raises ValueError."""
        raise ValueError(f"{cls.__name__} has no method read_lora")

    def store_in_fp8(self, compute: torch.dtype) -> None:
        """Store the frozen weights under the adapters in 8 bits. Their layers convert them to `compute` and back."""
        raise ConfigError(f"compute.fp8_base: {type(self).__name__} has no method store_in_fp8; leave this key out")

    @classmethod
    def fine_tuning(cls, start: str) -> FineTuning | None:
        """Return the defaults of `train recipe --from`, or None if this folder or hub name is not of the family."""
        return None

    # ---- shapes and costs --------------------------------------------------------------------------------------------

    def check(self, stages: Sequence[StageConfig]) -> None:
        """Raise ConfigError unless this model can be trained by these stages, one after the other."""
        for stage in stages:
            if stage.lora is None and not any(self.is_trained(stage, n) for n, _ in self.network.named_parameters()):
                raise ConfigError(f"stage {stage.name}: no parameter matches trainable {stage.trainable!r}")

    def costs(self, stage: StageConfig, buckets: Sequence[Bucket] = ()) -> StageCosts:
        """Return the numbers by which the layout is chosen. `buckets`: the shapes that have samples."""
        sizes = sizes_of(self.network, self.blocks(stage))
        trained = sum(p.numel() for name, p in self.network.named_parameters() if self.is_trained(stage, name))
        return WeightCosts(stage, buckets, sizes, trained / sizes.parameters)

    @classmethod
    def costs_of_folder(cls, start: Path, stage: StageConfig, buckets: Sequence[Bucket]) -> StageCosts | None:
        """Return `costs` for the service, which must load no weights, or None if they cannot be known that way."""
        return None

    @classmethod
    def without_weights(cls, config: TrainConfig, stage: StageConfig) -> Family | None:
        """Return `start` on the meta device, for the service to check a run with, or None if that needs weights."""
        return None

    def batch_flops(self, batch: Any, trained_share: float) -> float:
        """Return the operations of an encoded batch's forward and backward pass, or 0 if they are not known."""
        return 0.0

    def settings(self) -> dict[str, Any]:
        """Return, as JSON values, what must be the same to resume from a checkpoint."""
        return {}

    # ---- training ----------------------------------------------------------------------------------------------------

    def adapt_to(self, data: StageData) -> None:
        """Take from a stage's data what the model must know of it."""

    def reads_captions(self, stage: StageConfig) -> bool:
        """Return whether the network is told a sample's caption in this stage."""
        return stage.task == "text_to_video"

    def condition_latents(self, frames: Tensor) -> Tensor | None:
        """Return what else `train precompute` stores of frames (T, 3, H, W), for a sample's `condition`."""
        return None

    def compile_encoders(self, *, is_wanted: bool) -> None:
        """Compile the frozen networks, or undo that."""

    def encoder(
        self, stage: StageConfig, streams: Streams, device: torch.device, compute: ComputeConfig
    ) -> BatchEncoder:
        """Return what turns samples into batches for `losses`. All of its random numbers come from `streams`."""
        return PixelEncoder(stage, streams, device)

    def losses(self, batch: Any) -> Tensor:
        """Return the loss of each sample, (B,)."""
        raise ConfigError(f"model.family: {type(self).__name__} needs a method losses(batch), with one for each sample")

    # ---- looking at it -----------------------------------------------------------------------------------------------

    def sample(
        self, stage: StageConfig, sample: TrainingSample, config: TrainConfig, device: torch.device
    ) -> Tensor | None:
        """Return a validation video like this clip, (T, 3, H, W) on [-1, 1], or None if the family makes none.

        All ranks must call the network equally often. Raises SamplingError.
        """
        return None

    def sample_options(self, stage: StageConfig, sample: TrainingSample, config: TrainConfig) -> list[str] | None:
        """Return the family's own options with which `clipmill sample` makes that video, or None if it cannot."""
        return None

    def reconstruct(self, sample: TrainingSample, encoder: Any, chunk: int) -> Tensor | None:
        """Return a sample's first frames as they come back from the autoencoder, if there is one."""
        return None

    def conditions(self, sample: TrainingSample, encoder: Any) -> str:
        """Return, for the preview, the numbers that the network is told of a sample."""
        return f"{sample.fps:.3g} fps"

    @property
    def caption_tokens(self) -> int:
        """How many tokens of a caption `split_caption` lets through; 0 if captions are not checked."""
        return 0

    def split_caption(self, caption: str, tokens: int) -> tuple[str, str]:
        """Return the part of a caption that is read, and the part that is cut off."""
        return caption, ""

    # ---- the result --------------------------------------------------------------------------------------------------

    def export(self, stage: StageConfig, weights: dict[str, Tensor], folder: Path) -> None:
        """Create the folder and write the result, on the first rank alone.

        Args:
            weights: the network's parameters, whole and averaged; of a LoRA only the adapters.
        """
        state = self.network.state_dict()
        names = {id(p): name for name, p in self.network.named_parameters()}
        for name, parameter in self.network.named_parameters(remove_duplicate=False):  # tied weights have several
            state[name] = weights[names[id(parameter)]]
        folder.mkdir()
        save_file({name: value.cpu().contiguous().clone() for name, value in state.items()}, folder / _WEIGHTS)

    @classmethod
    def loaded_first(cls, stage: StageConfig) -> str:
        """Return the name of a file without which the result cannot be loaded. It is written last."""
        return _WEIGHTS

    def usage(self, stage: StageConfig) -> str:
        """Return Markdown for the model card: how to use the result, which is in the folder RESULT."""
        return f"`{self.loaded_first(stage)}` has the network of `{type(self).__name__}`."


def family_class(name: str = "svd") -> type[Family]:
    """Return the family that `model.family` names: a built-in one, or `package.module:Class`. Raises ConfigError."""
    check_family(name)
    module, _, attribute = _BUILT_IN.get(name, name).partition(":")
    try:
        found = getattr(importlib.import_module(module), attribute, None)
    except ImportError as error:
        raise ConfigError(
            f"model.family: {name} cannot be imported ({error}); install its package on every node, or put its folder "
            "on PYTHONPATH"
        ) from error
    if not (isinstance(found, type) and issubclass(found, Family)):
        raise ConfigError(f"model.family: {module} has no subclass of clipmill.Family that is called {attribute}")
    return found


def starting_point(config: TrainConfig, stage: StageConfig, previous: Any) -> Family:
    """Return the model that a stage of this run begins with. Raises ConfigError."""
    check_model_files(config)
    return family_class(config.model.family).start(config, stage, previous)


def as_family(model: Any) -> Family:
    """The engine's functions also take SVD's own model object, as programs have always given it."""
    return model if isinstance(model, Family) else family_class()(model)
