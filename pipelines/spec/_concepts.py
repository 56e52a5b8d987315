"""The `concepts` section of a job spec."""

from dataclasses import replace
from typing import Annotated, Any, Self

from pydantic import model_validator

from curation.scorers.concepts.scorer import FRAMES
from curation.weights.implementations import IMPLEMENTATIONS, LOCAL_CAPTIONER
from curation.weights.registry import Choice
from pipelines.spec._fields import Text, column_name
from pipelines.spec._models import Models
from pipelines.spec.sections import _Section

_CAPTIONERS = ("caption_temporal", "caption_short", "caption_long", "caption_spatial")
_DEFAULT_CAPTIONER = IMPLEMENTATIONS["caption_temporal"]["smolvlm2_500m"]
_SERVED = IMPLEMENTATIONS["caption_temporal"]["chat"]
ConceptName = Annotated[str, column_name("concept")]


class Concept(_Section):
    """A score: the probability that a clip shows something. Without `text` and `ask`, its examples alone define it."""

    text: Text | None = None
    """What the clips show, in words. It is compared with their embeddings."""
    ask: Text | None = None
    """A yes-or-no question for the captioner's vision-language model."""
    only_kept: bool = False
    """Ask only about the clips that the decision's other rules keep."""

    @model_validator(mode="after")
    def _one_kind(self) -> Self:
        if self.text and self.ask:
            raise ValueError("give either text or ask")
        if self.only_kept and not self.ask:
            raise ValueError("only_kept is for a question; text and examples cost almost nothing")
        return self


def answering(models: Models, prompt: str, values: tuple[str, ...] = ()) -> Choice:
    """Return the job's captioner with this prompt, or SmolVLM2 if no captioner follows prompts.

    It sees the frames that the captions are made of. `values`: those of a field; without any, the answer is yes or no.
    """
    choices, read_once = models.choices(), models.read_once is not False
    captioners = filter(None, map(choices.get, _CAPTIONERS))
    able = (each for each in captioners if each.implementation.name == "chat" or _is_local(each))
    fallback = _SERVED if models.chat and values else _DEFAULT_CAPTIONER
    choice = next(able, Choice(fallback, fallback.weights))
    kind: dict[str, Any] = {"values": values, "yes_or_no": not values}
    has_own_frames = not (read_once or values)  # as all questions had before 0.7
    if models.chat and not _is_local(choice):
        changes: dict[str, Any] = {"prompts": {_SERVED.role: prompt}}
        if has_own_frames:
            changes |= {"frames": min(FRAMES, models.chat.frames), "video": False}
        chat = models.chat.model_copy(update=changes)
        return chat.chosen(replace(choice, implementation=_SERVED), read_once=read_once, **kind)
    options = {"role": "caption_temporal", "prompt": prompt, "min_probability": 0.0, **kind}
    if has_own_frames:
        options["frames"] = FRAMES
    return replace(choice, options={**choice.options, **options})


def _is_local(choice: Choice) -> bool:
    return choice.implementation.loads == LOCAL_CAPTIONER
