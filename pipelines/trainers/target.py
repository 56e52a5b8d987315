"""What a trainer is to the export: the models that it trains, what those take, and the files that it wants."""

import json
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from curation.clips.delivery import Audio
from pipelines.trainers._destination import BYTE_ORDER_MARK, Destination


class Bucket(NamedTuple):
    """Clips of one size and length; trainers batch these together."""

    width: int
    height: int
    frames: int

    @property
    def name(self) -> str:
        """Of its folder, and in tables."""
        return "clips" if self == AS_CUT else f"{self.width}x{self.height}x{self.frames}"

    @classmethod
    def named(cls, name: str) -> Bucket:
        """The bucket of a folder."""
        return AS_CUT if name == AS_CUT.name else cls(*map(int, name.split("x")))


AS_CUT = Bucket(0, 0, 0)
"""Where clips go that keep their sizes and lengths."""


PLAIN_TEMPLATE = "{trigger}, {caption} {shot} {camera}"
"""As in the prompt guides of Wan, HunyuanVideo and LTX: subject, action and scene, then shot and camera."""
QUOTED_DIALOGUE = ('Someone says: "{words}"', 'Someone says in {language}: "{words}"')


@dataclass(frozen=True)
class Model:
    """What a video model takes."""

    name: str
    rate_fps: int
    frame_step: int
    """A clip has a multiple of this and `extra_frames` more, as the model's VAE compresses time."""
    size_step_px: int
    """What width and height are multiples of."""
    longest: int
    """Frames of the clips that the published model makes; the export cuts none longer, unless asked to."""
    size: tuple[int, int]
    """(width, height) whose area no clip exceeds, unless asked to: a published size that is often trained."""
    keeps_audio: bool = False
    """Even with a trainer that drops the audio for its other models."""
    label: str = ""
    """Ends the names of its files, where an earlier release wrote other content under the plain names."""
    extra_frames: int = 1
    only_lengths: tuple[int, ...] = ()
    """All that it takes, where not every length of the right form will do."""
    learns_silence: bool = True
    """False if its trainers leave a clip without audio out of the audio loss: a silent track is then removed."""
    template: str = PLAIN_TEMPLATE
    """The ready `--caption-template`."""
    dialogue: tuple[str, str] = QUOTED_DIALOGUE
    """`{dialogue}` if the language is unknown, and if it is known."""
    advice: str = ""
    """A setting that this model needs in the trainer's own configuration, which the export does not write."""
    takes_masks: bool = True
    """False if a trainer that reads loss masks for its other models fails on them for this one."""

    def fitting(self, frames: int) -> int:
        """The longest length that a clip of so many frames has; 1 is a picture."""
        return frames - (frames - self.extra_frames) % self.frame_step

    @property
    def makes_audio(self) -> bool:
        """Whether the model generates audio, and so has spoken words in its prompts."""
        return "{dialogue}" in self.template

    @property
    def lengths(self) -> Sequence[int]:
        """Those that the export chooses from."""
        return self.only_lengths or range(self.shortest, self.longest + 1, self.frame_step)

    @property
    def shortest(self) -> int:
        """Frames of the shortest clips that are made unless asked for: at least two seconds. A shorter piece shows
        hardly any motion, and counts as much as a long one in training."""
        if self.only_lengths:
            return self.only_lengths[0]
        return self.fitting(2 * self.rate_fps + self.frame_step - 1)


# Rates, sizes and lengths: the models' own inference code and cards, and the trainers' documentation that each file
# of this folder names.
WAN = Model("wan", 16, 4, 16, 81, (832, 480))  # 2.1, and 2.2 with 14 billion parameters
WAN_5B = Model("wan-5b", 24, 4, 32, 121, (1280, 704))  # 2.2's small one, with a VAE of its own
HUNYUAN_VIDEO = Model("hunyuan-video", 24, 4, 16, 129, (960, 544))
LTX_VIDEO = Model("ltx-video", 25, 8, 32, 121, (768, 512))
LTX_2 = Model("ltx-2", 24, 8, 32, 121, (960, 544), template=f"{PLAIN_TEMPLATE} {{dialogue}}")
HUNYUAN_VIDEO_1_5 = Model("hunyuan-video-1.5", 24, 4, 16, 121, (848, 480))
KANDINSKY_5 = Model("kandinsky-5", 24, 4, 16, 121, (768, 512))
# Its prompt guide has two more fields, overall_soundscape and non_diegetic_music. Nothing measures those, and "N/A"
# would claim silence.
MINIMAX_H3 = Model(
    "minimax-h3",
    rate_fps=24,
    frame_step=17,
    size_step_px=32,
    longest=345,
    size=(1344, 768),
    keeps_audio=True,
    extra_frames=5,
    only_lengths=tuple(range(124, 346, 17)),
    learns_silence=False,
    template=f"integrated_multimodal_description: [Shot 1] {PLAIN_TEMPLATE} {{dialogue}}",
    dialogue=("A speaker (S1) says: <d>{words}</d>", "A speaker (S1) says: <d>[{language}] {words}</d>"),
)
MODELS = (WAN, WAN_5B, HUNYUAN_VIDEO, LTX_2, LTX_VIDEO, HUNYUAN_VIDEO_1_5, KANDINSKY_5, MINIMAX_H3)


def _models(*names: str) -> tuple[Model, ...]:
    """The models of these names, in this order."""
    by_name = {model.name: model for model in MODELS}
    return tuple(by_name[name] for name in names)


def captioned(folder: Path | Destination, buckets: Sequence[Bucket]) -> list[tuple[str, str]]:
    """The clips in an export's folder, by their names there, with their captions; also such as a person has added."""
    out = folder if isinstance(folder, Destination) else Destination(folder)
    texts = out.captions(out.clips(each.name for each in buckets))
    return [(f"{clip}.mp4", text.removeprefix(BYTE_ORDER_MARK).strip()) for clip, text in texts.items()]


def _unambiguous(buckets: Sequence[Bucket]) -> list[list[Bucket]]:
    """The buckets in groups that hold one size per aspect ratio. Trainers that assign buckets by aspect ratio break a
    tie in favour of the larger size, and so would enlarge 416x240 to 832x480."""
    groups: dict[int, list[Bucket]] = {}
    for bucket in buckets:
        widths = {each.width for each in buckets if each.width * bucket.height == each.height * bucket.width}
        groups.setdefault(sum(width > bucket.width for width in widths), []).append(bucket)
    return list(groups.values())


@dataclass(frozen=True)
class Trainer:
    """A trainer that the export writes for."""

    name: str
    models: tuple[Model, ...]
    """As the trainer takes them; the first one unless another is asked for."""
    configure: Callable[[Path | Destination, Sequence[Bucket], Model | None], Mapping[str, str]]
    """The trainer's own files, by name: of the folder, which holds a folder of clips for each bucket, and captions
    (.txt) beside them."""
    start: str
    """The next step, for a person. A path with {folder} stands in single quotes if it is for a shell, and in double
    quotes if it is for TOML, JSON or Python."""
    keeps_sound: bool = False
    as_cut: bool = False
    """Takes clips of any rate, size and length, so that they are copied unless a model is asked for."""
    needs_audio: bool = False
    """Skips clips without audio, unless it trains on video alone. A silent track would teach the model silence."""
    batch_size: int | None = None
    """Its default, if it stops on a bucket smaller than a batch; `configure` then takes this keyword."""
    mixes_audio: bool = True
    """Whether a batch may hold clips with and without audio."""
    full_buckets: bool = False
    """Drops or repeats the clips of a bucket that does not fill a batch, so its clips share sizes where they can."""
    reads_masks: bool = False
    """Leaves the pixels under a video's mask image out of the loss. Other trainers get no clip that has a mask."""
    reads_patterns: bool = False
    """Takes the folder's path for a glob, and so finds nothing below `Show [2020]`."""

    def at_batch_size(self, batch_size: int) -> Trainer:
        """Only for a trainer that has one."""
        configure: Callable[..., Mapping[str, str]] = self.configure
        return replace(self, batch_size=batch_size, configure=partial(configure, batch_size=batch_size))

    def audio(self, model: Model | None) -> Audio:
        """What becomes of the clips' audio."""
        return "keep" if self.keeps_sound or model is None or model.keeps_audio else "drop"

    def next_step(self, folder: Path | str | Destination) -> str:
        """`start` for this folder or URL, with every path quoted."""
        out = folder if isinstance(folder, Destination) else Destination(folder)

        def quoted(found: re.Match[str]) -> str:
            path = f"{out}{found[2]}"
            return shlex.quote(path) if found[1] == "'" else json.dumps(path, ensure_ascii=False)

        step = re.sub(r"""(['"])\{folder\}(.*?)\1""", quoted, self.start)
        if self.reads_patterns and "[" in str(out):
            return "export to a folder without [ in its path: its reader takes that for a pattern, and finds no clip"
        if out.storage.is_local:
            return step
        source, copy = shlex.quote(str(folder)), shlex.quote(f"./{out}")
        return f"download {source} to {copy} in the trainer's working directory; then {step}"

    def model(self, name: str | None) -> Model | None:
        """The model called `name`, or the one that is meant when none is named. Raises KeyError."""
        if name is None:
            return None if self.as_cut else self.models[0]
        return {model.name: model for model in self.models}[name]
