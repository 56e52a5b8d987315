"""The sections of a job spec, except for `models`."""

import re
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    field_validator,
    model_validator,
)

from curation.lists.as_written import number, shown
from curation.lists.numbers import seconds, size_bytes, write_bytes, write_seconds
from curation.rules import presets
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import DECISION_NAME, parse_rules

# ----------------------------------------------------------------------------------------------------------------------
# The types of a spec's quantities, which carry their unit.

Seconds = Annotated[float, BeforeValidator(seconds, json_schema_input_type=str), PlainSerializer(write_seconds)]
"""A duration: text with a unit in YAML, seconds in Python."""

Bytes = Annotated[int, BeforeValidator(size_bytes, json_schema_input_type=str), PlainSerializer(write_bytes)]
"""A size: text with a unit in YAML, bytes in Python."""


# ----------------------------------------------------------------------------------------------------------------------


class _Section(BaseModel):
    model_config = ConfigDict(
        extra="forbid", frozen=True, validate_default=False, allow_inf_nan=False, use_attribute_docstrings=True
    )


def _word_off(value: Any) -> Any:
    return "off" if value is False else value


def _word_on(value: Any) -> Any:
    return "on" if value is True else value


Off = BeforeValidator(_word_off)
"""Of a key that may be `off`, which YAML 1.1 reads as false when it is written bare."""


class Input(_Section):
    uris: list[Annotated[str, Field(min_length=1)]] = Field(min_length=1)
    """Videos, folders (searched recursively), globs, lists (.csv .xlsx .txt .json .m3u .parquet and the like) and
    archives (.tar .zip); local or any fsspec URL."""
    column: str = "uri"
    """Column of the lists that names the video. With the default, other usual names are tried too:
    url, video and so on."""
    path: str | None = Field(default=None, min_length=1)
    """Template that names each row's video by its columns, relative to the list, e.g. `videos/{YoutubeID}.mp4`."""
    span: Annotated[str | Annotated[list[str], Field(min_length=1, max_length=3)], Off] = "auto"
    """The column of time spans, or [start, end], or [start frame, end frame, fps]. auto: by the header. off: whole
    videos."""
    caption: Annotated[str, Off] = "auto"
    """The column of captions. auto: by the header, else the sidecar's. off: take no captions from the inputs."""
    columns: list[str] | None = None
    """The other columns of lists and sidecars that clips carry. null: all."""
    sidecars: bool = True
    """Read the caption in VIDEO.txt, and columns from VIDEO.json and VIDEO.info.json. Also read a folder's
    tables of captions and LeRobot's episodes."""
    fps: float | None = Field(default=None, ge=0.01, le=1000)
    """Frame rate of folders of numbered images. Without it, they are left out."""
    encoding: str | None = None
    """Encoding of the lists and sidecars that are not Unicode, e.g. gbk, cp932 or cp1251. null: detect it."""
    opt_out: Literal["auto", "skip", "record"] = "auto"
    """Videos that opt out of training, by C2PA or `X-Robots-Tag: noai`: `skip` them, or curate them and `record` it in
    `robots_opt_out`. `auto`: the dataset's; for a new one `skip`."""
    partition: str | None = None
    """`3/100`: curate only partition 3 of 100 of the inputs (`--partition`). `clipmill merge` joins the partitions."""
    retry_failed: bool = False
    """Try every video that has failed again, whatever the reason (`--retry-failed`). It holds for one run only."""
    replace: list[Annotated[str, Field(min_length=1)]] = []
    """Files or folders whose new content replaces the videos that were there before (`--replace`). It holds for one run
    only."""

    @field_validator("uris", "replace", mode="before")
    @classmethod
    def _one_or_many(cls, value: Any) -> Any:
        return [value] if isinstance(value, str) else value

    @field_validator("partition")
    @classmethod
    def _number_of_total(cls, value: str | None) -> str | None:
        if value is None:
            return None
        found = re.fullmatch(r" *([0-9]{1,6}) */ *([0-9]{1,6}) *", value)
        if not found or not int(found[2]) or int(found[1]) > int(found[2]):
            raise ValueError(f"write NUMBER/TOTAL, e.g. 3/100, numbered from 0 or from 1 to TOTAL (got {value!r})")
        return f"{int(found[1])}/{int(found[2])}"

    @field_validator("encoding")
    @classmethod
    def _known_encoding(cls, value: str | None) -> str | None:
        try:
            b"a".decode("ascii" if value is None else value, "ignore")
        except LookupError, ValueError:
            raise ValueError(f"{value!r} is no encoding; write e.g. gbk, cp932, cp949, cp1251 or cp1252") from None
        return value

    def may_describe(self) -> bool:
        """Whether the inputs may give captions and columns, as far as can be told without reading them."""
        described = r"(?i)(\.(csv|tsv|tab|txt|json|jsonl|ndjson|parquet|xls.?|ods|zip|tar|tgz)(\.\w+)?)(\?.*)?$"
        return bool(self.columns) or any(re.search(described, uri) for uri in self.uris)


class Cuts(_Section):
    detector: Annotated[Literal["cascade", "paper", "transnetv2", "adaptive", "content", "off"], Off] = "cascade"
    """Shot detector. `cascade`: small networks. `paper`: the paper's passes at 1, 2 and 4 fps. `transnetv2`: a large
    network. `adaptive`, `content`: PySceneDetect's, for hard cuts only. `off`: the videos are cut already."""
    min_confidence: Annotated[float, Field(gt=0, lt=1)] = 0.5
    """Confidence threshold of `cascade` and `transnetv2`, from 0 to 1. Lower finds more cuts."""
    thresholds: list[Annotated[float, Field(gt=0, le=255)]] = Field(
        default=[20.0, 18.0, 16.0], min_length=3, max_length=3
    )
    """Thresholds of `paper` at 1, 2 and 4 fps, in the units of PySceneDetect's ContentDetector."""

    @model_validator(mode="after")
    def _thresholds_are_used(self) -> Self:
        if self.detector != "paper" and self.thresholds != Cuts.model_fields["thresholds"].default:
            raise ValueError(f"thresholds have no effect on the detector {self.detector}; set cuts.detector to paper")
        return self


def _checked_track(value: Any) -> Any:
    if value is False:
        raise ValueError("takes auto, a number or a language; Norwegian is nor, because YAML reads no as false")
    if isinstance(value, str) and value.isdecimal():
        value = int(value)
    is_number = type(value) is int and value >= 1
    if not (is_number or (isinstance(value, str) and re.fullmatch(r"auto|(?!off)[A-Za-z]{2,3}(-\w+)*", value))):
        raise ValueError(f"takes auto, a track's number from 1, or a language such as en or deu (got {shown(value)})")
    return value


class Clips(_Section):
    mode: Literal["smart", "keyframe", "exact"] = "smart"
    """`smart`: copy whole GOPs, re-encode the edges. `keyframe`: copy only. `exact`: re-encode everything."""
    min: Seconds = 2.0
    """Shorter shots give no clip. Lowering it for an existing dataset adds them."""
    max: Seconds = 20.0
    """Longer shots are split evenly; with the role `speech`, in pauses. At least twice `min`."""
    audio_track: Annotated[int | str, BeforeValidator(_checked_track)] = "auto"
    """The audio track to use: its number from 1, or a language such as `en` or `deu`. `auto`: the main one."""

    @model_validator(mode="after")
    def _ordered(self) -> Self:
        if self.min <= 0:
            raise ValueError("min must be longer than 0 s")
        if self.max < 2 * self.min:
            raise ValueError("max must be at least twice min, or a shot just above max cannot be split")
        return self


def _checked_actors(value: Any) -> Any:
    numbers = value if isinstance(value, list | tuple) else [value, value]
    if len(numbers) != 2 or any(type(number) is not int or number < 1 for number in numbers):
        raise ValueError(f"takes a number of actors from 1 up, or [minimum, maximum] (got {shown(value)})")
    if numbers[0] > numbers[1]:
        raise ValueError(f"the minimum is above the maximum (got {shown(value)})")
    return value


def _checked_gpus(value: Any) -> Any:
    if value == "auto":
        return value
    value = number(value)
    if type(value) not in (int, float) or not 0 <= value <= 1e6:
        raise ValueError(f"takes auto, or a number that is greater than or equal to 0 (got {shown(value)})")
    if value > 1 and value != int(value):
        raise ValueError(f"takes a fraction of one GPU, or a whole number of them (got {value!r})")
    return value


Actors = Annotated[int | tuple[int, int], BeforeValidator(_checked_actors)]
"""How many there are of a stage; or [minimum, maximum], between which Ray adds actors where work waits for them and a
processor is free, and takes idle ones away."""

_AutoActors = Annotated[
    int | tuple[int, int] | Literal["auto"],
    BeforeValidator(lambda value: value if value == "auto" else _checked_actors(value)),
]
"""`auto`: as many as the stage's measured cost calls for; at least one per chat server."""

Gpus = Annotated[float | Literal["auto"], BeforeValidator(_checked_gpus)]
"""GPUs of one actor: a share of one, or several whole ones. auto: by its memory, of those that are there."""


class TextStage(_Section):
    implementation: Annotated[Literal["off", "auto", "fast", "craft", "craft_all", "ppocr"], Off] = "auto"
    """OCR model. `auto`: the dataset's; for a new one `fast`, or `craft` with the profile paper. `fast`: PP-OCR at a
    small size. `craft`: CRAFT where PP-OCR sees text. `craft_all`: CRAFT always. `ppocr`: PP-OCR always. `off`: no
    OCR; clips are still cropped and trimmed, but more subtitles and watermarks are missed."""
    cpus: float = Field(default=1.0, gt=0)
    """CPUs per actor."""
    gpus: Gpus = "auto"
    """As in `resources.flow.gpus`."""
    actors: _AutoActors = "auto"
    """As in `resources.flow.actors`. `fast` has no actors of its own, unless these keys ask for any."""
    batch: int = Field(default=12, ge=1)
    """Frames per call of the network."""


class ScoreVersions(_Section):
    motion_coarse: Literal["auto", 1, 2] = "auto"
    """1: the paper's flow at 2 fps. 2: it follows fast motion. `auto`: the dataset's; for a new one 2, or 1 with the
    profile paper."""
    sharpness: Literal["auto", 2] = "auto"
    """2: `clipmill score` replaces stored values of version 1. `auto`: they stay, and new clips get version 2."""
    block_damage: Literal["auto", 2] = "auto"
    """As `sharpness`."""
    copy_signature: Literal["auto", 2] = "auto"
    """As `sharpness`."""
    inspect: Literal["auto", 2] = "auto"
    """2: `clipmill score` measures all default scores of an earlier release's clips again, with their crops and trims.
    `auto`: they stay."""


class Scores(_Section):
    motion: Annotated[Literal["off", "only", "coarse"], Off] = "coarse"
    """`coarse`: motion, camera, bars, overlays, image quality, audio levels and fingerprints. `only`: motion and
    camera. Or `off`. Cropping needs `coarse`."""
    text: TextStage = TextStage()
    """Text detection. Short form: the implementation alone, as in `text: ppocr`."""
    checks: Annotated[Literal["auto", "on", "off", "skipped"], Off, BeforeValidator(_word_on)] = "auto"
    """CLIP embeds each clip, and checks it for large lettering, cards and footage on its side. `auto`: as in the
    dataset; in a new one `on` if the weights are here or can be downloaded, else `skipped`."""
    expensive: Literal["auto", "kept", "all"] = "auto"
    """Which clips get captions, learned flow and other expensive scores. `kept`: those that pass the decision's rules
    on the cheap scores. `all`: every clip. `auto`: `kept` with the profile `small`, else `all`."""
    versions: ScoreVersions = ScoreVersions()
    """The version of each score that has two."""

    @field_validator("text", mode="before")
    @classmethod
    def _short(cls, value: Any) -> Any:
        return {"implementation": value} if isinstance(value, str) or value is False else value


_PRESETS: dict[str, Any] = {"enum": ["auto", "off", *presets.names()]}

NEWEST = "@newest"
"""After a preset's name: take today's version, also in a dataset that was made with an earlier one."""


def _checked_preset(name: str) -> str:
    if name not in _PRESETS["enum"] and name.removesuffix(NEWEST) not in presets.names():
        raise ValueError(f"no preset is called {name!r}; there are: {', '.join(presets.names())}")
    return presets.NONE if name == "off" else name


class Decision(_Section):
    name: str = Field(default="default", pattern=f"^{DECISION_NAME}$")
    """Name of the decision and its shards."""
    preset: Annotated[str, Off, AfterValidator(_checked_preset)] = Field(default="auto", json_schema_extra=_PRESETS)
    """Ready-made rules. `auto`: the dataset's; for a new one `clean`. `none` or `off`: no rules but your own."""
    rules: dict[str, dict[str, Any]] = Field(default_factory=dict)
    """Filters, by score or column; see `clipmill decide --help`. They add to the preset's, and replace its rule on
    the same score. Without this key and a preset, a dataset keeps the rules that it has.
    `overlays: mask`, here or beside `crop`, keeps clips whose overlays cannot be cropped, with a loss mask."""
    crop: Annotated[Literal["off", "auto"] | None, Off] = None
    """`auto`: filter and export without bars, logos, subtitles, repeated frames and flawed ends. `off` unless a preset
    sets it."""

    @property
    def preset_name(self) -> str:
        """The preset whose rules this decision has. `auto` has none until `with_preset` has replaced it."""
        return presets.NONE if self.preset == "auto" else self.preset.removesuffix(NEWEST)

    @model_validator(mode="before")
    @classmethod
    def _overlays_as_rule(cls, data: Any) -> Any:
        """Take `overlays: mask` beside the rules or among them, as a rules file does."""
        if not isinstance(data, dict) or not isinstance(rules := data.get("rules", {}), dict):
            return data
        if OVERLAYS not in data and OVERLAYS not in rules:
            return data
        data, rules = dict(data), dict(rules)
        asked = data.pop(OVERLAYS, rules.pop(OVERLAYS, None))
        if rule := parse_rules({OVERLAYS: asked, "crop": data.get("crop")}).as_data()["rules"].get(OVERLAYS):
            data["crop"], rules[OVERLAYS] = "auto", {"mask": rule["mask"]}
        return data | {"rules": rules}


class Shards(_Section):
    write: bool = True
    """Write the kept clips as WebDataset shards."""
    size: Bytes = 500 * 10**6
    """Target size of a shard."""
    clips: int = Field(default=1000, ge=1)
    """Maximum number of clips in a shard."""
    layout: Literal["auto", "sorted", "append"] = "auto"
    """`append` puts new clips into new shards; `sorted` reshuffles all; `auto` keeps the existing layout, and appends
    once a version is held."""
    quality: Literal["auto", "source", "high", "compact"] = "auto"
    """Quality of re-encoded clips. `source` follows the source's own; `high` and `compact` are fixed. `auto`: as in the
    existing shards, else `source`."""
    header_crop: Annotated[Literal["auto", "on", "off"], Off, BeforeValidator(_word_on)] = "auto"
    """Crop H.264 and HEVC clips in their headers instead of encoding them again. The cropped pixels stay in the files,
    and GPU decoders may show them. `auto`: as in the existing shards, else off."""
    columns: list[str] | None = None
    """Further columns for each sample's JSON, by name or pattern. null: as in the existing shards."""


class Workers(_Section):
    """The actors of one stage."""

    cpus: float = Field(default=1.0, gt=0)
    """CPUs per actor. On a machine too small for all stages, actors that ask for at most 1 share their CPUs."""
    gpus: Gpus = "auto"
    """GPUs per actor: 0, a fraction such as 0.25, or a whole number. `auto`: the stages share the GPUs by cost."""
    actors: _AutoActors = "auto"
    """A number, or `[minimum, maximum]` for a pool that grows while work waits. `auto`: by the stage's measured cost;
    at least one per chat server."""


def _checked_coordinators(value: Any) -> Any:
    if value != "auto" and (type(value) is not int or value < 1):
        raise ValueError(f"takes auto, or a number from 1 up (got {shown(value)})")
    return value


class Resources(_Section):
    cpus: int | None = Field(default=None, ge=1)
    """The most CPUs that the job may use. By default all of the machine, or its fair share of the cluster."""
    source_cpus: float = Field(default=1.0, gt=0)
    """CPUs of one source actor."""
    source_actors: Actors | None = None
    """Number of source actors, or `[minimum, maximum]`. By default as many as the remaining CPUs allow."""
    coordinators: Annotated[int | Literal["auto"], BeforeValidator(_checked_coordinators)] = "auto"
    """Processes that dispatch videos to the workers. `auto`: one for every 128 CPUs, in a job of over 1000 videos."""
    flow: Workers = Workers()
    """The actors of learned optical flow."""
    captions: Workers = Workers()
    """The actors that write and merge captions."""
    images: Workers = Workers()
    """The actors of embeddings, caption similarity, aesthetics and the other image models."""
    speech: Workers = Workers()
    """The actors of speech detection and transcripts."""
    inspect: Workers | None = None
    """Actors of their own for the default scores. With a number of `gpus`, the overlay and face networks run there.
    By default the source actors compute these scores, which saves a decode."""
    scorers: dict[str, Workers] = Field(default_factory=dict)
    """Overrides the resources that a custom scorer declares."""
    timeout: Seconds = 3600.0
    """Time limit for one source, for one step of a long video, and for one batch of a model."""
    memory: Annotated[Bytes, Field(gt=0)] | None = None
    """Memory that a worker may take besides its models, e.g. `8 GB`. By default half of its machine's."""
    attempts: int = Field(default=3, ge=1)
    """Attempts for a source whose worker process dies or exceeds `memory`."""
    failures_in_a_row: int = Field(default=100, ge=0)
    """The job stops when so many videos in a row fail for one outside cause, as in an outage. It also stops
    when so many segments in a row get no scores, or when most captions of so many segments are unusable. 0: never."""
    segment: Bytes = 64 * 10**6
    """Size of the batches in which a source's clips are passed on and stored. A batch also ends at 64 clips."""
