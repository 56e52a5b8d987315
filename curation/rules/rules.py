"""Rules as data: which clips a decision keeps, written per score in a few lines of YAML.

    rules:
      motion.coarse: {drop_lowest: 25%}
      text_area: {max: 0.07, frames: any}
      camera: {in: [static, horizontal]}
    on_error: drop

A clip is kept when no rule drops it. A rule names a score or any scalar column (`curation.rules.columns`):

- `min`, `max`, `range: [low, high]` are absolute and inclusive: a value equal to the bound is kept.
- `drop_lowest`, `drop_highest` are shares of the scored clips ("25%"); `verdicts.decide` says how ties fall.
- `in`, `not_in` are sets of labels, for the scores that are labels; one needs no list. `found` takes the names of sets
  of clips.
- `matches`, `not_matches` are patterns for a whole text, with `*` and `?`; case is ignored.
- `frames` is for scores with one value per frame and says how many frames must break the bound before the clip is
  dropped: `any` (the default), `all`, or `mean` to compare their mean.
- `by_hand: {keep: [CLIP_ID], drop: [CLIP_ID]}` stands above all other rules and gates: a person has chosen these clips.
  `reset: [CLIP_ID]` takes back choices that the saved decision has (`curation.rules.choices`).
- `copies`, `balance` and `validation_split` apply to the clips that pass the other rules
  (`curation.rules.sampling_rules`).
- `on_error` says where a clip goes that has no value for this score: `drop` or `keep`. Never is it given a number.

`crop: auto`, beside the rules or among them, judges clips by their clean rectangle and makes exports deliver it
(`curation.clips.delivery`). It brings the rule `crop_loss: {max: 0.4}`, unless there is one on `crop_loss`.
`overlays: mask`, in either place too, is short for `overlays: {mask: 20%}`, and implies `crop: auto`
(`curation.rules.repairs`).

`percentages_among`, in either place too, holds the filters of a preset or decision that these rules extend. Percentages
are then taken among the clips that those keep.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from difflib import get_close_matches
from fractions import Fraction
from itertools import combinations
from typing import Any, Literal, get_args

from curation.clips.delivery import MAX_LOSS
from curation.dataset import schema
from curation.lists.as_written import number, shown
from curation.lists.numbers import is_large_integer
from curation.rules.columns import BOOLEAN, BUILT_IN, Column, suggested
from curation.rules.repairs import MAX_AREA, OVERLAYS
from curation.rules.sampling_rules import BALANCE, COPIES, SPLIT, Balance, read_balance

Frames = Literal["any", "all", "mean"]
OnError = Literal["drop", "keep"]

DECISION_NAME = r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}"
"""What rules may be saved as: the name of files and folders."""
EXTENDS = "extends"
"""The key that names a decision or preset to start from. `pipelines.catalog.decisions.given_rules` follows it."""
AMONG = "percentages_among"
"""The key of `Rules.among`."""
NO_FILTERS = (schema.BY_HAND.name, BALANCE, SPLIT)
"""The rules that belong to one decision alone."""
_NUMERIC_KEYS = ("min", "max", "range", "drop_lowest", "drop_highest")
_LABEL_KEYS = ("in", "not_in", "matches", "not_matches")
RULE_KEYS = (*_NUMERIC_KEYS, *_LABEL_KEYS, "frames", "on_error")
_BESIDE_RULES = ("rules", "on_error", "description", "crop", OVERLAYS, AMONG)
NO_MASKS = ("drop", "off", False)
"""What `overlays` can say instead of `mask`. YAML reads off as false."""
_CHOICES = ("keep", "drop", "reset")
_SHARE = re.compile(r"\s*(\d{1,3}(?:\.\d{1,20})?)\s*%\s*")  # as many digits as `write_share` gives back
_LARGEST = (2 - 2**-23) * 2.0**127  # scores are float32, so bounds are compared as such


class RulesError(ValueError):
    """Rules that cannot be followed. The message names the key, what is wrong, and what would be right."""


@dataclass(frozen=True)
class Rule:
    """What one score must satisfy. `None` means that this side is not restricted."""

    score: str
    min: float | None = None
    max: float | None = None
    drop_lowest: Fraction | None = None  # share of the scored clips, 0 <= share < 1
    drop_highest: Fraction | None = None
    labels: tuple[str, ...] | None = None
    not_labels: tuple[str, ...] | None = None
    frames: Frames = "any"
    on_error: OnError = "drop"
    keep: tuple[str, ...] = ()  # clip ids, of `by_hand` alone
    drop: tuple[str, ...] = ()
    matches: tuple[str, ...] | None = None
    not_matches: tuple[str, ...] | None = None
    balance: Balance | None = None  # of `balance` alone
    fraction: Fraction | None = None  # of `validation_split` alone
    reset: tuple[str, ...] = ()  # clip ids, of `by_hand` alone; never in a saved decision
    videos: int | None = None  # of `validation_split` alone; it is resolved to a `fraction`, which is saved
    all_duplicates: bool = False  # of `validation_split` alone: `duplicates: all`
    mask: Fraction | None = None  # of `overlays` alone: how much of the image a mask may cover
    split_by: str | None = None  # of `validation_split` alone: videos with one value of this column share a side

    @property
    def has_percentage(self) -> bool:
        return self.drop_lowest is not None or self.drop_highest is not None

    def as_data(self) -> dict[str, Any]:
        """The rule as it is written in YAML; `parse_rule` of it gives the same rule."""
        data: dict[str, Any] = self.balance.as_data() if self.balance else {}
        if self.fraction is not None:
            data["fraction"] = write_share(self.fraction)
        if self.videos is not None:
            data["videos"] = self.videos
        if self.split_by:
            data["split_by"] = self.split_by
        if self.all_duplicates:
            data["duplicates"] = "all"
        if self.mask is not None:
            data["mask"] = write_share(self.mask)
        if self.score == COPIES:
            data["keep"] = "best"
        if self.min is not None:
            data["min"] = self.min
        if self.max is not None:
            data["max"] = self.max
        if self.drop_lowest is not None:
            data["drop_lowest"] = write_share(self.drop_lowest)
        if self.drop_highest is not None:
            data["drop_highest"] = write_share(self.drop_highest)
        if self.labels is not None:
            data["in"] = list(self.labels)
        if self.not_labels is not None:
            data["not_in"] = list(self.not_labels)
        if self.matches is not None:
            data["matches"] = list(self.matches)
        if self.not_matches is not None:
            data["not_matches"] = list(self.not_matches)
        if self.keep:
            data["keep"] = list(self.keep)
        if self.drop:
            data["drop"] = list(self.drop)
        if self.reset:
            data["reset"] = list(self.reset)
        if self.frames != "any":
            data["frames"] = self.frames
        data["on_error"] = self.on_error
        return data


@dataclass(frozen=True)
class Rules:
    """The rules of one decision, in the order in which the funnel charges drops to them."""

    rules: tuple[Rule, ...] = ()
    crop: bool = False  # `crop: auto`
    among: Rules | None = None  # percentages are of the clips that these keep; None: of all clips

    def __post_init__(self) -> None:
        if self.crop and not any(rule.score == "crop_loss" for rule in self.rules):
            object.__setattr__(self, "rules", (Rule("crop_loss", max=MAX_LOSS), *self.rules))
        among = self.among
        while among and self.percentages <= among.percentages:  # no percentage is taken among its clips
            among = among.among
        among = among and among.filters()
        object.__setattr__(self, "among", among if among and among.rules else None)

    @property
    def percentages(self) -> set[str]:
        """The scores of which a percentage is dropped."""
        return {rule.score for rule in self.rules if rule.has_percentage}

    @property
    def scores(self) -> set[str]:
        """The scores that these rules read, with those of `among`."""
        own = {rule.score for rule in self.rules}
        return own | self.among.scores if self.among else own

    def on(self, score: str) -> Rule | None:
        """Return the rule on this score, if there is one."""
        return next((rule for rule in self.rules if rule.score == score), None)

    def without(self, *scores: str) -> Rules:
        """Return the other rules."""
        return replace(self, rules=tuple(rule for rule in self.rules if rule.score not in scores))

    def filters(self) -> Rules:
        """Return the rules without manual choices, balancing and the split."""
        return self.without(*NO_FILTERS)

    def among_for(self, score: str) -> Rules | None:
        """Return the rules that keep the clips among which a percentage of this score is taken; None for all clips.

        One that is inherited, or replaces an inherited one, is taken among the same clips as in the extended rules.
        """
        among = self.among
        while among and score in among.percentages:
            among = among.among
        return among

    def as_data(self) -> dict[str, Any]:
        return {"rules": {rule.score: rule.as_data() for rule in self.rules}} | self._beside_rules()

    def as_short_data(self) -> dict[str, Any]:
        """Return the same in one mapping, without the default `on_error`."""
        data = self.as_data()["rules"]
        for rule in data.values():
            if rule["on_error"] == "drop":
                del rule["on_error"]
        return dict(data | self._beside_rules())

    def _beside_rules(self) -> dict[str, Any]:
        data: dict[str, Any] = {"crop": "auto"} if self.crop else {}
        if self.among:
            data[AMONG] = self.among.as_short_data()
        return data


def read_share(text: Any, where: str) -> Fraction:
    """'12.5%' as the exact fraction 1/8. Raises RulesError for anything but a percentage from 0 % to below 100 %."""
    match = _SHARE.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        raise RulesError(f"{where}: {shown(text)} is not a percentage; write it like 25%")
    share = Fraction(match.group(1)) / 100
    if share >= 1:
        raise RulesError(f"{where}: {text} would drop every clip; a percentage lies between 0% and 100%")
    return share


def write_share(share: Fraction) -> str:
    """The share as `read_share` reads it: all digits, no exponent."""
    percent = share * 100
    return f"{Decimal(percent.numerator) / percent.denominator:f}%"


def _number(value: Any, where: str) -> float:
    value = number(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or value != value or abs(value) == math.inf:
        raise RulesError(f"{where}: {shown(value)} is not a number")
    if abs(value) > _LARGEST:
        raise RulesError(f"{where}: the number is too large; scores go up to {_LARGEST:.2g}")
    return value if is_large_integer(value) else float(value)


def _labels(value: Any, where: str, known: Sequence[str] | None) -> tuple[str, ...]:
    """`known`: all labels there are; empty for any text, None for names of sets."""
    value = [value] if isinstance(value, str | bool) else value
    if known == BOOLEAN and isinstance(value, Sequence):
        value = [BOOLEAN[each] if isinstance(each, bool) else each for each in value]
    if not isinstance(value, Sequence) or not all(isinstance(item, str) for item in value):
        example = "dogs" if known is None else ", ".join(known[:2]) or '"a", "b"'
        raise RulesError(f"{where}: {shown(value)} is not a list of labels; write e.g. [{example}]")
    if not value:
        raise RulesError(f"{where}: the list of labels is empty")
    for label in value:
        if known is None and not re.fullmatch(DECISION_NAME, label):
            raise RulesError(f"{where}: {label!r} cannot name a set of clips")
        if known and label not in known:
            raise RulesError(f"{where}: there is no label {label!r}; there are {', '.join(known)}")
    return tuple(value)


def _by_hand(spec: Mapping[str, Any], where: str) -> Rule:
    chosen: dict[str, tuple[str, ...]] = {}
    for key, value in spec.items():
        if key not in (*_CHOICES, "on_error"):
            raise RulesError(f"{where}: unknown key {shown(key)}; known: keep, drop, reset")
        if key == "on_error":
            continue
        value = [value] if isinstance(value, str) else value
        if not isinstance(value, Sequence):
            raise RulesError(f"{where}.{key}: {shown(value)} is not a list of clip ids")
        if odd := [each for each in value if not isinstance(each, str) or not each]:
            way_out = "put one that looks like a number in quotes"
            raise RulesError(f"{where}.{key}: {shown(odd[0])} is not a clip id; {way_out}")
        chosen[key] = tuple(dict.fromkeys(value))
    for first, second in combinations(sorted(chosen, key=_CHOICES.index), 2):
        if both := set(chosen[first]) & set(chosen[second]):
            raise RulesError(f"{where}: clip {min(both)} is in both {first} and {second}")
    keep, drop, reset = (chosen.get(key, ()) for key in _CHOICES)
    return Rule(schema.BY_HAND.name, keep=keep, drop=drop, reset=reset)


def _balance(spec: Any, where: str) -> Rule:
    if not isinstance(spec, Mapping):
        raise RulesError(f"{where}: expected a mapping such as {{budget: 10 h}}, got {shown(spec)}")
    try:
        return Rule(BALANCE, balance=read_balance(spec))
    except ValueError as error:
        raise RulesError(f"{where}.{error}") from None


def parse_validation(amount: str, split_by: str | None = None) -> Rule:
    """Return the split for what a person has typed: `2` is two videos, and `2%` a percentage. Raises RulesError."""
    size = {"videos": int(amount)} if amount.isdecimal() else {"fraction": amount}
    return parse_rule(SPLIT, size | {"split_by": split_by})


def _split(spec: Any, where: str) -> Rule:
    optional = {"on_error", "duplicates", "split_by"}
    if not isinstance(spec, Mapping) or spec.keys() - optional not in ({"fraction"}, {"videos"}):
        raise RulesError(f"{where}: expected a mapping such as {{fraction: 5%}} or {{videos: 2}}, got {shown(spec)}")
    if spec.get("duplicates", "all") != "all":
        raise RulesError(f"{where}.duplicates: {shown(spec['duplicates'])}; write all, or leave it out")
    if not isinstance(spec.get("split_by"), str | None):
        raise RulesError(f"{where}.split_by: {shown(spec['split_by'])}; write the name of one column, such as supplier")
    split = Rule(SPLIT, all_duplicates="duplicates" in spec, split_by=spec.get("split_by"))
    if "videos" in spec:
        if type(spec["videos"]) is not int or spec["videos"] < 1:
            raise RulesError(f"{where}.videos: {shown(spec['videos'])}; write a whole number from 1")
        return replace(split, videos=spec["videos"])
    return replace(split, fraction=read_share(spec["fraction"], f"{where}.fraction"))


def _copies(spec: Any, where: str) -> Rule:
    if not isinstance(spec, Mapping) or spec.keys() - {"on_error"} != {"keep"} or spec["keep"] != "best":
        raise RulesError(f"{where}: expected {{keep: best}}, got {shown(spec)}; to keep all copies, leave the rule out")
    return Rule(COPIES)


def _overlays(spec: Any, where: str) -> Rule:
    spec = {"mask": MAX_AREA} if spec == "mask" else spec
    if not isinstance(spec, Mapping) or spec.keys() - {"on_error"} != {"mask"}:
        raise RulesError(f"{where}: {shown(spec)}; write mask, {{mask: 10%}} for another limit of its area, or drop")
    return Rule(OVERLAYS, mask=read_share(spec["mask"], f"{where}.mask"))


def _named(name: str, scores: Iterable[schema.Score]) -> schema.Score:
    known = BUILT_IN | {each.name: each for each in scores}
    if name in known:
        return known[name]
    near = "".join(f" (did you mean {each}?)" for each in get_close_matches(name, known, 1, 0.75))
    names = [key for key, each in known.items() if not isinstance(each, Column)]
    raise RulesError(
        f"rules: no score is called {name!r}{near}; known: {', '.join(names)}; "
        f"or any scalar column, such as {', '.join(suggested(known.values()))}"
    )


def parse_rule(name: str, spec: Any, *, on_error: OnError = "drop", scores: Iterable[schema.Score] = ()) -> Rule:
    """The rule for one score or column from its YAML mapping. Raises RulesError naming the key that is wrong.

    `scores`: what a rule may name besides the built-in scores and columns.
    """
    score = _named(name, scores)
    kind, where = score.kind, f"rules.{name}"
    if read := {BALANCE: _balance, SPLIT: _split, COPIES: _copies, OVERLAYS: _overlays}.get(name):
        return read(spec, where)
    if score.labels == BOOLEAN and isinstance(spec, bool):
        spec = {"in": spec}
    if not isinstance(spec, Mapping):
        raise RulesError(f"{where}: expected a mapping such as {{min: 0.1}}, got {shown(spec)}")
    if name == schema.BY_HAND.name:
        return _by_hand(spec, where)
    unknown = [key for key in spec if key not in RULE_KEYS]
    if unknown:
        raise RulesError(f"{where}: unknown key {shown(unknown[0])}; known: {', '.join(RULE_KEYS)}")
    unfit = [key for key in spec if (key in _NUMERIC_KEYS) == (kind == "label") and key not in ("frames", "on_error")]
    if unfit:
        right = ", ".join(_LABEL_KEYS if kind == "label" else _NUMERIC_KEYS)
        raise RulesError(f"{where}: {unfit[0]!r} does not fit a score that is a {kind}; use {right}")
    if "frames" in spec and kind != "per_frame":
        raise RulesError(f"{where}.frames: this score has one value per clip, not one per frame; leave `frames` out")
    frames = spec.get("frames", "any")
    if frames not in get_args(Frames):
        raise RulesError(f"{where}.frames: {shown(frames)}; write one of {', '.join(get_args(Frames))}")
    side = spec.get("on_error", on_error)
    if side not in get_args(OnError):
        raise RulesError(f"{where}.on_error: {shown(side)}; write drop or keep")

    low = _number(spec["min"], f"{where}.min") if "min" in spec else None
    high = _number(spec["max"], f"{where}.max") if "max" in spec else None
    if "range" in spec:
        span = spec["range"]
        if isinstance(span, str) or not isinstance(span, Sequence) or len(span) != 2:
            raise RulesError(f"{where}.range: {shown(span)} is not [low, high]")
        if low is not None or high is not None:
            raise RulesError(f"{where}: give either range, or min and max")
        low, high = _number(span[0], f"{where}.range[0]"), _number(span[1], f"{where}.range[1]")
    if low is not None and high is not None and low > high:
        lower, upper = (each if is_large_integer(each) else f"{each:g}" for each in (low, high))
        raise RulesError(f"{where}: the lower bound {lower} lies above the upper bound {upper}: nothing would be kept")
    lowest = read_share(spec["drop_lowest"], f"{where}.drop_lowest") if "drop_lowest" in spec else None
    highest = read_share(spec["drop_highest"], f"{where}.drop_highest") if "drop_highest" in spec else None
    if (lowest or 0) + (highest or 0) >= 1:
        raise RulesError(f"{where}: drop_lowest and drop_highest together would drop every clip")
    known = None if score is schema.FOUND else score.labels
    patterns = {key: _labels(spec[key], f"{where}.{key}", ()) for key in ("matches", "not_matches") if key in spec}
    if patterns and score is schema.FOUND:
        raise RulesError(f"{where}: sets of clips are named in full; use in, not_in")
    labels = _labels(spec["in"], f"{where}.in", known) if "in" in spec else None
    not_labels = _labels(spec["not_in"], f"{where}.not_in", known) if "not_in" in spec else None
    if labels and not_labels and set(labels) <= set(not_labels):
        raise RulesError(f"{where}: not_in drops every label of in: nothing would be kept")
    return Rule(
        score=name,
        min=low,
        max=high,
        drop_lowest=lowest,
        drop_highest=highest,
        labels=labels,
        not_labels=not_labels,
        frames=frames,
        on_error=side,
        matches=patterns.get("matches"),
        not_matches=patterns.get("not_matches"),
    )


def parse_rules(data: Any, *, scores: Iterable[schema.Score] = ()) -> Rules:
    """Rules from their YAML data: either `{rules: {...}, on_error: ...}` or the mapping of scores itself.

    A saved decision (decisions/NAME.yaml) has its rules in it, as they were given. A score with nothing after it has no
    rule. `scores`: as for `parse_rule`.

    Raises RulesError naming the key, what is wrong with it, and the known scores for an unknown one.
    """
    if data is None:
        return Rules()
    if isinstance(data, Rules):
        return data
    if is_decision(data):
        recorded = {"crop": data.get("crop"), AMONG: data.get(AMONG)}
        data = {score: entry["rule"] for score, entry in data["rules"].items()} | recorded
        manual = data.get(schema.BY_HAND.name)
        if isinstance(manual, Mapping) and not (manual.get("keep") or manual.get("drop")):
            del data[schema.BY_HAND.name]  # it has no choices, which is no request to discard those of another one
    if not isinstance(data, Mapping):
        raise RulesError(f"rules: expected a mapping of scores to rules, got {shown(data)}")
    if EXTENDS in data:
        raise RulesError(f"{EXTENDS}: goes beside `rules` in a rules file; in a job spec, write decision.preset")
    on_error: OnError = "drop"
    crop, beside = data.get("crop"), {key: data[key] for key in (OVERLAYS, AMONG) if key in data}
    if "rules" in data or "on_error" in data:
        surplus = [key for key in data if key not in _BESIDE_RULES]
        if surplus:
            raise RulesError(f"unknown key {surplus[0]!r} beside `rules`; known: {', '.join(_BESIDE_RULES)}")
        given = data.get("on_error", "drop")
        if given not in get_args(OnError):
            raise RulesError(f"on_error: {shown(given)}; write drop or keep")
        on_error = given
        data = {} if data.get("rules") is None else data["rules"]
        if not isinstance(data, Mapping):
            raise RulesError(f"rules: expected a mapping of scores to rules, got {shown(data)}")
    given = {str(name): spec for name, spec in {**beside, **data}.items() if spec is not None}
    if given.get(OVERLAYS) in NO_MASKS:
        del given[OVERLAYS]
    scores, crop = tuple(scores), given.pop("crop", crop)
    if crop not in ("auto", "off", False, None):  # YAML reads off as false
        raise RulesError(f"crop: {shown(crop)}; write auto or off")
    among = _among(given.pop(AMONG, None), scores)
    if OVERLAYS in given:
        if crop in ("off", False):
            raise RulesError(f"{OVERLAYS}: masks are for what `crop: auto` cannot remove, and crop is off")
        crop = "auto"
    if crop == "auto" and "crop_loss" not in given:
        given = {"crop_loss": {"max": MAX_LOSS}} | given
    parsed = tuple(parse_rule(name, spec, on_error=on_error, scores=scores) for name, spec in given.items())
    return Rules(parsed, crop == "auto", among)


def _among(data: Any, scores: Iterable[schema.Score]) -> Rules | None:
    if data is None:
        return None
    try:
        return parse_rules(data, scores=scores)
    except RulesError as error:
        raise RulesError(f"{AMONG}: {error}") from None


def validation_fraction(decision: Mapping[str, Any]) -> float:
    """Return the fraction of videos that a decision holds out by their content; 0 if a column decides, or nothing."""
    split = decision["rules"].get(SPLIT)
    if split is None or "split_by" in split["rule"]:
        return 0.0
    return float(read_share(split["rule"]["fraction"], SPLIT))


def column_split(decision: Mapping[str, Any]) -> dict[str, Any]:
    """Return what an index of held-out shards says of a split by a column; nothing for any other decision."""
    rule = decision["rules"].get(SPLIT, {}).get("rule", {})
    if "split_by" not in rule:
        return {}
    return {"split_by": {"column": rule["split_by"], "fraction": float(read_share(rule["fraction"], SPLIT))}}


def is_decision(data: Any) -> bool:
    """Whether data is what a decision recorded: each rule beside what it resolved to."""
    rules = data.get("rules") if isinstance(data, Mapping) else None
    if not isinstance(rules, Mapping) or not {"clips", "seconds"} <= data.keys():
        return False
    return all(isinstance(entry, Mapping) and {"rule", "resolved"} <= entry.keys() for entry in rules.values())
