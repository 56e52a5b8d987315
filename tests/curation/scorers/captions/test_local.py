"""The in-process captioner, on small random models of real architectures."""

import re
from pathlib import Path
from typing import Any

import pytest
import torch

from curation.scorers.captions import _vlm, asking
from curation.scorers.captions._reading import Answer, Reading
from curation.scorers.captions.asking import Question, TimedFrames
from curation.scorers.captions.local import finished
from curation.scoring import int8 as _int8
from curation.weights.packaged import WeightsUnavailable
from curation.weights.registry import Choice, load, name_of
from pipelines.spec import SpecError, parse_spec
from tests.curation import tiny_vlm
from tests.curation.inspected import showing
from tests.curation.scorers.loaded_models import Scorers
from tests.large_models import pull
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
    shared.model.model.vision_model.encoder.post_layernorm.register_forward_hook(lambda *_: encoded.append(1))
    clip = showing({"duration_s": 0.8}, list(film_frames("bikes.mp4", 21)[::10]))
    Scorers(**{f"caption_{kind}": model for kind, model in models.items()}).run([clip])
    assert (len(encoded), shared._encoded) == (3, {})
    for kind, choice in choices(smolvlm).items():
        assert re.match(r"flawed_caption: \w+: “w", clip.row[f"caption_{kind}_error"])  # random words never end
        assert clip.row[f"caption_{kind}_model"] == name_of(choice)
    assert clip.row["caption_flaw"] in ("cut_off", "nonsense")


@pytest.mark.parametrize("make", [pytest.param(tiny_vlm.smolvlm, marks=pytest.mark.long), tiny_vlm.qwen3_vl])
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


@pytest.mark.parametrize("make", [tiny_vlm.smolvlm, tiny_vlm.qwen3_vl, tiny_vlm.qwen2_5_vl])
def test_one_reading_gives_every_prompt_the_answer_that_it_gets_alone(make: Any, tmp_path: Path) -> None:
    model, frames = load(choices(make(tmp_path), frames=4)["short"]), film_frames("bikes.mp4", 40)
    clips = [TimedFrames(frames[::10], [0, 1, 2, 3]), [frame[:, :200] for frame in frames[32:35]]]
    questions = {
        "short": Question("w1 w2", tokens=6),
        "field": Question("w3", values=("w4 w5", "w4 w6", "w4", "w7", "w8")),
        "long": Question("w9 w10 w11", tokens=12),
    }
    model._ask_again = lambda *_: None  # random words are bad answers, for which the frames are read again
    lengths = []
    embedding = model._model.model.get_input_embeddings()
    embedding.register_forward_hook(lambda _, ids, __: lengths.append(ids[0].shape[-1] if ids[0].ndim else 0))
    together = model.answer(clips, questions)
    assert sum(length > 3 for length in lengths) == 1  # only the frames are longer than a prompt
    for key, asked in questions.items():
        assert [each[key] for each in together] == [model.answer([clip], {key: asked})[0][key] for clip in clips]
    assert together[0] != together[1]
    assert {each["field"] for each in together} <= set(questions["field"].values)


def test_only_the_clips_with_a_bad_answer_are_asked_again(smolvlm: Path, monkeypatch) -> None:
    texts, asked = [["The dog runs.", "the cat " * 9, "I cannot."], ["The cat sits."], ["No, I won't."]], []

    def describe(reading, prompt, tokens, may_repeat=True):
        asked.append((len(reading._clips), may_repeat))
        return [Answer(text, False, []) for text in texts.pop(0)]

    monkeypatch.setattr(Reading, "describe", describe)
    dog, cat, refused = load(choices(smolvlm)["short"]).caption([film_frames("bikes.mp4", 3)] * 3)
    assert (dog.text, cat.text, refused.flaw) == ("The dog runs.", "The cat sits.", "refusal")
    assert asked == [(3, True), (1, False), (1, True)]


def test_a_field_gets_the_value_that_the_model_prefers_also_where_values_begin_alike(smolvlm: Path) -> None:
    model, frames = load(choices(smolvlm)["short"]), film_frames("bikes.mp4", 3)
    first, second, *_ = model.answer([frames], {"": Question("w1", tokens=2)})[0][""].text.split()
    other = next(word for word in ("w20", "w21", "w22") if word not in (first, second))
    values = (other, f"{first} {other}", first, f"{first} {second}")
    assert model.answer([frames], {"": Question("w1", values=values)}) == [{"": f"{first} {second}"}]


def test_qwen_gets_a_video_with_the_times_of_its_frames_in_half_the_tokens(tmp_path: Path, monkeypatch) -> None:
    vlm = load(choices(tiny_vlm.qwen3_vl(tmp_path))["short"])._model
    clip = TimedFrames(film_frames("bikes.mp4", 4), [10, 11, 12, 13])
    texts, tokenize = [], type(vlm.tokenizer).__call__
    monkeypatch.setattr(type(vlm.tokenizer), "__call__", lambda *a, **k: texts.append(a[1]) or tokenize(*a, **k))
    vlm.inputs([clip], [vlm.chat(["video"], "w1")], 256, True)
    vlm.inputs([clip], [vlm.chat(["image"] * 4, "w1")], 256, False)
    (video,), (images,) = texts
    assert re.findall(r"<([\d.]+) seconds>", video) == ["0.5", "2.5"]
    assert 2 * video.count("<|video_pad|>") == images.count("<|image_pad|>")


@pytest.mark.parametrize(("free_gb", "batch"), [(0.1, 1), (5, 7), (25, 27), (60, 55)])
def test_the_batch_follows_the_free_memory(free_gb: float, batch: int, tmp_path: Path, monkeypatch) -> None:
    model = load(choices(tiny_vlm.qwen3_vl(tmp_path), frames=8, size=448, tokens=256)["long"])
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda _: (free_gb * 1e9, 80e9))
    assert model._clips_that_fit({"long": model.question}) == batch


def test_a_question_goes_to_the_jobs_captioner_and_needs_yes_or_no(smolvlm: Path, monkeypatch) -> None:
    models = {"roles": {"caption_short": "transformers"}, "captioner": {"model": str(smolvlm), "size": 64}}
    data = {"input": {"uris": ["videos"]}, "models": models, "concepts": {"outdoors": {"ask": "Outdoors?"}}}
    model, frames = load(parse_spec(data, "test").choices()["concepts.outdoors"]), film_frames("bikes.mp4", 3)
    unanswered, small = model.probability_of_yes([frames, frames[:, :16, :16]])
    assert (unanswered.reason, small.reason) == ("no_answer", "too_small")  # the random model knows neither word
    words = iter([" Yes", "no"] + ["w"] * 3)
    monkeypatch.setattr(model._model, "text", lambda ids: next(words))
    monkeypatch.setattr(asking, "_LEAST_TOTAL", 0)
    assert 0.5 < model.probability_of_yes([frames])[0] < 1


@pytest.mark.long
def test_smolvlm2_answers_a_question_where_the_job_has_no_captioner() -> None:
    pull("caption_spatial", "smolvlm2_500m")
    data = {"input": {"uris": ["videos"]}, "concepts": {"cartoon": {"ask": "Is this a cartoon?"}}}
    model = load(parse_spec(data, "test").choices()["concepts.cartoon"])
    rabbit, street = model.probability_of_yes([film_frames(name, 3) for name in ("bigbuckbunny.mp4", "bikes.mp4")])
    assert rabbit > max(0.5, street)


def test_a_model_without_a_chat_template_captions_single_frames_only(tmp_path: Path) -> None:
    chosen = choices(tiny_vlm.blip(tmp_path))
    assert load(chosen["spatial"]).caption([film_frames("bikes.mp4", 1)[0]])[0].text.startswith("w")
    with pytest.raises(WeightsUnavailable, match="only write caption_spatial"):
        load(chosen["temporal"])
    with pytest.raises(WeightsUnavailable, match="only write caption_spatial"):
        load(chosen["spatial"], values=("w1", "w2"))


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
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda _: (7, 5))
    assert [_vlm._dtype("cuda", kind) for kind in ("gemma3", "qwen3_vl")] == [torch.float32, torch.float16]
    monkeypatch.setattr(_vlm, "_dtype", lambda *_: torch.float16)
    model = _vlm.VisionLanguageModel(smolvlm, "cpu", int8=False)
    model.model.model.text_model.layers[0].mlp.down_proj.weight.fill_(60_000)
    with pytest.raises(FloatingPointError, match="float16"):
        Reading(model, [TimedFrames(film_frames("bikes.mp4", 1))], 64, False, 1).describe("w1", 4)
