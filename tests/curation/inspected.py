"""Cut and inspect videos in this process, as a job's reader does; and frames for scorers that are tried alone."""

import numpy as np

from curation.clips.frames import ClipFrames
from curation.dataset.segment import Segment
from curation.scorers.built_in import built_in_scorers
from curation.scorers.overlays.scorer import Overlays
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task, only
from curation.scoring.scorer import INSPECT, KEY_FRAMES
from curation.source import SourceSettings, SourceStage
from curation.video.frames import FilmFrames, fitted
from curation.video.views import keeping, usual_views
from workers.scoring import Inspector, ScorerActor


def inspector(*, overlays=False, columns=None, gates=(), crop_limit=None):
    """Without the text detector, and by default without the slow search for overlays."""
    scorers = [each for each in built_in_scorers(paper_motion=False) if each.stage == INSPECT]
    tasks = [Task(each, tuple(each.columns), {}) for each in scorers if overlays or not isinstance(each, Overlays)]
    return Inspector(tasks if columns is None else only(tasks, columns), gates, crop_limit)


class InspectingStage(SourceStage):
    """Takes the arguments of `inspector`."""

    def __init__(self, settings=None, **options):
        super().__init__(settings or SourceSettings(), is_inspected=True)
        self.inspect = ScorerActor(*inspector(**options)).apply

    def run_entries(self, *arguments):
        for part in super().run_entries(*arguments):
            if isinstance(part, Segment):
                self.inspect(part.clips)
            yield part


def inspected_again(clip, **options):
    """Return the clip as `clipmill score` inspects it: from its file and its evidence, without its earlier scores."""
    tasks = inspector(**options).tasks
    names = {field.name for task in tasks for column in task.columns for field in (*column.fields(), *column.beside)}
    again = FinishedClip({name: clip.row[name] for name in clip.row.keys() - names}, clip.data, b"", clip.evidence)
    ScorerActor(*inspector(**options)).apply([again])
    return again


def key_frames(clip):
    return ClipFrames(clip.data).rgb(None, KEY_FRAMES.short_side)[0]


def showing(row, key_frames, data=b""):
    """Return a clip with exactly these first, middle and last frames. Others are decoded from `data`."""
    clip = FinishedClip(row, data)
    if len(key_frames):
        clip.frames = _GivenKeyFrames(data, key_frames, row.get("duration_s", 1.0))
    return clip


class _GivenKeyFrames(ClipFrames):
    def __init__(self, data, key_frames, duration_s):
        super().__init__(data)
        self._given = np.stack(key_frames), np.linspace(0, duration_s, len(key_frames))

    def rough_key_frames(self, short_side):
        return self._given

    def rgb(self, fps, *arguments):
        return self._given if fps is None else super().rgb(fps, *arguments)


def small_frames(info, numbers, short_side):
    """Return these frames of a video as (N, H, W, 3) RGB."""
    video = FilmFrames(info)
    images = {number: video.shrunk(frame, fitted(info.display_size, short_side)) for number, frame in video.at(numbers)}
    return np.stack([images[number] for number in numbers])


def part_of_video(info, first, stop):
    """Return the decoded `ClipFrames` that a clip of these frames would have if all its packets were copied."""
    edges_s, video, views = np.append(info.times_s, info.duration_s)[first : stop + 1], FilmFrames(info), {}
    keep = keeping(video, usual_views(edges_s), views)
    for number, frame in video.at(range(first, stop)):
        keep(number - first, frame)
    frames = ClipFrames(b"")
    frames.edges_s, frames.numbers = edges_s - edges_s[0], np.array(list(views.get("sampled", ())), int)
    frames.sampled, frames.run = (np.array(list(views.get(name, {}).values())) for name in ("sampled", "run"))
    return frames
