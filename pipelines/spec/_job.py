"""A whole job spec, and the checks that span its sections."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Literal, Self

import pyarrow as pa
import yaml
from pydantic import (
    AfterValidator,
    Field,
    PrivateAttr,
    model_validator,
)

from curation.dataset.entries import CAPTION, schema_of
from curation.dataset.schema import FOUND, merged_schema
from curation.fetch.passwords import hidden_in_spec
from curation.rules.columns import BUILT_IN, WITHOUT_COLUMN, filterable
from curation.rules.repairs import OVERLAYS
from curation.rules.rules import Rule, RulesError, parse_rules
from curation.rules.sampling_rules import COPIES
from curation.scorers import checks
from curation.scorers.built_in import SCORERS, built_in_scorers
from curation.scorers.captions import fields
from curation.scorers.captions.scorer import Captions
from curation.scorers.concepts.scorer import FRAMES, ROLE, Question, concept_column, prompt_for
from curation.scorers.motion.scorer import Motion
from curation.scorers.text.scorer import Text as TextScorer
from curation.scoring.column import Column, all_fields
from curation.scoring.plan import Task, columns_of, given_by, plan
from curation.scoring.scorer import INSPECT, Scorer
from curation.weights.implementations import CHECK_MODEL, IMPLEMENTATIONS, LOCAL_CAPTIONER, PROFILES, SEARCH_MODEL
from curation.weights.registry import Choice, choose
from curation.weights.retired import RETIRED, Replaced
from pipelines.spec._models import Models, Text, column_name
from pipelines.spec.sections import Clips, Cuts, Decision, Input, Resources, Scores, Shards, Workers, _Section

if TYPE_CHECKING:
    from curation.source import SourceSettings

# ----------------------------------------------------------------------------------------------------------------------
# The `concepts` section of a job spec.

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


# ----------------------------------------------------------------------------------------------------------------------


def _checked_reference(text: str) -> str:
    if not re.fullmatch(r"\w+(\.\w+)*(?<!\.py):\w+|\w[\w.-]*", text):
        raise ValueError(f"write module:name, e.g. my_scorers:brightness for my_scorers.py (got {text!r})")
    return text


class Spec(_Section):
    """A job. `input` and `output` may be given on the command line instead."""

    version: Literal[1, 2] = 2
    """Version of the spec format. Both mean the same; a resolved spec has 2, so that no older Clipmill runs it."""
    input: Input
    output: str = Field(default="clipmill-out", min_length=1)
    """Folder or URL of the dataset."""
    cuts: Cuts = Cuts()
    clips: Clips = Clips()
    scores: Scores = Scores()
    models: Models = Models()
    scorers: list[Annotated[str, AfterValidator(_checked_reference)]] = Field(default_factory=list)
    """Your own scorers, each as `module:name` or as the name of an entry point in the group `clipmill.scorers`."""
    concepts: dict[ConceptName, Concept] = Field(default_factory=dict)
    """Scores of what clips show, by name: `person: {text: a person}`. A dataset keeps those that it has."""
    gates: dict[str, dict[str, Any]] = Field(default_factory=dict)
    """Rules with absolute thresholds, by score or column. A clip that breaks one skips the later stages."""
    on_error: Literal["drop", "keep"] = "drop"
    """Whether to `drop` or `keep` a clip that has no value for a score in the rules."""
    decision: Decision = Decision()
    shards: Shards = Shards()
    resources: Resources = Resources()
    _custom: Mapping[str, Scorer] | None = PrivateAttr(None)
    """The code of `scorers`, once `pipelines.job.custom_scorers` has imported it."""
    _given: Mapping[str, str] | None = PrivateAttr(None)
    """Types of the captions and columns that the inputs give, once `pipelines.job._inputs` has read them."""

    @model_validator(mode="after")
    def _rules_work(self) -> Self:
        self.check_concepts()
        self.check_rules()
        return self

    def embedded_concepts(self) -> dict[str, Concept]:
        """The concepts that are computed from embeddings."""
        return {name: concept for name, concept in self.concepts.items() if not concept.ask}

    def question_scorers(self) -> list[Scorer]:
        """The scorers of the other concepts."""
        return [Question(name, concept.ask) for name, concept in self.concepts.items() if concept.ask]

    def asked_columns(self) -> list[Column]:
        """What the captioner gives besides captions: fields, and the concepts that are questions."""
        labels = [fields.field_column(name, each.ask, each.values) for name, each in self.models.fields.items()]
        return [*labels, *columns_of(self.question_scorers()).values()]

    def check_concepts(self) -> None:
        """Raises ValueError."""
        if both := self.concepts.keys() & self.models.fields:
            raise ValueError(f"models.fields.{min(both)}: a concept has this name; choose another")
        if (names := self.embedded_concepts()) and "similarity" not in self.choices():
            raise ValueError(
                f"concepts.{min(names)}: it needs embeddings; set models.roles.similarity to {SEARCH_MODEL}"
            )

    def check_rules(self) -> None:
        """Raises ValueError."""
        for rule in self.gate_rules():
            if rule.drop_lowest or rule.drop_highest:
                raise ValueError(
                    f"gates.{rule.score}: a gate needs an absolute bound; a percentage is known only at the end"
                )
            if rule.score in ("near_duplicate", "duplicate_of", *WITHOUT_COLUMN, *self.embedded_concepts()):
                raise ValueError(f"gates.{rule.score}: no stage comes after this score; use a rule of the decision")
            if off := self._why_never(rule.score):
                raise ValueError(f"gates.{rule.score}: {off}")
        for rule in self._parsed("decision", self.decision.rules):
            if rule.balance and rule.balance.content and (off := self.why_off("embedding")):
                raise ValueError(f"decision.rules.balance.content: {off}, so no clip has an embedding")
            if rule.balance and rule.balance.best and (off := self.why_off(rule.balance.best.partition(":")[0])):
                raise ValueError(f"decision.rules.balance.best: {off}, so no clip has this score")
            if rule.balance and rule.balance.by and (off := self.why_off(rule.balance.by)):
                raise ValueError(f"decision.rules.balance.by: {off}, so no clip has this column")
            if rule.balance and rule.balance.by:
                self._parsed("decision", {rule.balance.by: {}})  # the name must be known
            if off := self._why_never(rule.score):
                raise ValueError(f"decision.rules.{rule.score}: {off}, so no clip has this score")

    def _why_never(self, score: str) -> str | None:
        """`why_off`, but whether the checks are made is settled only when the job starts."""
        return None if score in checks.COLUMNS else self.why_off(score)

    def gate_rules(self) -> tuple[Rule, ...]:
        return self._parsed("gates", self.gates)

    def _parsed(self, key: str, rules: Mapping[str, Any]) -> tuple[Rule, ...]:
        """Without the rules on unknown names as long as a scorer or an input, which may give them, is not read."""
        has_extra = self._custom or self._given or self.concepts or self.models.fields
        custom = filterable(self.extra_schema()) if has_extra else ()
        known = {*BUILT_IN, *(each.name for each in custom)}
        if self.scorers_not_imported() or self._inputs_unread():
            rules = {name: rule for name, rule in rules.items() if name in known}
        try:
            return parse_rules({"rules": rules}, scores=custom).rules
        except RulesError as error:
            unread = self._given is None and "no score is called" in str(error)
            hint = "; if sidecars give it, name it in input.columns" * unread
            raise ValueError(f"{key}{'.' if key == 'decision' else ': '}{error}{hint}") from None

    def extra_schema(self) -> pa.Schema:
        columns = [*columns_of(self.imported_scorers.values()).values(), *self.asked_columns()]
        columns += [concept_column(name, concept.text) for name, concept in self.embedded_concepts().items()]
        return merged_schema([schema_of(self._given or {}), *(pa.schema(all_fields(column)) for column in columns)])

    def with_input_columns(self, types: Mapping[str, str]) -> Self:
        spec = self.model_copy()
        spec._given = types
        return spec

    @property
    def imported_scorers(self) -> Mapping[str, Scorer]:
        """The code of `scorers` by reference, as far as it has been imported."""
        return self._custom or {}

    @property
    def has_imported_scorers(self) -> bool:
        """Also where none of them was allowed to be imported."""
        return self._custom is not None

    def with_imported_scorers(self, scorers: Mapping[str, Scorer]) -> Self:
        spec = self.model_copy()
        spec._custom = scorers
        return spec

    def _inputs_unread(self) -> bool:
        return self._given is None and self.input.may_describe()

    def scorers_not_imported(self) -> list[str]:
        return [reference for reference in self.scorers if reference not in self.imported_scorers]

    def why_off(self, score: str) -> str | None:
        """What is off that would measure a score or column; None when the job measures it."""
        if score == FOUND.name:
            return "a set of clips needs an existing dataset; use this rule with `clipmill decide`"
        if score == OVERLAYS:
            return self.why_off("crop_area")
        if score == COPIES:
            return self.why_off("fingerprint") or self.why_off("near_duplicate")
        if score == "near_duplicate":
            compared = self.why_off("embedding") and self.why_off("fingerprint")
            return compared if self.models.near_duplicates else "models.near_duplicates is off"
        known, column = columns_of(SCORERS), _column_by_field().get(score.replace(".", "_"))
        if column is None or column.column in (on := given_by(self.scoring_tasks())):
            return None
        if column.role is None and not column.made_of:  # of the stage inspect
            return f"scores.motion is {self.scores.motion}"
        if column.role == checks.ROLE:
            return f"scores.checks is {self.scores.checks}"
        if column.role == "text":
            return f"scores.motion is {self.scores.motion}" if "text_area" in on else "scores.text is off"
        if column.made_of and not on.intersection(column.made_of):
            lacking = [each for each in column.made_of if each in known and not known[each].made_of]
            return f"models has no {' and no '.join(lacking)}"
        if other := self.choices().get(str(column.role)):
            return f"models.roles.{column.role} is {other.implementation.name}"
        return f"models has no {column.role}"

    def scoring_tasks(self) -> list[Task]:
        """The scorers that the job runs."""
        stored = {CAPTION} if self._inputs_unread() or CAPTION in (self._given or {}) else set()
        choices = self.choices()
        if "text" in choices:
            choices["text"] = replace(choices["text"], batch=self.scores.text.batch)
        motion = self.scores.motion != "off"
        built_in = built_in_scorers(
            paper_motion=self._has_paper_motion(),
            ocr="text" in choices,
            header_crop_limit=self.crop_limit() if self.shards.header_crop == "on" else None,
            text_stage=INSPECT if motion and self._inspects_text(choices) else "text",
            inspects_images=self._inspects_images(),
        )
        built_in = [each.asking(self.asked_columns()) if isinstance(each, Captions) else each for each in built_in]
        if self.scores.motion == "only":
            built_in = [each for each in built_in if each.stage != INSPECT or isinstance(each, Motion | TextScorer)]
        tasks = plan(built_in, choices, motion=motion, custom=list(self.imported_scorers.values()), stored=stored)
        if self.resources.inspect is None:
            tasks = [replace(task, in_reader=task.stage == INSPECT) for task in tasks]
        return [task for task in tasks if task.choices or not any(column.role for column in task.scorer.columns)]

    def _inspects_text(self, choices: Mapping[str, Choice]) -> bool:
        """Whether text detection needs no stage of its own: its model is the fast one, and it is given no actors."""
        text, is_fast = self.scores.text, "text" in choices and choices["text"].implementation.name == "fast"
        return is_fast and (text.cpus, text.actors) == (1, "auto") and text.gpus in ("auto", 0)

    def _inspects_images(self) -> bool:
        """Whether CLIP needs no stage of its own, where decoding the clips again would take longer than CLIP does."""
        is_for_checks = self.scores.checks == "on" and "similarity" not in self.models.choices()
        return is_for_checks and self.scores.motion == "coarse" and self.resources.images == Workers()

    def _has_paper_motion(self) -> bool:
        version = self.scores.versions.motion_coarse
        return version == 1 or (version == "auto" and self.models.profile == "paper")

    def named_models(self) -> dict[str, str | int | None]:
        """The models and the versions of scores that the spec names, by their keys."""
        roles = {f"models.roles.{role}": name for role, name in self.models.named().items()}
        versions = {f"scores.versions.{column}": version for column, version in self.scores.versions}
        return roles | versions

    def retired(self) -> list[Replaced]:
        """Those of them that are retired. Their replacements stand in for them, so that a stored job stays valid."""
        named = self.named_models()
        return [each for each in RETIRED if named.get(each.key) == each.name]

    def choices(self) -> dict[str, Choice]:
        """The model of every role that the job has on, the text detector included."""
        found = self.models.choices()
        if self.scores.checks == "on":
            if "similarity" not in {*found, *self.models.roles}:  # the embeddings are made anyway
                found |= choose("off", {"similarity": {"implementation": CHECK_MODEL.name}})
            found[checks.ROLE] = Choice(CHECK_MODEL, CHECK_MODEL.weights)
        for column, field in self.models.fields.items():
            prompt = fields.prompt_for(field.ask, field.values)
            found[fields.ROLE + column] = answering(self.models, prompt, tuple(field.values))
        for column, concept in self.concepts.items():
            if concept.ask:
                found[ROLE + column] = answering(self.models, prompt_for(concept.ask))
        name: str = self.scores.text.implementation
        if name == "auto":
            name = PROFILES.get(self.models.profile, {}).get("text", "fast")
        return found if name == "off" else choose("off", {"text": {"implementation": name}}) | found

    def notes(self) -> list[str]:
        """What a person who asked for this job may expect and does not get, one line each."""
        return self.models.notes()

    def crop_limit(self) -> float | None:
        """The largest `crop_loss` that the job's decision can keep; None if it does not crop."""
        asked = {name: rule for name, rule in self.decision.rules.items() if name in ("crop", "crop_loss")}
        parsed = parse_rules({"rules": asked, "crop": self.decision.crop})
        if not parsed.crop:
            return None
        (rule,) = parsed.rules
        return 1.0 if rule.max is None else rule.max  # a percentage is known only at the end

    def source_settings(self) -> SourceSettings:
        from curation.source import SourceSettings  # brings the decoders, which a spec alone does not need

        return SourceSettings(
            detector=self.cuts.detector,
            min_confidence=self.cuts.min_confidence,
            thresholds=tuple(self.cuts.thresholds),
            mode=self.clips.mode,
            min_s=self.clips.min,
            max_s=self.clips.max,
            audio_track=self.clips.audio_track,
            speech=self.choices().get("speech"),
            encodes_crops=self.crop_limit() is not None and self.shards.header_crop != "on",
            segment_bytes=self.resources.segment,
        )

    def with_input(self, **keys: Any) -> Self:
        """The spec with these keys of `input` replaced."""
        return self.model_copy(update={"input": self.input.model_copy(update=keys)})

    def with_checks(self, state: str) -> Self:
        """The spec with this value of `scores.checks`."""
        return self.model_copy(update={"scores": self.scores.model_copy(update={"checks": state})})

    def with_decision(self, **keys: Any) -> Self:
        """The spec with these keys of `decision` replaced."""
        return self.model_copy(update={"decision": self.decision.model_copy(update=keys)})

    def as_yaml(self, *, defaults: bool = True, passwords: bool = False) -> str:
        """The resolved spec: every default written out, or only the keys that were set.

        `passwords`: keep those of its URLs, which a dataset must not store.
        """
        data = self.model_dump(mode="json", exclude_unset=not defaults)
        data = data if passwords else hidden_in_spec(data)
        if defaults:
            data["version"] = 2
        text = yaml.safe_dump(data, sort_keys=False, allow_unicode=True)
        return text if "\x85" not in text else yaml.safe_dump(data, sort_keys=False)  # PyYAML reads it as a space


@cache
def _column_by_field() -> dict[str, Column]:
    """Return the first built-in column that writes each field."""
    columns = reversed(columns_of(SCORERS).values())
    return {field.name: column for column in columns for field in all_fields(column)}
