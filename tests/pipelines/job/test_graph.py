"""The stages of a job: which gets which model, and the entry points that releases had for running them."""

from collections import Counter
from typing import Any

import pytest

from curation.dataset.segment import Segment
from curation.scoring.finished_clip import FinishedClip
from curation.weights.registry import choose
from pipelines._released import graph, processes
from pipelines._released.pools import plan_pools
from pipelines._released.stages import scoring
from pipelines.spec import parse_spec
from tests.media import film_frames
from tests.pipelines.job.jobs import job, write_short_films
from workers.wire import message, messages, pack, unpack


@pytest.mark.parametrize("profile", ["offline", "paper"])
def test_every_model_is_loaded_in_one_stage(profile: str) -> None:
    spec = parse_spec({"input": {"uris": ["a.mp4"]}, "models": {"profile": profile}}, "test")
    stages = scoring(spec, plan_pools(spec, 16))
    loaded = Counter(
        role for _, (tasks, *_), _ in stages for role in {c.role for t in tasks for c in t.choices.values()}
    )
    assert loaded == dict.fromkeys(spec.choices(), 1)


@pytest.mark.parametrize(
    ("models", "stages"),
    [
        ({"profile": "paper"}, ["text", "flow", "captions", "images"]),
        ({"profile": "offline"}, ["text", "flow", "images"]),
        ({"profile": "off", "roles": {"caption_spatial": "coca_vit_l14"}}, ["text", "captions"]),
        ({"profile": "off"}, ["text"]),
    ],
)
def test_stages_that_are_on_in_their_order(models: dict[str, Any], stages: list[str]) -> None:
    spec = parse_spec({"input": {"uris": ["a.mp4"]}, "models": models}, "test")
    assert [tasks[0].stage for _, (tasks, *_), _ in scoring(spec, plan_pools(spec, 16))] == stages


@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
@pytest.mark.parametrize("way", ["processes", "graph", "ray_data"])
def test_the_entry_points_of_releases_curate_a_source(way, tmp_path):
    uris, out = [str(path) for path in write_short_films(tmp_path / "videos", 1).iterdir()], str(tmp_path / "out")
    spec = job(uris[0], out)
    arguments = uris, spec, plan_pools(spec, 2), out
    if way == "ray_data":
        kinds = [row["kind"] for row in graph.build(*arguments, None).take_all()]
    else:
        kinds = [
            kind for kind, _, _ in (graph.run(*arguments, None) if way == "graph" else processes.run(*arguments, 1))
        ]
    assert sorted(kinds) == ["receipt", "report"]
    assert len(list(tmp_path.glob("out/media/*.tar"))) == 1


def test_the_actors_of_releases_score_a_segment():
    from workers._released.model_actors import ImageActor, TextActor

    choices = choose("off", {"text": {"implementation": "ppocr"}, "aesthetic": {"implementation": "live_niqe"}})
    clip = FinishedClip({"duration_s": 1.0}, b"", b"", list(film_frames("bikes.mp4", 3)))
    block = message("segment", "x", {"source_id": "a", "index": 0}, pack(Segment("a", 0, [clip])))
    block = TextActor(choices.pop("text"), 4)(ImageActor(choices, [], True)(block))
    (scored,) = unpack("a", 0, messages(block)[0][3]).clips
    assert len(scored.row["niqe"]) == len(scored.row["text_area"]) == 3
