"""The one rule that says what a clip gets of the choices that were made about its video.

1. A choice is made on a clip's frames, and replaces earlier choices of the same field on these frames.
2. It holds for any clip that shares at least half of the shorter of the two. A drop holds for any that shares a frame,
   and a yes for a concept for any that has all of its remaining frames.
3. Where several hold, a drop wins, as does a yes for a concept, and else the earliest in the video.
4. A merged dataset has the choices of its parts, on the frames where it has made none of its own.

Time spans of a list can overlap. So that their clips can differ, a choice on exactly a clip's frames hides the others.
A transcript is not chosen whole: a clip gets the words that are spoken in its frames.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from curation.scorers.transcript.writing import EDITED, words_between
from pipelines.catalog.rows.journal import CONCEPT, TRANSCRIPT, YES

# ----------------------------------------------------------------------------------------------------------------------
# Ranges of a video's frames, named by their timestamps, which are the same however the video is cut.


class Span(NamedTuple):
    """The frames whose pts is in [start, end)."""

    start: int
    end: int

    @property
    def length(self) -> int:
        return self.end - self.start

    def common(self, other: Span) -> Span:
        """Return the frames that both have. Its length is not positive if there are none."""
        return Span(max(self.start, other.start), min(self.end, other.end))

    def overlaps(self, other: Span) -> bool:
        return self.start < other.end and other.start < self.end


def united(spans: Iterable[Span]) -> list[Span]:
    """Return the same frames as the fewest spans, in order."""
    found: list[Span] = []
    for span in sorted(each for each in spans if each.length > 0):
        if found and span.start <= found[-1].end:
            found[-1] = Span(found[-1].start, max(found[-1].end, span.end))
        else:
            found.append(span)
    return found


def without(spans: Iterable[Span], removed: Iterable[Span]) -> list[Span]:
    """Return what is left of each span when these frames are taken out."""
    left = list(spans)
    for gap in united(removed):
        pieces = []
        for span in left:
            pieces += [span.common(Span(span.start, gap.start)), span.common(Span(gap.end, span.end))]
        left = [piece for piece in pieces if piece.length > 0]
    return left


# ----------------------------------------------------------------------------------------------------------------------

DECISION, SET, COLUMN = "decision:", "set:", "column:"
"""Prefixes of fields, before a name. The other fields are those of the journal."""
DROP = "drop"
OWN_CLIP_ONLY = "own"
"""The value of a cut that is missing from one stored clip, while an overlapping one has it."""

Row = Mapping[str, Any]


@dataclass(frozen=True)
class PlacedClip:
    """A clip's place in its video.

    Attributes:
        stored: the rows of the stored clips that it has frames of. There are none for a clip that is gone.
    """

    clip_id: str
    span: Span
    stored: Sequence[Row] = field(default=(), compare=False)


class Choice(NamedTuple):
    """A field's value for some frames. A value of None says that they have none, whatever other choices say.

    Attributes:
        span: the frames of `made_on` that no later choice has replaced.
        words: of a transcript, the recognised words with their times, in pts from the start of `made_on`.
    """

    span: Span
    value: str | None
    made_on: Span
    clip_id: str
    words: Sequence[Row] = ()


class Conflict(NamedTuple):
    """Different values of a field have met in a clip."""

    field: str
    clip_id: str

    def __str__(self) -> str:
        if self.field.startswith(DECISION):
            return f"the choice of clip {self.clip_id} in decision {self.field.removeprefix(DECISION)}"
        return f"{self.field.replace(':', ' ')} of clip {self.clip_id}"


@dataclass
class VideoChoices:
    """All that was decided about one video, also about frames that no clip has now.

    Attributes:
        choices: by field.
        cuts: the trims, splits and joins by their kind, the latest last. An empty value makes one, None takes it back.
        parts: in a merged dataset, what each part said at the last merge.
    """

    choices: dict[str, list[Choice]] = field(default_factory=dict)
    cuts: dict[str, list[Choice]] = field(default_factory=dict)
    parts: list[VideoChoices] = field(default_factory=list)

    def __bool__(self) -> bool:
        return any(self.choices.values()) or bool(self.cuts) or any(self.parts)

    def fields(self) -> set[str]:
        return set(self.choices).union(*(part.fields() for part in self.parts))

    def value(self, name: str, clip: PlacedClip) -> str | None:
        """Return what the rule gives this clip."""
        if name == TRANSCRIPT:
            return _transcript(self.meeting(name, clip), clip)
        values = self.candidates(name, clip)
        if name.startswith(DECISION) and DROP in values:
            return DROP
        if name.startswith(CONCEPT) and YES in values:  # a clip shows what a part of it shows
            return YES
        return values[0] if values else None

    def candidates(self, name: str, clip: PlacedClip) -> list[str]:
        """Return the values that hold for this clip, in the order in which they count."""
        return [each.value for each in self.meeting(name, clip) if each.value is not None and _holds(name, each, clip)]

    def meeting(self, name: str, clip: PlacedClip) -> list[Choice]:
        """Return the choices that share a frame with this clip: its dataset's own, and then those of the parts."""
        own = sorted((each for each in self.choices.get(name, ()) if each.span.overlaps(clip.span)), key=_start)
        exact = [each for each in own if each.span == clip.span]
        own = [each for each in exact if each.clip_id == clip.clip_id] or exact or own
        inherited = [each for part in self.parts for each in part.meeting(name, clip)]
        inherited = cut_out(inherited, [each.span for each in own])
        return own + [each for each in inherited if each.span.overlaps(clip.span)]

    def chosen(self, name: str, value: str | None = None) -> list[Span]:
        """Return the frames that have this value, by default any."""
        own = self.choices.get(name, ())
        inherited = without((span for part in self.parts for span in part.chosen(name, value)), (c.span for c in own))
        return united([*inherited, *(c.span for c in own if c.value is not None and value in (None, c.value))])

    def withdraw(self, name: str, spans: Sequence[Span], spared: Collection[PlacedClip] = ()) -> None:
        """Take the dataset's own choices off these frames, except those that were made on the `spared` clips."""
        own = self.choices.get(name, ())
        staying = [each for each in own if PlacedClip(each.clip_id, each.span) in spared]
        others = [each for each in own if PlacedClip(each.clip_id, each.span) not in spared]
        self.choices[name] = staying + cut_out(others, spans)

    def take_in(self, name: str, values: Mapping[PlacedClip, str | None], restated: Collection[str] = ()) -> None:
        """Make the choices that give these clips these values.

        Args:
            restated: ids of clips whose value a person has set, which may be the one that they had before.
        """

        def differing() -> list[PlacedClip]:
            return [clip for clip, value in values.items() if self.value(name, clip) != value]

        changed = {*differing(), *(clip for clip in values if clip.clip_id in restated)}
        if not changed:
            return
        self.withdraw(name, [clip.span for clip in changed], spared=values.keys() - changed)
        chosen = [clip for clip in values if clip in changed and values[clip] is not None]
        # A clip can still differ because of the parts' choices, or those of a clip that overlaps it.
        while chosen := chosen or differing():
            self.withdraw(name, [clip.span for clip in chosen], spared=values.keys() - set(chosen))
            self.choices[name] += [_choice(name, clip, values[clip]) for clip in chosen]
            chosen = []

    def cuts_in(self, kind: str, clip_id: str, within: Span) -> list[Span]:
        """Return where a stored clip is trimmed, split or joined."""
        spans = [span for part in self.parts for span in part.cuts_in(kind, clip_id, within)]
        for cut in self.cuts.get(kind, ()):
            if cut.value == "":
                spans.append(cut.span.common(within))
            elif cut.value is None or cut.clip_id == clip_id:
                spans = without(spans, [cut.span])
        return united(spans)


def cut_out(choices: Iterable[Choice], spans: Sequence[Span]) -> list[Choice]:
    """Return the choices without these frames."""
    return [each._replace(span=piece) for each in choices for piece in without([each.span], spans)]


def _start(choice: Choice) -> int:
    return choice.span.start


def _holds(name: str, choice: Choice, clip: PlacedClip) -> bool:
    if name.startswith(DECISION) and choice.value == DROP:
        return True
    shared = choice.span.common(clip.span).length
    if name.startswith(CONCEPT) and choice.value == YES and shared == choice.span.length:
        return True
    return 2 * shared >= min(choice.made_on.length, clip.span.length)


def _choice(name: str, clip: PlacedClip, value: str | None) -> Choice:
    words = list(_timed_words(clip)) if name == TRANSCRIPT else []
    return Choice(clip.span, value, clip.span, clip.clip_id, words)


def _timed_words(clip: PlacedClip) -> Iterable[Row]:
    for row in clip.stored:
        offset = row["start_pts"] - clip.span.start
        for word in row["transcript_words"] or ():
            start, end = (offset + word[edge] / row["time_base"] for edge in ("start_s", "end_s"))
            if 0 <= (start + end) / 2 < clip.span.length:
                yield {"word": word["word"], "start_s": start, "end_s": end}


def _transcript(choices: Sequence[Choice], clip: PlacedClip) -> str | None:
    """Frames that no edit has covered keep their recognised words."""
    edited = sorted((each for each in choices if each.value is not None), key=_start)
    if not edited:
        return None
    if edited[0].span == edited[0].made_on == clip.span:
        return edited[0].value
    pieces, done = [], clip.span.start
    for each in edited:
        span = each.span.common(Span(done, clip.span.end))
        row = {EDITED: each.value, "transcript_words": each.words, "duration_s": each.made_on.length}
        pieces += _recognised(clip, Span(done, span.start))
        pieces.append(words_between(row, span.start - each.made_on.start, span.end - each.made_on.start))
        done = max(done, span.end)
    return " ".join(filter(None, pieces + _recognised(clip, Span(done, clip.span.end))))


def _recognised(clip: PlacedClip, span: Span) -> list[str]:
    return [words_between(row, *((pts - row["start_pts"]) * row["time_base"] for pts in span)) for row in clip.stored]
