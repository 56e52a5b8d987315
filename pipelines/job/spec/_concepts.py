"""The `concepts` section of a job spec."""

import re
from dataclasses import replace
from typing import Annotated, Self

from pydantic import AfterValidator, StringConstraints, model_validator

from curation.dataset.schema import CLIPS
from curation.decisions.columns import BUILT_IN, RESERVED
from curation.scorers.concepts.scorer import FRAMES, prompt_for
from curation.scoring.column import SCORED_ON
from curation.weights.implementations import IMPLEMENTATIONS, LOCAL_CAPTIONER
from curation.weights.registry import Choice
from pipelines.job.spec._models import Models
from pipelines.job.spec.sections import _Section

_CAPTIONERS = ("caption_temporal", "caption_short", "caption_long", "caption_spatial")
_DEFAULT_CAPTIONER = IMPLEMENTATIONS["caption_temporal"]["smolvlm2_500m"]
_Text = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1, max_length=1000)]


def _checked_name(name: str) -> str:
    if not re.fullmatch(r"[a-z][a-z0-9_]{0,62}", name) or name.endswith(("_error", "_model", SCORED_ON)):
        raise ValueError("a concept's name has lowercase letters, digits and _, and does not end in _error or _model")
    if name in {*CLIPS.names, *BUILT_IN, *RESERVED, "caption", "edited", "tag", "us", "source"}:
        raise ValueError(f"the name {name} is in use; choose another")
    return name


ConceptName = Annotated[str, AfterValidator(_checked_name)]


class Concept(_Section):
    """A score: the probability that a clip shows something. Without `text` and `ask`, its examples alone define it."""

    text: _Text | None = None
    """What the clips show, in words. It is compared with their embeddings."""
    ask: _Text | None = None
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


def answering(models: Models, question: str) -> Choice:
    """Return the job's captioner with the question as its prompt, or SmolVLM2 if no captioner follows prompts."""
    choices, prompt = models.choices(), prompt_for(question)
    for choice in filter(None, map(choices.get, _CAPTIONERS)):
        if models.chat and choice.implementation.name == "chat":
            asking = replace(choice, implementation=IMPLEMENTATIONS["caption_temporal"]["chat"])
            changes = {"prompts": {asking.role: prompt}, "frames": min(FRAMES, models.chat.frames), "video": False}
            return models.chat.model_copy(update=changes).chosen(asking)
        if choice.implementation.loads == LOCAL_CAPTIONER:
            break
    else:
        choice = Choice(_DEFAULT_CAPTIONER, _DEFAULT_CAPTIONER.weights)
    options = {"role": "caption_temporal", "prompt": prompt, "frames": FRAMES, "min_probability": 0.0}
    return replace(choice, options={**choice.options, **options})
