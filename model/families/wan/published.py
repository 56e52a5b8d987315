"""The published models of Wan, and how their makers sample them.

The settings are those of the repositories Wan-Video/Wan2.1 and Wan-Video/Wan2.2.
"""

import json
import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from curation.stored_records import DamagedRecord, parse_record
from model.errors import ModelDirectoryError
from model.training.run_file.config import Task

# ----------------------------------------------------------------------------------------------------------------------
# The videos that a model or a LoRA was trained on, as a file beside its weights.

_FILE = "clip_shape.json"


@dataclass(frozen=True)
class ClipShape:
    """The videos that a model was last trained on."""

    frames: int
    height: int
    width: int
    fps: float

    def save(self, folder: Path) -> None:
        (folder / _FILE).write_text(json.dumps(asdict(self), indent=1) + "\n")

    @classmethod
    def load(cls, folder: Path) -> ClipShape | None:
        """Return what the trainer has noted beside a model or a LoRA, if it has."""
        path = folder / _FILE
        try:
            return parse_record(cls, path.read_bytes(), path) if path.is_file() else None
        except DamagedRecord as error:
            raise ModelDirectoryError(f"{error}; restore it, or delete it") from error

    def with_aspect(self, aspect: float, multiple: int) -> ClipShape:
        """Return the shape of about the same area whose width over its height is `aspect`."""
        area = self.height * self.width
        height = max(1, round(math.sqrt(area / aspect) / multiple)) * multiple
        width = max(1, round(math.sqrt(area * aspect) / multiple)) * multiple
        return replace(self, height=height, width=width)


# ----------------------------------------------------------------------------------------------------------------------

NEGATIVE_PROMPT = (
    "色调艳丽，过曝，静态，细节模糊不清，字幕，风格，作品，画作，画面，静止，整体发灰，最差质量，低质量，"
    "JPEG压缩残留，丑陋的，残缺的，多余的手指，画得不好的手部，画得不好的脸部，畸形的，毁容的，"
    "形态畸形的肢体，手指融合，静止不动的画面，杂乱的背景，三条腿，背景人很多，倒着走"
)
"""Wan's own (Apache-2.0). It names garish colors, overexposure, stillness, blur, subtitles and deformed bodies."""
_WIDEST_SMALL = 3072  # the transformer of 5 B; those of 14 B have 5120 channels


@dataclass(frozen=True)
class SamplerSettings:
    """How a video is sampled. The fields are arguments of `WanModel.sample`."""

    steps: int
    guidance: float
    shift: float
    low_noise_guidance: float | None = None
    """For the second of two experts. None means `guidance`."""
    negative_prompt: str = NEGATIVE_PROMPT

    def overridden(self, **given: Any) -> SamplerSettings:
        """Return the settings with those given that are not None. A guidance alone counts for both experts."""
        changes = {name: value for name, value in given.items() if value is not None}
        if "guidance" in changes:
            changes.setdefault("low_noise_guidance", None)
        return replace(self, **changes)


@dataclass(frozen=True)
class Published:
    """One model on the hub."""

    name: str
    tasks: tuple[Task, ...]
    shape: ClipShape
    sampler: SamplerSettings
    has_experts: bool = False
    size_multiple: int = 16

    @property
    def repository(self) -> str:
        """Return its name on the hub, in diffusers' layout."""
        return f"Wan-AI/{self.name}-Diffusers"

    @property
    def architecture(self) -> str:
        """Return its name without the size, which the weights do not show."""
        return self.name.removesuffix("-480P").removesuffix("-720P")

    def sampler_for(self, shape: ClipShape) -> SamplerSettings:
        """Return its settings for videos of this shape. Wan 2.1 for images has a shift for each of its two sizes."""
        if self not in (_I2V_480P, _I2V_720P):
            return self.sampler
        return (_I2V_480P if shape.height * shape.width < _BETWEEN_480P_AND_720P else _I2V_720P).sampler

    def download(self) -> str:
        """Return the command that fetches it."""
        return f"hf download {self.repository} --local-dir {self.name}"


_TEXT: tuple[Task, ...] = ("text_to_video",)
_IMAGE: tuple[Task, ...] = ("image_to_video",)
_AT_480P, _AT_720P = ClipShape(81, 480, 832, 16.0), ClipShape(81, 720, 1280, 16.0)
_BETWEEN_480P_AND_720P = 600_000  # pixels
_OF_I2V = SamplerSettings(
    steps=40, guidance=5.0, shift=3.0, negative_prompt=f"镜头晃动，{NEGATIVE_PROMPT}"
)  # camera shake
T2V_SMALL = Published("Wan2.1-T2V-1.3B", _TEXT, _AT_480P, SamplerSettings(steps=50, guidance=6.0, shift=8.0))
_T2V_LARGE = Published("Wan2.1-T2V-14B", _TEXT, _AT_480P, SamplerSettings(steps=50, guidance=5.0, shift=5.0))
_I2V_480P = Published("Wan2.1-I2V-14B-480P", _IMAGE, _AT_480P, _OF_I2V)
_I2V_720P = Published("Wan2.1-I2V-14B-720P", _IMAGE, _AT_720P, replace(_OF_I2V, shift=5.0))
TI2V = Published(
    "Wan2.2-TI2V-5B",
    _TEXT + _IMAGE,
    ClipShape(121, 704, 1280, 24.0),
    SamplerSettings(steps=50, guidance=5.0, shift=5.0),
    size_multiple=32,
)
_T2V_EXPERTS = Published(
    "Wan2.2-T2V-A14B",
    _TEXT,
    _AT_480P,
    SamplerSettings(steps=40, guidance=4.0, shift=12.0, low_noise_guidance=3.0),
    has_experts=True,
)
_I2V_EXPERTS = Published(
    "Wan2.2-I2V-A14B", _IMAGE, _AT_480P, SamplerSettings(steps=40, guidance=3.5, shift=5.0), has_experts=True
)
PUBLISHED = (T2V_SMALL, _T2V_LARGE, _I2V_480P, _I2V_720P, TI2V, _T2V_EXPERTS, _I2V_EXPERTS)


def built_like(network: Mapping[str, Any], *, is_ti2v: bool, has_experts: bool, name: str = "") -> Published:
    """Return the published model that a transformer's configuration resembles, whatever its size.

    Args:
        name: of its folder or file. Nothing else tells the model for 720p, whose videos are larger by default.
    """
    if is_ti2v:
        return TI2V
    reads_image = network["in_channels"] != network["out_channels"]
    if has_experts:
        return _I2V_EXPERTS if reads_image else _T2V_EXPERTS
    if reads_image:
        return _I2V_720P if "720" in name else _I2V_480P
    is_large = network["num_attention_heads"] * network["attention_head_dim"] > _WIDEST_SMALL
    return _T2V_LARGE if is_large else T2V_SMALL
