"""The `models` section of a job spec: which model plays which role."""

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    PositiveInt,
    StringConstraints,
    field_validator,
    model_validator,
)

from curation.dataset.schema import CLIPS
from curation.rules.columns import BUILT_IN, RESERVED
from curation.scorers.captions.fields import DEFAULTS
from curation.scoring.column import SCORED_ON
from curation.weights.implementations import IMPLEMENTATIONS, LOCAL_CAPTIONER, NO_MODEL, PROFILES, VLM_FILES, Weights
from curation.weights.registry import Choice, choose
from curation.weights.remote import HubWeights, LocalWeights, is_hub_name
from curation.weights.retired import retired_implementation
from pipelines.spec import chat_keys
from pipelines.spec.sections import Off, Seconds, _Section

# ----------------------------------------------------------------------------------------------------------------------
# `models.fields` of a job spec, and the names that a job may give to columns.

Text = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1, max_length=1000)]
_Value = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1, max_length=60)]
_DEFAULT = "default"


def column_name(kind: str) -> AfterValidator:
    """The check of the name of a `concept` or a `field`."""

    def checked(name: str) -> str:
        if not re.fullmatch(r"[a-z][a-z0-9_]{0,62}", name) or name.endswith(("_error", "_model", SCORED_ON)):
            raise ValueError(
                f"a {kind}'s name has lowercase letters, digits and _, and does not end in _error or _model"
            )
        if name in {*CLIPS.names, *BUILT_IN, *RESERVED, "caption", "edited", "tag", "us", "source"}:
            raise ValueError(f"the name {name} is in use; choose another")
        return name

    return AfterValidator(checked)


class CaptionField(_Section):
    """A label that the captioner chooses for each clip."""

    ask: Text
    """The question. By default it is a built-in field's own, or asks what the NAME is."""
    values: list[_Value] = Field(min_length=2, max_length=100)
    """The allowed answers."""

    @field_validator("values", mode="before")
    @classmethod
    def _are_text(cls, values: Any) -> Any:
        if isinstance(values, list) and any(isinstance(each, bool | int | float) for each in values):
            raise ValueError("put numbers and words such as yes and no in quotes")
        return values

    @field_validator("values")
    @classmethod
    def _differ(cls, values: list[str]) -> list[str]:
        if len({each.casefold().rstrip(".") for each in values}) < len(values):
            raise ValueError("a value is listed twice")
        return values


def fields_by_name(given: Any) -> Any:
    """Return the short forms of `models.fields` as a mapping, and anything else as it is."""
    if given is None or given is False or given == "off":
        return {}
    if isinstance(given, str):
        given = list(DEFAULTS) if given == _DEFAULT else [given]
    return dict.fromkeys(map(str, given), _DEFAULT) if isinstance(given, list) else given


def _long_forms(given: Any) -> Any:
    given = fields_by_name(given)
    if not isinstance(given, dict):
        return given
    return {name: _long_form(name, each) for name, each in given.items() if each is not False and each != "off"}


def _long_form(name: str, given: Any) -> Any:
    if given == _DEFAULT and name not in DEFAULTS:
        raise ValueError(f"{name} is no default field ({', '.join(DEFAULTS)}); list its values: {name}: [one, other]")
    ask, values = DEFAULTS.get(name, (f"What is the {str(name).replace('_', ' ')}?", ()))
    if given == _DEFAULT:
        return {"ask": ask, "values": list(values)}
    if isinstance(given, list):
        return {"ask": ask, "values": given}
    return {"ask": ask} | given if isinstance(given, dict) else given


Fields = Annotated[dict[Annotated[str, column_name("field")], CaptionField], BeforeValidator(_long_forms)]


# ----------------------------------------------------------------------------------------------------------------------


class Role(_Section):
    """Which model plays a role. What is left out is the profile's. Short forms: a name, `off`, or a path to weights."""

    implementation: Annotated[str | None, Off] = None
    """A name from `clipmill models list`, or `off`."""
    weights: str | None = None
    """A file or folder that replaces the published weights; for `transcript` also a hub name."""
    revision: str | None = None
    """Branch, tag or commit of a hub repository."""
    batch: PositiveInt | None = None
    """Batch size; halved when the GPU runs out of memory."""


ChatRole = Literal["caption_spatial", "caption_temporal", "caption_short", "caption_long", "caption_merge"]
_URL = re.compile(r"https?://[^\s/@]+(/[^\s?#]*)?")


class Chat(_Section):
    """A model behind the chat API of vLLM, SGLang, Ollama, llama.cpp or a hosted service. `roles` says which captions
    it writes: `{caption_short: chat, caption_long: chat}`."""

    base_url: str | list[str]
    """The address of a server or a load balancer, including /v1; or a list of servers with the same model."""
    model: str = Field(min_length=1)
    """The model's name on the server."""
    key: Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")] | None = None
    """The environment variable that holds the key; never the key itself."""
    prompts: dict[ChatRole, Annotated[str, Field(min_length=1)]] = Field(default_factory=dict)
    """Replaces a role's prompt with a preset (`picture`, `motion`, `short`, `long`, `merge`) or your own text."""
    frames: int = Field(default=8, ge=1)
    """Frames per clip, evenly spaced. Servers have their own limit."""
    size: int = Field(default=448, ge=32)
    """Short side of a frame in pixels."""
    video: bool = False
    """Send clips as they are (`video_url`), so that the server chooses the frames: vLLM and SGLang can."""
    tokens: int = Field(default=400, ge=1)
    """Maximum tokens per answer."""
    temperature: float = Field(default=0.0, ge=0)
    """Sampling temperature."""
    requests: Literal["auto"] | PositiveInt = "auto"
    """Limit on a caption actor's concurrent requests. Up to it, the actor sends more while the throughput rises.
    `auto`: 256."""
    timeout: Seconds = 300.0
    """Time limit for one request."""
    extra: dict[str, Any] = Field(default_factory=dict)
    """More keys of the request body; null removes one. For reasoning models of OpenAI:
    {max_tokens: null, temperature: null, max_completion_tokens: 4000}."""

    @field_validator("base_url", mode="before")
    @classmethod
    def _are_addresses(cls, given: Any) -> Any:
        urls = given if isinstance(given, list) and given else [given]
        if not all(isinstance(url, str) and _URL.fullmatch(url) for url in urls):
            raise ValueError("write an address such as http://HOST:8000/v1, without a password, or a list of them")
        return given

    @property
    def urls(self) -> list[str]:
        given = [self.base_url] if isinstance(self.base_url, str) else self.base_url
        return list(dict.fromkeys(url.rstrip("/") for url in given))

    def key_pairs(self) -> set[str]:
        return chat_keys.pairs(self.key, self.urls)

    def _why_no_key(self) -> str | None:
        if self.key is None:
            return None
        if refusal := chat_keys.refusal(self.key, self.urls):
            return refusal
        if not os.environ.get(self.key):
            return f"the environment has no variable {self.key}; export it, or correct the name"
        return None

    def chosen(self, choice: Choice, **kind: Any) -> Choice:
        """The choice of `chat` for a role with all that it needs to know. `kind`: keywords of its `Question`."""
        from curation.scorers.captions import asking, chat, chat_api
        from curation.scorers.captions import asking as prompts

        no_key = self._why_no_key()
        server = chat_api.ChatServer(
            base_url=self.urls[0],
            replicas=tuple(self.urls[1:]),
            model=self.model,
            key=os.environ[self.key] if self.key and not no_key else None,
            no_key=no_key,
            requests=chat.MOST_REQUESTS if self.requests == "auto" else self.requests,
            timeout_s=self.timeout,
            extra=self.extra,
        )
        question = asking.Question(
            prompt=prompts.prompt(choice.role, self.prompts.get(choice.role)),  # type: ignore[call-overload]
            frames=1 if choice.role == "caption_spatial" else self.frames,
            size_px=self.size,
            video=self.video and choice.role != "caption_spatial",
            tokens=self.tokens,
            temperature=self.temperature,
            **kind,
        )
        return chat.chosen(choice, server, question)


class _Captioner(_Section):
    """Settings of the vision-language model that runs in the job's own workers. Unset keys are the model's defaults."""

    model: Annotated[str, Field(min_length=1)] | None = None
    """Hub name (owner/name) or folder of any image-text-to-text model; replaces the profile's."""
    revision: str = "main"
    """Branch, tag or commit of `model`."""
    prompts: dict[ChatRole, Annotated[str, Field(min_length=1)]] = Field(default_factory=dict)
    """As in `models.chat`."""
    frames: PositiveInt | None = None
    """Frames per clip. By default 8, or 3 for `smolvlm2_500m`."""
    size: Annotated[int, Field(ge=32)] | None = None
    """Short side of a frame in pixels. By default 448, or 512 for `smolvlm2_500m`."""
    tokens: PositiveInt | None = None
    """Maximum tokens per answer. By default 64, or 256 for `caption_long`."""
    int8: bool = True
    """Quantize SmolVLM models on x86 CPUs."""

    def chosen(self, choice: Choice) -> Choice:
        """A role's choice with these settings."""
        options = self.model_dump(include={"frames", "size", "tokens", "int8"}, exclude_none=True)
        if prompt := self.prompts.get(choice.role):  # type: ignore[call-overload]
            options |= {"prompt": prompt, "min_probability": 0.0}  # the limit was chosen for the model's own prompt
        if self.model is None:
            return replace(choice, options=options)
        generic = IMPLEMENTATIONS[choice.role]["transformers"]
        weights: Weights = LocalWeights(self.model, generic.local_files)
        if is_hub_name(self.model):
            weights = HubWeights(self.model, VLM_FILES, None, "see its model card", self.revision)
            generic = replace(generic, name=self.model)
        return Choice(generic, (weights,), choice.batch, options)


class Models(_Section):
    profile: Annotated[Literal["off", "offline", "small", "large", "paper"], Off] = "off"
    """`small`: every role of the paper, on a CPU. `large`: current models, for a GPU. `paper`: the paper's own.
    `offline`: scores without captions. Or `off`. See `clipmill models list`."""
    roles: dict[str, Role] = Field(default_factory=dict)
    """Replaces the profile's model of a role. Short forms: an implementation, `off`, or a path to weights."""
    chat: Chat | None = None
    """The OpenAI-compatible server of roles that are set to `chat`."""
    captioner: _Captioner | None = None
    """The in-process captioner's model and settings."""
    fields: Fields = Field(default_factory=dict)
    """Columns whose value the captioner picks. Give each `default`, a list of values, or `{ask, values}`.
    `fields: default` turns on all built-in ones."""
    read_once: bool | None = None
    """Show frames as a video where the model takes one, and send a clip's questions in one request. By default true,
    except in a dataset whose captions were made without it."""
    near_duplicates: bool = True
    """Find near-duplicate clips (deduplication), by their fingerprints and any embeddings."""

    @field_validator("roles", mode="before")
    @classmethod
    def _short(cls, value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        return {role: _role(str(role), given) for role, given in value.items()}

    @model_validator(mode="after")
    def _known(self) -> Self:
        if "text" in self.roles:
            raise ValueError("roles.text: the text detector is chosen by scores.text")
        self.choices()
        return self

    def choices(self) -> dict[str, Choice]:
        """The model of every role that is on; `notes` says why others are off."""
        found = self._chosen()
        if not ("caption_spatial" in found or "caption_temporal" in found):  # what is merged
            found.pop("caption_merge", None)
        return found

    def named(self) -> dict[str, str | None]:
        """The implementation that `roles` names for each of its roles."""
        named = {role: each.implementation for role, each in self.roles.items()}
        if self.roles.get("flow", Role()).weights and PROFILES.get(self.profile, {}).get("flow") == "dis":
            named["flow"] = named["flow"] or "rife"  # `dis` has no weights, so a path alone is the retired model's
        return named

    def _chosen(self) -> dict[str, Choice]:
        given = {role: each.model_dump(exclude_none=True) for role, each in self.roles.items()}
        for role, name in self.named().items():
            if retired := retired_implementation(role, name):
                given[role] = {"implementation": retired.replacement}
        try:
            found = choose(self.profile, given)
        except ValueError as error:
            raise ValueError(f"roles: {error}") from None
        found.pop("text", None)
        local = {role: choice for role, choice in found.items() if choice.implementation.loads == LOCAL_CAPTIONER}
        # Who turns captions off to finish a job need not delete the captioner's settings.
        captions_are_off = any(self.roles[role].implementation == "off" for role in self.roles if "caption" in role)
        if self.captioner is not None:
            if not local and not captions_are_off:
                raise ValueError("captioner: no role uses it; add e.g. roles: {caption_short: transformers}")
            found |= {role: self.captioner.chosen(choice) for role, choice in local.items()}
        for role in local:
            found[role] = self._reading_once(found[role])
            if not found[role].weights:
                raise ValueError(f"roles.{role}: transformers needs models.captioner.model, a hub name or a folder")
        served = {role: choice for role, choice in found.items() if choice.implementation.name == "chat"}
        if served and self.chat is None:
            raise ValueError(f"roles.{next(iter(served))}: chat needs models.chat with base_url and model")
        if self.chat is not None:
            if not served and not captions_are_off and not self.fields:
                raise ValueError("chat: no role uses it; add e.g. roles: {caption_short: chat, caption_long: chat}")
            for role, choice in served.items():
                is_of_clip = role not in ("caption_spatial", "caption_merge")
                found[role] = self.chat.chosen(choice, read_once=is_of_clip and self.read_once is not False)
        return found

    def _reading_once(self, choice: Choice) -> Choice:
        """SmolVLM2 takes no video, so its captions keep their name."""
        if self.read_once is False or choice.implementation.name.startswith("smolvlm2_500m"):
            return choice
        return replace(choice, options={**choice.options, "read_once": True})

    def notes(self) -> list[str]:
        """What a person who asked for a profile may expect and does not get, one line each."""
        if self.profile in ("off", "large"):  # whose short and long captions stand for the paper's three
            return []
        lines = [
            f"models: {role} is off: {reason}"
            for role, reason in NO_MODEL[self.profile].items()
            if role not in self.roles and role in PROFILES["paper"]
        ]
        if "caption_merge" in self._chosen() and "caption_merge" not in self.choices():
            lines.append("models: caption_merge is off: there are no captions to merge")
        return lines


def _role(role: str, given: Any) -> Any:
    """The long form of a role: `off`, the name of an implementation, or else a path."""
    if given is False:
        return {"implementation": "off"}
    if not isinstance(given, str):
        return given
    looks_like_a_path = "/" in given or "\\" in given or Path(given).exists()
    if given in IMPLEMENTATIONS.get(role, {}) or given == "off" or not looks_like_a_path:
        return {"implementation": given}
    return {"weights": given}
