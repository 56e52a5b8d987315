"""`models.fields` of a job spec, and the names that a job may give to columns."""

import re
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, StringConstraints, field_validator

from curation.dataset.schema import CLIPS
from curation.rules.columns import BUILT_IN, RESERVED
from curation.scorers.captions.fields import DEFAULTS
from curation.scoring.column import SCORED_ON
from pipelines.spec.sections import _Section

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
