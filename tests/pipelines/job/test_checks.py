"""A default job has CLIP look at each clip, and finishes without it where the weights cannot be had."""

import subprocess
import sys
from itertools import islice
from pathlib import Path

import av
import numpy as np
import pytest
from PIL import Image, ImageDraw, ImageFont

import clipmill
from curation.scorers.checks import Checks
from curation.scoring.scorer import INSPECT, ClipInput, Context
from curation.weights.fetch import is_at_hand
from curation.weights.implementations import CHECK_MODEL, CLIP_B32
from curation.weights.registry import Choice, load
from pipelines.errors import Refused
from pipelines.spec import Spec, parse_spec
from pipelines.spec.changes import stored_job
from pipelines.spec.checks import with_settled_checks
from pipelines.spec.presets import with_preset
from tests.media import film

_SHOT = ["-t", "2.4", "-an", "-pix_fmt", "yuv420p", "-preset", "veryfast"]


@pytest.fixture(autouse=True)
def _as_for_users(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CLIPMILL_CHECKS", raising=False)


@pytest.fixture(scope="module")
def videos(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, sign = tmp_path_factory.mktemp("videos"), tmp_path_factory.mktemp("sign") / "sign.png"
    layer, font = Image.new("RGBA", (320, 180)), ImageFont.load_default(64)
    ImageDraw.Draw(layer).text((160, 90), "MEGA\nSALE", "yellow", font, "mm", stroke_width=5, stroke_fill="black")
    layer.save(sign)
    for name, source, *more in (
        ("upright", "bigbuckbunny.mp4", "-s", "320x180"),
        ("sideways", "carphone_pristine.mp4", "-vf", "transpose=1"),
        ("lettered", "bikes.mp4", "-i", sign, "-ss", "3.1", "-filter_complex", "scale=320:180[a];[a][1]overlay"),
    ):
        subprocess.run(["ffmpeg", "-v", "error", "-i", film(source), *more, *_SHOT, folder / f"{name}.mp4"], check=True)
    return folder


def without_weights(monkeypatch: pytest.MonkeyPatch, empty: Path) -> None:
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(empty))
    monkeypatch.setattr(sys, "prefix", str(empty))


def job(output: Path, **keys: object) -> Spec:
    return parse_spec({"input": {"uris": ["videos"]}, "output": str(output), **keys}, "job")


def names(clips: clipmill.Clips) -> set[str]:
    return {Path(uri).stem for uri in clips.to_arrow(["source_uri"])["source_uri"].to_pylist()}


def test_a_default_job_checks_its_clips_and_can_be_searched(videos: Path, tmp_path: Path) -> None:
    clips = clipmill.curate(videos, tmp_path / "out", progress=False)
    assert names(clips.decision()) == {"upright"}
    assert names(clips.filter({"sideways": {"min": 0.98}})) == {"sideways"}
    assert names(clips.filter({"lettering": {"min": 0.8}})) == {"lettered"}
    assert names(clips.search("a cartoon rabbit")[:1]) == {"upright"}


def test_a_view_from_above_does_not_lie_on_its_side() -> None:
    model = load(Choice(CHECK_MODEL, CHECK_MODEL.weights))
    scorer = Checks()
    scorer.setup(Context(models={"checks": model}))
    with av.open(film("bikes.mp4")) as video:
        bus = [frame.to_ndarray(format="rgb24") for frame in islice(video.decode(video=0), 1, 30, 14)]
    clips = [ClipInput(frame[None], np.zeros(1), b"", {}) for frame in bus]
    assert max(scores["sideways"] for scores in scorer.score(clips)) < 0.5


@pytest.mark.long
def test_a_clip_whose_lettering_is_cropped_away_is_checked_again(videos: Path, tmp_path: Path) -> None:
    decision = {"preset": "none", "rules": {"lettering": {"max": 0.8}}}
    with pytest.warns(UserWarning, match="lettering"):
        clips = clipmill.curate(videos / "lettered.mp4", tmp_path / "out", decision=decision, progress=False)
    clips.crop_clip(clips[0].clip_id, (0.0, 0.0, 0.2, 1.0))
    assert names(clipmill.open(tmp_path / "out", "default")) == {"lettered"}


def test_without_weights_a_job_says_so_and_keeps_its_verdicts_until_it_is_scored(videos: Path, tmp_path: Path) -> None:
    output, video = tmp_path / "out", videos / "sideways.mp4"
    with pytest.MonkeyPatch.context() as patch:
        without_weights(patch, tmp_path)
        with pytest.warns(UserWarning, match=f"clipmill score {output} --set scores.checks=on"):
            assert len(clipmill.curate(video, output, progress=False).decision()) == 1
    assert stored_job(str(output))["scores"]["checks"] == "skipped"
    with pytest.warns(UserWarning, match="No pretrained model has checked"):
        assert len(clipmill.curate(video, output, progress=False).decision()) == 1

    with pytest.warns(UserWarning, match="lies on its side"):
        assert not len(clipmill.score(output, scores={"checks": "on"}, progress=False).decision())
    with pytest.warns(UserWarning, match="lies on its side"):
        assert not len(clipmill.curate(video, output, progress=False).decision())


@pytest.mark.quick
def test_a_hub_that_does_not_answer_is_asked_once(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, nobody: str) -> None:
    without_weights(monkeypatch, tmp_path)
    monkeypatch.delenv("HF_HUB_OFFLINE")
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", False)
    monkeypatch.setattr("huggingface_hub.hf_hub_url", lambda *_, **__: f"http://{nobody}/config.json")
    monkeypatch.setattr("curation.weights.fetch.download", lambda _: pytest.fail("a download tries again and again"))
    monkeypatch.setattr("time.sleep", lambda _: pytest.fail("nothing is to be waited for"))
    assert not is_at_hand(CLIP_B32)


@pytest.mark.quick
def test_a_rule_on_a_check_is_refused_only_where_it_cannot_be_made(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    spec = job(tmp_path / "out", decision={"rules": {"lettering": {"max": 0.3}}})
    assert with_preset(with_settled_checks(spec)).decision.rules["lettering"] == {"max": 0.3}
    without_weights(monkeypatch, tmp_path)
    assert "lettering" not in with_settled_checks(with_preset(job(tmp_path / "out"))).decision.rules
    with pytest.raises(Refused, match=r"lettering needs scores\.checks=on"):
        with_settled_checks(spec)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("models", "embeds"),
    [
        ({}, "clip_vit_b32_openai"),
        ({"profile": "large"}, "clip_vit_l14_openai"),
        ({"roles": {"similarity": "off"}}, None),
    ],
)
def test_the_checks_are_made_whichever_model_embeds(tmp_path: Path, models: object, embeds: str | None) -> None:
    spec = with_preset(with_settled_checks(job(tmp_path / "out", models=models)))
    assert {"lettering", "composed", "sideways"} <= spec.decision.rules.keys()
    assert {role: each.implementation.name for role, each in spec.choices().items()}.get("similarity") == embeds


@pytest.mark.quick
@pytest.mark.parametrize(
    ("keys", "stage"),
    [({}, INSPECT), ({"models": {"profile": "small"}}, "images"), ({"resources": {"images": {"actors": 2}}}, "images")],
)
def test_clip_shares_the_decode_unless_it_has_a_stage_anyway(tmp_path: Path, keys: dict, stage: str) -> None:
    tasks = with_settled_checks(job(tmp_path / "out", **keys)).scoring_tasks()
    assert {task.stage for task in tasks if task.scorer.name in ("embedding", "lettering")} == {stage}
