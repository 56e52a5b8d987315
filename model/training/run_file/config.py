"""What a training run is made of: typed, with a sentence under every field. `clipmill train template` prints them.

A run is a chain of stages, each starting from the weights of the last. The stages of the paper are presets
(presets.py); a configuration file names a preset and changes what it wants (config_file.py).
"""

from dataclasses import field, replace
from pathlib import PurePath
from typing import Any, Literal

from pydantic import ConfigDict
from pydantic.dataclasses import dataclass

STRICT = ConfigDict(extra="forbid", use_attribute_docstrings=True)

Task = Literal["text_to_video", "image_to_video", "interpolation", "orbit"]

Expert = Literal["high_noise", "low_noise"]
EXPERTS: tuple[Expert, ...] = ("high_noise", "low_noise")
"""The transformers of a model that has two, in the order in which sampling uses them."""

FAMILIES = ("svd", "wan")
"""The model families that come with Clipmill."""

AUTO = {
    "compute": (
        "micro_batch", "replicate", "reshard_after_forward", "defer_reduce", "checkpointing", "checkpointed_blocks",
        "encode_chunk", "compile",
    ),
    "data": ("workers", "prefetch"),
}  # fmt: skip
"""The keys that are `auto` in a run file that does not set them: each stage then chooses them (step/layout.py)."""


@dataclass(config=STRICT, kw_only=True, frozen=True)
class LoraConfig:
    """Low-rank adapters instead of full weights."""

    rank: int = 16
    """Rank of each adapter."""
    alpha: float = 16.0
    """The adapter's output is scaled by alpha / rank."""
    all_layers: bool = False
    """For SVD: adapt every linear layer and spatial convolution, to learn a look. Otherwise only the temporal attention
    is adapted, as for the paper's camera motions."""
    start: str = ""
    """An existing LoRA to train further, of at most this rank: a file, or a run's `lora` folder or saved step."""

    def stored_fields(self) -> dict[str, Any]:
        """Return the keys as checkpoints name them. Earlier releases lack the last two, and `start` may move."""
        fields: dict[str, Any] = {"rank": self.rank, "alpha": self.alpha}
        if self.all_layers:
            fields["all_layers"] = True
        if self.start:
            fields["start"] = PurePath(self.start).name
        return fields


@dataclass(config=STRICT, kw_only=True, frozen=True)
class ShardSet:
    """Shards that are mixed with others."""

    shards: tuple[str, ...]
    """As `data.shards`."""
    weight: float = 1.0
    """Its part of the samples, relative to the other sets, however many clips each has."""
    only: str = ""
    """As `data.only`."""


@dataclass(config=STRICT, kw_only=True, frozen=True)
class StageDataConfig:
    """The keys of the run's `data` that a stage replaces. `shards` or `mix` replace both of these, and `only`."""

    shards: tuple[str, ...] | None = None
    mix: tuple[ShardSet, ...] | None = None
    only: str | None = None
    images: tuple[str, ...] | None = None
    validation: tuple[str, ...] | None = None
    workers: int | None = None
    prefetch: int | None = None
    window_shards: int | None = None
    bad_sample: Literal["stop", "replace"] | None = None


@dataclass(config=STRICT, kw_only=True, frozen=True)
class StageComputeConfig:
    """The keys of the run's `compute` that a stage replaces."""

    micro_batch: int | None = None
    replicate: int | None = None
    reshard_after_forward: bool | None = None
    defer_reduce: bool | None = None
    checkpointing: Literal["none", "selective", "full"] | None = None
    checkpointed_blocks: int | None = None
    encode_chunk: int | None = None
    compile: bool | None = None


@dataclass(config=STRICT, kw_only=True, frozen=True)
class StageConfig:
    """One stage of training: what is learned, from which samples, for how long."""

    name: str
    """Names the stage's folder in the output."""
    task: Task = "image_to_video"
    """What the model is conditioned on."""
    frames: int = 14
    """Frames per clip; 1 trains on single images (frames of clips count as images), without the temporal layers."""
    height: int = 576
    """Height in pixels."""
    width: int = 1024
    """Width in pixels."""
    steps: int = 1000
    """Updates."""
    global_batch: int = 768
    """Samples per update, over all ranks and accumulation steps."""
    optimizer: Literal["adamw", "muon"] = "adamw"
    """The paper's is AdamW. With Muon, a network as small as `mini` learns its prompts sooner."""
    learning_rate: float = 1e-4
    """After warm-up."""
    warmup_steps: int = 1000
    """Updates over which the learning rate grows linearly to its value. The paper does not say; Vista uses 1000."""
    schedule: Literal["constant", "cosine", "linear"] = "constant"
    """How the learning rate falls between the warm-up and the last step."""
    final_learning_rate: float = 0.0
    """What it falls to."""
    beta1: float = 0.9
    """AdamW's decay of the mean gradient. Not published."""
    beta2: float = 0.999
    """AdamW's decay of the squared gradient. Not published."""
    weight_decay: float = 0.01
    """AdamW's decoupled weight decay. Not published."""
    max_grad_norm: float = 1.0
    """Gradients are scaled down to this norm. Not published."""
    p_mean: float = 1.0
    """Mean of ln sigma."""
    p_std: float = 1.6
    """Standard deviation of ln sigma."""
    drop_context: float = 0.1
    """Probability that text or image tokens are left out, for guidance. Published for text: 0.15."""
    drop_concat: float = 0.1
    """Probability that the conditioning latent is left out, for guidance. Not published."""
    augmentation_mean: float = -3.0
    """Mean of ln sigma of the noise on the conditioning frame (Appendix D)."""
    augmentation_std: float = 0.5
    """Standard deviation of the same."""
    ema_decay: float = 0.9999
    """Decay of the averaged weights; 0 keeps none. Warms up as min(decay, (1 + n) / (10 + n))."""
    fps: tuple[float, float] = (3.0, 30.0)
    """Least and greatest rate at which frames are taken from a clip. SVD takes every n-th frame, and is told the rate.
    Where that does not fit, Wan takes the nearest frames, so [16, 16] trains any clip at 16 fps."""
    crop: Literal["random", "center"] = "random"
    """Where a clip of another shape is cropped, after scaling it to cover the size."""
    aspect_buckets: bool = False
    """Batches of other aspect ratios and the same area, so that little is cropped."""
    frame_buckets: tuple[int, ...] = ()
    """Lengths below `frames`, such as [49, 33]. Each clip trains at the longest that it can give, and photos at 1."""
    camera: tuple[str, ...] = ()
    """Only clips with one of these camera labels (for LoRAs); empty: all."""
    image_share: float = 0.0
    """Fraction of the steps that train on single images beside the clips (joint image-video training)."""
    image_frames: Literal["any", "near_keyframes"] = "any"
    """Which frames of a clip serve as images: all alike, or mostly those soon after a keyframe, which decode fast."""
    caption_weights: dict[str, float] = field(
        default_factory=lambda: {"spatial": 0.5, "temporal": 0.25, "merged": 0.25}
    )
    """Probability of each kind of caption, among those a clip has (Appendix C: CoCa, V-BLIP, LLM)."""
    uncaptioned: Literal["skip", "train"] = "skip"
    """Text-to-video skips clips without a caption, or trains on them with an empty one."""
    trigger_word: str = ""
    """Goes before every caption that lacks it, or in place of [trigger]. It is all of an empty caption."""
    trigger_alone: bool = False
    """The trigger word is every sample's only caption."""
    trainable: str = ".*"
    """Regular expression of the parameters that are trained; the rest is frozen."""
    lora: LoraConfig | None = None
    """Train adapters and freeze everything else."""
    expert: Expert | None = None
    """For Wan 2.2 A14B: the transformer that this stage trains, on its own range of noise."""
    learned_c_in: Literal["scale", "function"] | None = None
    """Learn a factor on c_in instead of using the published one alone. Later stages train it on."""
    data: StageDataConfig | None = None
    """Keys of the run's `data` with other values for this stage."""
    compute: StageComputeConfig | None = None
    """Keys of the run's `compute` with other values for this stage."""

    @property
    def lengths(self) -> tuple[int, ...]:
        """`frames` and `frame_buckets`, the longest first."""
        return tuple(sorted({self.frames, *self.frame_buckets}, reverse=True))


@dataclass(config=STRICT, kw_only=True, frozen=True)
class DataConfig:
    """Where the samples are."""

    shards: tuple[str, ...] = ()
    """Shards written by `clipmill export` (or other WebDataset tars): files, folders or globs, also fsspec URLs.
    A folder of photos with .txt captions counts as a shard."""
    mix: tuple[ShardSet, ...] = ()
    """In place of `shards`, sets that are mixed by weight: [{shards: [A], weight: 3}, {shards: [B], weight: 1}]."""
    only: str = ""
    """Of `shards`, train only on the clips of a decision (DATASET/decisions/NAME.parquet), or on those of a file with
    one clip id a line. Empty: all."""
    images: tuple[str, ...] = ()
    """Shards of images for joint training; empty: frames of the clips serve as images."""
    validation: tuple[str, ...] = ()
    """Shards of held-out clips, for the held-out loss and validation samples; empty: the validation split of `shards`.
    Without either, training clips are sampled."""
    workers: int = 2
    """Decoding processes per rank; 0 decodes in the training process. Does not change any result. `auto`: as many as
    a GPU's rate needs, within its spare cores; 2 on CPUs."""
    prefetch: int = 4
    """Micro-batches prepared ahead by each of them."""
    window_shards: int = 16
    """Shards whose samples are mixed with each other."""
    bad_sample: Literal["stop", "replace"] = "stop"
    """A clip that cannot be decoded stops the run, or another (the same in every run) takes its place, counted."""

    @property
    def sets(self) -> tuple[ShardSet, ...]:
        """`mix`, or `shards` as one set."""
        return self.mix or (ShardSet(shards=self.shards, only=self.only),)


def data_of(data: DataConfig, stage: StageConfig) -> DataConfig:
    """The data of a stage: its own keys over the run's."""
    own = _keys_set(stage.data)
    if "shards" in own or "mix" in own:
        own = {"shards": (), "mix": (), "only": ""} | own
    return replace(data, **own)


@dataclass(config=STRICT, kw_only=True, frozen=True)
class ModelConfig:
    """What is trained, and the frozen networks around it."""

    start: str = "random"
    """Weights of the first stage: `random`, a model directory, a generative-models file such as svd_xt.safetensors, or
    Stable Diffusion 2.1 in diffusers layout."""
    size: Literal["svd", "tiny", "mini"] = "svd"
    """Size of the network where `start` does not bring one. `mini` is for frames of about 16x16 pixels."""
    channels: tuple[int, ...] | None = None
    """Channels per level instead of those of the size (each a multiple of 32)."""
    autoencoder: str = "from start"
    """`haar` (invertible wavelet, no weights: 48 channels at a quarter of the size), `haar-1` (12 channels at half the
    size: what a network of 32 channels can learn), `haar-1x4` (the same, four times as strong against the noise),
    `haar-1x4-strong` (also with a conditioning image as strong as in SVD), a directory with `vae/`, or the one in
    `start`."""
    text_encoder: str = "from start"
    """`untrained` (a small frozen random network: text acts as a label), `words` (one token, the sum of a random vector
    for each word: short captions are learned much sooner), a directory with `text_encoder/`, or the one in `start`."""
    image_encoder: str = "from start"
    """`untrained` (a small frozen random network), a directory with `image_encoder/`, or as in `start`."""
    family: str = "svd"
    """The kind of model: `svd`, `wan`, or a subclass of `clipmill.Family` as `package.module:Class`."""


@dataclass(config=STRICT, kw_only=True, frozen=True)
class ComputeConfig:
    """How the work is laid out on the machines. Nothing here changes what is learned, beyond rounding."""

    micro_batch: int = 1
    """Samples per forward pass of a rank; gradients are accumulated up to the global batch. Each stage chooses the
    keys that are `auto` from its hardware, and `clipmill train validate` prints them."""
    precision: Literal["bf16", "fp32"] = "bf16"
    """Of forward and backward passes; weights, reductions, optimizer and averages are float32 in both."""
    replicate: int = 1
    """Groups of ranks that hold a whole model each; the model is sharded over world / replicate ranks."""
    reshard_after_forward: bool = True
    """Free gathered weights between forward and backward (less memory, more communication)."""
    defer_reduce: bool = False
    """Keep whole gradients on each rank, and reduce them once a step (more memory, less communication)."""
    checkpointing: Literal["none", "selective", "full"] = "full"
    """Activation checkpointing of residual blocks and transformers, spatial and temporal: recompute everything, or
    (`selective`) all but matrix products, convolutions and attention."""
    checkpointed_blocks: int | None = None
    """How many blocks `checkpointing` applies to, those with the largest activations first; null: all."""
    compile: bool = False
    """torch.compile of each repeated block, and of the autoencoder. If that fails, the stage runs uncompiled.
    `auto`: on a GPU, if the stage is long enough to gain by it."""
    exact: bool | None = None
    """Add gradients in the order of the samples, whatever the number of ranks, so that the result is the same to the
    last bit. Unset: on CPUs yes, on GPUs no."""
    threads: int = 1
    """CPU threads of each rank; the number of threads changes rounding. 0 leaves it to torch."""
    encode_chunk: int = 4
    """Frames the frozen autoencoder encodes (in validation also: decodes) at a time. At 576x1024 and in float32 4 take
    6 GiB, less than the step itself, and 16 take 23."""
    frozen_precision: Literal["fp32", "bf16"] = "fp32"
    """In which the frozen autoencoder and encoders compute. Their weights stay float32."""
    fp8_base: bool = False
    """For a LoRA of Wan on one rank: store the frozen weights in 8 bits. Several ranks shard them instead."""
    cached_captions: int = 50_000
    """For Wan: up to so many captions are encoded before training, into the output. With more, the text encoder stays
    on the device."""


def compute_of(compute: ComputeConfig, stage: StageConfig) -> ComputeConfig:
    """The `compute` of a stage: its own keys over the run's."""
    return replace(compute, **_keys_set(stage.compute))


def _keys_set(section: StageComputeConfig | StageDataConfig | None) -> dict[str, Any]:
    return {} if section is None else {key: value for key, value in vars(section).items() if value is not None}


@dataclass(config=STRICT, kw_only=True, frozen=True)
class SavingConfig:
    """Checkpoints, validation and logs."""

    every: int = 500
    """Steps between checkpoints; the last step is always saved."""
    every_minutes: float | None = None
    """Time after which another checkpoint is written between those; 0: never. Unset: 20 times as long as the last one
    took, and at least a minute."""
    keep: int = 3
    """Newest checkpoints that are kept, beside the one with the lowest held-out loss. Those of `every_minutes` do not
    count: each is deleted once there are two newer ones."""
    keep_loras: int = 20
    """Saved steps of a LoRA that are kept ready to use, in the stage's `steps/`. Beyond that, they are thinned out."""
    asynchronous: bool = True
    """Write in the background during training."""
    validate_every: int = 1000
    """Steps between validation samples, besides the last step; 0: none."""
    validation_clips: int = 2
    """Clips sampled each time, at least one per rank."""
    validation_steps: int = 25
    """Sampling steps of each."""
    validation_prompts: tuple[str, ...] = ()
    """Your own prompts, in place of the clips' captions. They get the stage's trigger word, as captions do."""
    validation_images: tuple[str, ...] = ()
    """Your own first frames, in place of the clips'. Give one prompt for all of them, or one for each."""
    validation_guidance: float | None = None
    """For Wan. This key and the next three are the model's makers' unless they are set."""
    validation_low_noise_guidance: float | None = None
    """For the second of two experts; unset: `validation_guidance`, if that is set."""
    validation_shift: float | None = None
    """For Wan: the shift of the sampler's time steps."""
    validation_negative_prompt: str | None = None
    """For Wan: the text to guide away from."""
    held_out_every: int | None = None
    """Steps between held-out losses, besides the first and the last step; 0: none. Unset: as `validate_every`."""
    held_out_clips: int = 64
    """Held-out clips that the loss is measured on, each at four noise levels."""
    log_every: int = 10
    """Steps between lines on the console; the log file and TensorBoard get every step."""
    trace_step: int | None = None
    """The step of each stage that torch's profiler records on the first rank, into the stage's `traces/`."""
    peak_tflops: float | None = None
    """Dense bf16 peak of one device, for MFU; unset: known for common GPUs, else MFU is left out."""
    wandb: str | None = None
    """A project of Weights & Biases, which then gets the run file, the metrics and the validation videos."""

    @property
    def held_out_interval(self) -> int:
        """`held_out_every`, or its default."""
        return self.validate_every if self.held_out_every is None else self.held_out_every

    def validates_at(self, step: int, last_step: int) -> bool:
        return self.validate_every > 0 and (step % self.validate_every == 0 or step == last_step)


@dataclass(config=STRICT, kw_only=True, frozen=True)
class RecoveryConfig:
    """What a run does about bad batches and hangs. All of it may change when a run resumes."""

    bad_update: Literal["stop", "skip"] = "stop"
    """An update that is not finite stops the run. Or it is skipped and recorded, and so is a spike of the gradient."""
    spike_factor: float = 10.0
    """A spike is a gradient whose norm is this many times the median of the last 100."""
    most_skipped: int = 5
    """Updates that may be skipped in a row. The next bad one stops the run."""
    hang_after_s: float | None = None
    """Seconds after which a silent rank or a step without progress ends the attempt; 0: never. Unset: ten of the
    stage's steps, and at least 120."""


@dataclass(config=STRICT, kw_only=True, frozen=True)
class TrainConfig:
    """A run: everything that `clipmill train` reads."""

    output: str
    """Folder or URL (s3://...) of the run: checkpoints, logs, samples, exported models."""
    data: DataConfig
    """The samples."""
    stages: tuple[StageConfig, ...]
    """What is trained, one after the other."""
    model: ModelConfig = field(default_factory=ModelConfig)
    """What is trained, and from where it starts."""
    compute: ComputeConfig = field(default_factory=ComputeConfig)
    """How the work is laid out."""
    saving: SavingConfig = field(default_factory=SavingConfig)
    """What is written on the way."""
    recovery: RecoveryConfig = field(default_factory=RecoveryConfig)
    """What happens at a bad batch or a hang."""
    seed: int = 0
    """Of order, crops, captions, dropout, sigma and noise, and of fresh weights."""
    auto: tuple[str, ...] = ()
    """Not a key of the file: those of its keys that are `auto`. Their fields hold their defaults."""


def auto_keys(config: TrainConfig, stage: StageConfig | None = None) -> set[str]:
    """Return the keys of `compute` and `data` that are `auto`, for the run or for one of its stages."""
    found = set()
    for name, keys in AUTO.items():
        section = getattr(config, name)
        default = type(section)()
        # A program may have replaced a value since the file was read.
        found |= {key for key in keys if key in config.auto and getattr(section, key) == getattr(default, key)}
    return found if stage is None else found - _keys_set(stage.compute).keys() - _keys_set(stage.data).keys()
