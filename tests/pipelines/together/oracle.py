"""What a dataset must deliver, worked out frame by frame from the footage and the choices alone."""

from dataclasses import dataclass, field
from itertools import groupby, pairwise
from typing import NamedTuple


class Frames(NamedTuple):
    video: int
    start: int
    end: int

    def each(self):
        return [(self.video, frame) for frame in range(self.start, self.end)]


@dataclass
class Oracle:
    """`said` has (value, the clip that it was said of) by field, video and frame. `carried` is what the parts said."""

    sources: list[list[Frames]] = field(default_factory=list)  # the stored clips of each
    said: dict = field(default_factory=dict)
    carried: dict = field(default_factory=dict)
    removed: set = field(default_factory=set)

    def has(self, cut, video, frame):
        return self.said.get((cut, video, frame), self.carried.get((cut, video, frame), False))

    def clips(self):
        found = []
        for stored in (each for each in self.sources if each[0].video not in self.removed):
            video, seams, end = stored[0].video, [each.start for each in stored], None
            for frame in (each for each in range(seams[0], stored[-1].end) if not self.has("trim", video, each)):
                is_cut = not self.has("join", video, frame) if frame in seams else self.has("split", video, frame)
                start = frame if is_cut or end != frame else found.pop().start
                found.append(Frames(video, start, end := frame + 1))
        return sorted(found)

    def value(self, name, clip):
        values = []
        for is_own, layer in ((True, self.said), (False, self.carried)):
            keys = [(name, *frame) for frame in clip.each()]
            for choice, run in groupby(layer.get(key) if is_own == (key in self.said) else None for key in keys):
                if choice and choice[0] is not None:
                    shorter = min(len(clip.each()), len(choice[1].each()))
                    values += [choice[0]] if choice[0] == "drop" or 2 * len(list(run)) >= shorter else []
        return "drop" if "drop" in values else next(iter(values), None)

    def say(self, name, clip, value):
        for frame in clip.each():
            self.said.pop((name, *frame), None)
        if value is not None or self.value(name, clip) is not None:
            self.said |= {(name, *frame): (value, clip) for frame in clip.each()}

    def correct(self, old, new, values):
        """Replace some clips by others, which have these values by field and clip."""
        clips = [*(set(self.clips()) - set(old)), *new]
        for stored in (each for each in self.sources if each[0].video == new[0].video):
            inner_seams = [late.start for _, late in pairwise(stored)]
            for video, frame in Frames(*stored[0][:2], stored[-1].end).each():
                (here, before) = ({c for c in clips if (video, f) in c.each()} for f in (frame, frame - 1))
                cuts = {"trim": not here}
                if frame in inner_seams:
                    cuts["join"] = bool(here & before)
                elif frame != stored[0].start:
                    cuts["split"] = bool(here and before and here != before)
                self.said |= {(cut, video, frame): on for cut, on in cuts.items() if on != self.has(cut, video, frame)}
        for (name, clip), value in values.items():
            if value != self.value(name, clip):
                self.say(name, clip, value)

    def merge(self, parts):
        before, self.carried = self.carried, {}
        for part in parts:
            self.carried |= {key: choice for key, choice in part.said.items() if choice}
            self.removed |= part.removed
        self.sources = [stored for part in parts for stored in part.sources]
        for key, choice in self.carried.items():
            is_new_drop = key[0] == "choice" and choice[0] == "drop" and before.get(key, [None])[0] != "drop"
            if is_new_drop or key[0] == "stars":  # only the parts join this column
                self.said.pop(key, None)
