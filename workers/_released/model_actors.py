"""The scoring actor with the arguments that releases had for each stage. Jobs do not use these."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from curation.scorers.built_in import SCORERS
from curation.scoring.plan import Task, by_stage, plan
from curation.weights.registry import Choice
from workers.scoring import ScorerActor


def _tasks(stage: str, choices: Mapping[str, Choice], captions: Collection[str] = ()) -> list[Task]:
    return by_stage(plan(SCORERS, choices, stored=[f"caption_{kind}" for kind in captions])).get(stage, [])


class FlowActor(ScorerActor):
    def __init__(self, flow: Choice, key_frames: bool, device: str = "cpu", threads: int = 1) -> None:
        super().__init__(_tasks("flow", {"flow": flow}), (), key_frames, False, device, threads)


class CaptionActor(ScorerActor):
    def __init__(self, models: Mapping[str, Choice], key_frames: bool, device: str = "cpu", threads: int = 1) -> None:
        choices = {f"caption_{kind}": choice for kind, choice in models.items()}
        super().__init__(_tasks("captions", choices, ["spatial"]), (), key_frames, False, device, threads)


class ImageActor(ScorerActor):
    def __init__(
        self,
        models: Mapping[str, Choice],
        captions: Collection[str],
        key_frames: bool,
        device: str = "cpu",
        threads: int = 1,
    ) -> None:
        super().__init__(_tasks("images", models, captions), (), key_frames, False, device, threads)


class TextActor(ScorerActor):
    def __init__(self, detector: Choice, batch: int, device: str = "cpu", threads: int = 1) -> None:
        super().__init__(_tasks("text", {"text": replace(detector, batch=batch)}), device=device, threads=threads)
