"""Built-in scorers around models that the caller has loaded, for `curation._released.stages.run`."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, cast

import numpy as np

from curation.scorers.base import FrameModel
from curation.scorers.built_in import SCORERS
from curation.scorers.captions import caption_flaws
from curation.scorers.captions.captioners import Captioners
from curation.scoring.column import Column
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.loaded import Loaded
from curation.scoring.runner import Runner
from curation.scoring.scorer import SMALL_FRAMES, ClipInput, Context, Scorer

FLOW_FPS = SMALL_FRAMES.fps


class _Stages:
    def __init__(self, scorers: Sequence[Scorer], models: Mapping[Any, Any], stored: set[str], threads: int) -> None:
        self._stages = []
        for scorer in scorers:
            on = [each for each in scorer.columns if models.get(each.role) is not None]
            if on := [each for each in on if not each.made_of or stored.intersection(each.made_of)]:
                loaded = Loaded(scorer, on, Context(models={str(each.role): models[each.role] for each in on}))
                names = {each.column: models[each.role].name for each in on}
                self._stages.append(Runner(loaded.scorer, loaded, names, threads))
        self.models = {column: name for stage in self._stages for column, name in stage.models.items()}

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns of `models`."""
        for stage in self._stages:
            stage.run(clips)


class FlowStage(_Stages):
    """Fills in `motion_flow`, with a model of the role `flow`."""

    def __init__(self, motion: Any, *, threads: int = 1) -> None:
        super().__init__(SCORERS, {"flow": motion}, set(), threads)


class ImageStage(_Stages):
    """Scores of the first, middle and last frame, with models by role. `captions`: the kinds that the clips have."""

    def __init__(self, *, captions: Collection[str] = (), **models: Any) -> None:
        scorers, head = list(SCORERS), models.get("aesthetic")
        if head is not None and head.takes == "frames":
            scorers.append(FrameModel())
            scorers[-1].columns = (Column(head.score_name, "per_frame", role="frames"),)
            models["frames"] = models.pop("aesthetic")
        elif head is not None and models.get("similarity") is None:
            raise ValueError(f"{head.name} scores embeddings: it needs a similarity model")
        super().__init__(scorers, models, {f"caption_{kind}" for kind in captions}, 1)


class CaptionStage(Captioners):
    """Fills in `caption_*`."""

    def spent(self) -> dict[str, float]:
        """What servers have counted since the last call, by column of `schema.SOURCES`."""
        return self.take_usage()

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns of `models`, and `caption_flaw`."""
        given = [ClipInput(cast(np.ndarray, clip.frames), np.zeros(0), clip.data, clip.row) for clip in clips]
        names = {f"{column}_model": name for column, name in self.models.items()}
        for clip, row in zip(clips, self.captioned(given), strict=True):
            clip.row |= row | names | {"caption_flaw_model": caption_flaws.NAME}
