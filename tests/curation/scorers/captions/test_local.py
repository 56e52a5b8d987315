"""The in-process captioner, on small random models of real architectures."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch

from curation._released.model_stages import CaptionStage
from curation.scorers.captions import _vlm, _yes_no
from curation.scorers.captions.local import finished
from curation.scoring import int8 as _int8
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice, load, name_of
from pipelines.job.spec import SpecError, parse_spec
from tests.curation import tiny_vlm
from tests.media import film_frames

KINDS = ("spatial", "temporal", "short", "long")


def choices(model: object, **settings: Any) -> dict[str, Choice]:
    captioner = {"model": model and str(model), "frames": 3, "size": 64, "tokens": 8, **settings}
    models = {"roles": {f"caption_{kind}": "transformers" for kind in KINDS}, "captioner": captioner}
    chosen = parse_spec({"input": {"uris": ["videos"]}, "models": models}, "test").choices()
    return {kind: chosen[f"caption_{kind}"] for kind in KINDS}


@pytest.fixture(scope="module")
def smolvlm(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tiny_vlm.smolvlm(tmp_path_factory.mktemp("smolvlm"))


def test_all_roles_share_one_model_and_encode_each_frame_once(smolvlm: Path) -> None:
    models = {kind: load(choice) for kind, choice in choices(smolvlm).items()}
    (shared,) = {model._model for model in models.values()}
    encoded = []
    shared._model.model.vision_model.encoder.post_layernorm.register_forward_hook(lambda *_: encoded.append(1))
    clip = SimpleNamespace(row={}, frames=list(film_frames("bikes.mp4", 21)[::10]), data=b"")
    CaptionStage(**models).apply([clip])
    assert (len(encoded), shared._encoded) == (3, {})
    for kind, choice in choices(smolvlm).items():
        assert clip.row[f"caption_{kind}"].startswith("w")
        assert clip.row[f"caption_{kind}_model"] == name_of(choice)
    assert clip.row["caption_flaw"] == "cut_off"


@pytest.mark.parametrize("make", [tiny_vlm.smolvlm, tiny_vlm.qwen3_vl])
def test_a_caption_depends_on_its_clip_and_not_on_its_batch(make: Any, tmp_path: Path) -> None:
    model, frames = (
        load(choices(make(tmp_path), prompts={"caption_short": "w1"})["short"]),
        film_frames("bikes.mp4", 40),
    )
    clips = [frames[:3], [frames[35][:, :200]]]
    together = [each.text for each in model.caption(clips)]
    model.forget()
    assert together == [model.caption([clip])[0].text for clip in clips]
    assert together[0] != together[1]


def test_a_question_goes_to_the_jobs_captioner_and_needs_yes_or_no(smolvlm: Path, monkeypatch) -> None:
    models = {"roles": {"caption_short": "transformers"}, "captioner": {"model": str(smolvlm), "size": 64}}
    data = {"input": {"uris": ["videos"]}, "models": models, "concepts": {"outdoors": {"ask": "Outdoors?"}}}
    model, frames = load(parse_spec(data, "test").choices()["concepts.outdoors"]), film_frames("bikes.mp4", 3)
    unanswered, small = model.probability_of_yes([frames, frames[:, :16, :16]])
    assert (unanswered.reason, small.reason) == ("no_answer", "too_small")  # the random model knows neither word
    words = iter([" Yes", "no"] + ["w"] * 3)
    monkeypatch.setattr(model._model, "_text", lambda ids: next(words))
    monkeypatch.setattr(_yes_no, "_LEAST_TOTAL", 0)
    assert 0.5 < model.probability_of_yes([frames])[0] < 1


@pytest.mark.long
def test_smolvlm2_answers_a_question_where_the_job_has_no_captioner() -> None:
    data = {"input": {"uris": ["videos"]}, "concepts": {"cartoon": {"ask": "Is this a cartoon?"}}}
    model = load(parse_spec(data, "test").choices()["concepts.cartoon"])
    rabbit, street = model.probability_of_yes([film_frames(name, 3) for name in ("bigbuckbunny.mp4", "bikes.mp4")])
    assert rabbit > max(0.5, street)


def test_a_model_without_a_chat_template_captions_single_frames_only(tmp_path: Path) -> None:
    chosen = choices(tiny_vlm.blip(tmp_path))
    assert load(chosen["spatial"]).caption([film_frames("bikes.mp4", 1)[0]])[0].text.startswith("w")
    with pytest.raises(WeightsUnavailable, match="only write caption_spatial"):
        load(chosen["temporal"])


def test_another_prompt_changes_the_recorded_model_of_that_role_only(smolvlm: Path) -> None:
    before, after = choices(smolvlm), choices(smolvlm, prompts={"caption_long": "Who?"}, int8=False)
    assert [kind for kind in KINDS if name_of(before[kind]) != name_of(after[kind])] == ["long"]


def test_a_model_is_a_hub_name_or_a_folder() -> None:
    (weights,) = choices("one/model", revision="v2")["short"].weights
    assert (weights.repo, weights.revision) == ("one/model", "v2")
    assert choices("./model")["short"].weights[0].at == "./model"
    with pytest.raises(SpecError, match=r"needs models\.captioner\.model"):
        choices(None)


@pytest.mark.parametrize(
    ("text", "kept"),
    [("The video shows a dog. It jumps. Then the", "A dog. It jumps."), ("A dog of Dr. Who and", None)],
)
def test_an_answer_that_ran_out_of_tokens_keeps_its_complete_sentences(text: str, kept: str | None) -> None:
    answer = finished(text, True)
    assert (answer.text, answer.cut_off) == (kept or text, kept is None)


@pytest.mark.skipif(not _int8.available(), reason="needs FBGEMM")
def test_int8_is_close_to_float32_for_every_token_despite_outliers() -> None:
    torch.manual_seed(0)
    layer, x = torch.nn.Linear(256, 64).requires_grad_(False), torch.randn(8, 256)
    x[0, 5], x[1] = 10_000, 0
    assert ((_int8.Int8Linear(layer)(x) - layer(x)).norm(dim=1) / layer(x).norm(dim=1)).max() < 0.03


@pytest.mark.parametrize(
    ("text", "cut_off", "kept"),
    [
        ("<think>\nI see fur. So a dog.\n</think>\n\nA dog runs.", False, "A dog runs."),
        ("I see fur.</think>A dog runs.", False, "A dog runs."),
        ("<think>I see fur. It may be a dog. Or", True, None),
        ("<think>I see fur.</think>", True, None),
    ],
)
def test_reasoning_is_no_part_of_a_caption(text: str, cut_off: bool, kept: str | None) -> None:
    answer = finished(text, cut_off)
    assert (answer.text if kept else answer.reason) == (kept or "only_reasoning")


@pytest.mark.parametrize("can_be_off", [False, True])
def test_reasoning_that_the_chat_template_begins_is_turned_off_or_refused(can_be_off: bool, tmp_path: Path) -> None:
    template = tiny_vlm.qwen3_vl(tmp_path) / "chat_template.jinja"
    opening = "{% if enable_thinking is not false %}<think>{% endif %}" if can_be_off else "<think>\n"
    template.write_text(template.read_text() + opening)
    (answer,) = load(choices(tmp_path)["spatial"]).caption([film_frames("bikes.mp4", 1)[0]])
    assert answer.text.startswith("w") if can_be_off else answer.reason == "only_reasoning"


def test_a_model_that_overflows_in_float16_does_not_run_in_it_or_writes_no_caption(smolvlm, monkeypatch) -> None:
    monkeypatch.setattr(torch.cuda, "is_bf16_supported", lambda **_: False)
    assert [_vlm._dtype("cuda", kind) for kind in ("gemma3", "qwen3_vl")] == [torch.float32, torch.float16]
    monkeypatch.setattr(_vlm, "_dtype", lambda *_: torch.float16)
    model = _vlm.VisionLanguageModel(smolvlm, "cpu", int8=False)
    model._model.model.text_model.layers[0].mlp.down_proj.weight.fill_(60_000)
    with pytest.raises(FloatingPointError, match="float16"):
        model.describe([film_frames("bikes.mp4", 1)], "w1", 64, 4)
