"""A choice about a whole video is one on all frames that it could have. So the rule gives it to later clips too.

The journal holds values by clip, which cannot take such a choice back. So each leaves a `Note` there.
"""

import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

from pipelines.choices.footage.record import parsed_choice
from pipelines.choices.footage.rule import Choice, VideoChoices, cut_out
from pipelines.choices.footage.spans import Span, without

_ALL_FRAMES = Span(-(2**62), 2**62)

ByField = dict[str, list[Choice]]


class Note(NamedTuple):
    """A video's own choices of some fields, before and after a change."""

    video: str
    before: ByField
    after: ByField

    @classmethod
    def parsed(cls, text: str) -> Self:
        video, *states = json.loads(text)
        return cls(video, *({name: [parsed_choice(*c) for c in each[name]] for name in each} for each in states))

    def undone(self, chosen: VideoChoices) -> ByField:
        """Return the choices without this change. Frames whose value was changed again since keep theirs."""
        restored = {}
        for name, before in self.before.items():
            now = chosen.choices.get(name, [])
            changed = _differing(now, self.after[name])
            restored[name] = cut_out(before, changed) + cut_out(now, without([_ALL_FRAMES], changed))
        return restored


def on_all_frames(values: Mapping[str, str | None], chosen: VideoChoices) -> ByField:
    """Return the choices that give every clip of a video these values, by field."""
    inherited = VideoChoices(parts=chosen.parts)
    return {
        name: [Choice(_ALL_FRAMES, value, _ALL_FRAMES, "")] if value is not None or inherited.chosen(name) else []
        for name, value in values.items()
    }


def _differing(first: Sequence[Choice], second: Sequence[Choice]) -> list[Span]:
    spans = []
    for value in {each.value for each in (*first, *second)} - {None}:
        ours, theirs = ([each.span for each in choices if each.value == value] for choices in (first, second))
        spans += without(ours, theirs) + without(theirs, ours)
    return spans
