"""Built-in scorers around models that the caller has loaded, for `curation.scoring.stages.run`."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from curation.dataset.segment import FinishedClip
from curation.moved import former
from curation.scoring.built_in import built_in
from curation.scoring.column import NON_FINITE as NON_FINITE
from curation.scoring.column import Column
from curation.scoring.frame_model import FrameModel
from curation.scoring.loaded import Loaded
from curation.scoring.scorer import SMALL_FRAMES, Context, Scorer
from curation.scoring.scorer_stage import ScorerStage

FLOW_FPS = SMALL_FRAMES.fps


class _Stages:
    def __init__(self, scorers: Sequence[Scorer], models: Mapping[Any, Any], stored: set[str], threads: int) -> None:
        self._stages = []
        for scorer in scorers:
            on = [each for each in scorer.columns if models.get(each.role) is not None]
            if on := [each for each in on if not each.made_of or stored.intersection(each.made_of)]:
                loaded = Loaded(scorer, on, Context(models={str(each.role): models[each.role] for each in on}))
                names = {each.column: models[each.role].name for each in on}
                self._stages.append(ScorerStage(loaded, names, loaded.scorer.frames, threads=threads))
        self.models = {column: name for stage in self._stages for column, name in stage.models.items()}

    def apply(self, clips: Sequence[FinishedClip]) -> None:
        """Fill in the columns of `models`."""
        for stage in self._stages:
            stage.run(clips)


class FlowStage(_Stages):
    """Fills in `motion_flow`, with a model of the role `flow`."""

    def __init__(self, motion: Any, *, threads: int = 1) -> None:
        super().__init__(built_in(), {"flow": motion}, set(), threads)


class ImageStage(_Stages):
    """Scores of the first, middle and last frame, with models by role. `captions`: the kinds that the clips have."""

    def __init__(self, *, captions: Collection[str] = (), **models: Any) -> None:
        scorers, head = list(built_in()), models.get("aesthetic")
        if head is not None and head.takes == "frames":
            scorers.append(FrameModel())
            scorers[-1].columns = (Column(head.score_name, "per_frame", role="frames"),)
            models["frames"] = models.pop("aesthetic")
        elif head is not None and models.get("similarity") is None:
            raise ValueError(f"{head.name} scores embeddings: it needs a similarity model")
        super().__init__(scorers, models, {f"caption_{kind}" for kind in captions}, 1)


__getattr__ = former(__name__, "curation.scorers.captions.stage")
