"""The stages of a job: which gets which model."""

from collections import Counter
from typing import Any

import pytest

from pipelines.job.execution.work import on_sources
from pipelines.job.resources.demands import asked_pools
from pipelines.spec import parse_spec


def tasks_by_stage(spec):
    """What the actors between reader and writer are given to score."""
    tasks = spec.scoring_tasks()
    stages = on_sources(spec, tasks, "").stages(spec, asked_pools(spec, tasks))
    return [stage.arguments[0] for stage in stages[1:-1]]


@pytest.mark.parametrize("profile", ["offline", "paper"])
def test_every_model_is_loaded_in_one_stage(profile: str) -> None:
    spec = parse_spec({"input": {"uris": ["a.mp4"]}, "models": {"profile": profile}}, "test")
    stages = [[task for task in spec.scoring_tasks() if task.in_reader], *tasks_by_stage(spec)]
    loaded = Counter(role for tasks in stages for role in {c.role for t in tasks for c in t.choices.values()})
    assert loaded == dict.fromkeys(spec.choices(), 1)


@pytest.mark.parametrize(
    ("models", "stages"),
    [
        ({"profile": "paper"}, ["text", "flow", "captions", "images"]),
        ({"profile": "offline"}, ["flow", "images"]),
        ({"profile": "off", "roles": {"caption_spatial": "coca_vit_l14"}}, ["captions"]),
        ({"profile": "off"}, []),
    ],
)
def test_stages_that_are_on_in_their_order(models: dict[str, Any], stages: list[str]) -> None:
    spec = parse_spec({"input": {"uris": ["a.mp4"]}, "models": models}, "test")
    assert [tasks[0].stage for tasks in tasks_by_stage(spec)] == stages
