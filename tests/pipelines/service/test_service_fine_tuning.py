"""What the form for a run asks of the service: the models to start from, the recipe, and its table."""

import shutil
from pathlib import Path

import pytest
import torch
import yaml
from click.testing import CliRunner
from safetensors.torch import save_file

from model.tasks.random_model import tiny_random_model
from model.training._checks import memory_of
from model.training.family import starting_point
from model.training.run_file.config_file import parse_config
from pipelines.commands.main import main
from pipelines.dashboard.run.differences import differing_settings
from pipelines.service.training.train_page import starting_loras, starting_models
from tests.model.families.tiny_wan import write_wan
from tests.pipelines.dashboard.written_runs import add_steps
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.service.stepped_service import Service, exported_job, refused
from tests.pipelines.service.test_uploaded_photos import add_photo
from tests.pipelines.service.test_uploads import begin

pytestmark = pytest.mark.usefixtures("trainer_in_process")


@pytest.fixture(scope="module")
def prepared(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("prepared")
    exported_job(Service(folder, FakeRay()))
    tiny_random_model("image_to_video", frames=3).save(folder / "films/models/svd")
    return folder


@pytest.fixture
def service(tmp_path: Path, prepared: Path) -> Service:
    for name in ("data", "films"):
        shutil.copytree(prepared / name, tmp_path / name)
    return Service(tmp_path, FakeRay())


def recipe(service: Service, model: str = "svd", **choices: object):
    start = str(service.folder / "films/models" / model)
    return service.http.get("/api/jobs/corpus/recipe", params={"start": start} | choices)


@pytest.mark.parametrize("family", ["svd", pytest.param("wan", marks=pytest.mark.long)])
def test_the_run_file_is_that_of_the_command_and_its_memory_that_of_the_trainer(service: Service, family: str) -> None:
    start = service.folder / "films/models" / family
    if family == "wan":
        write_wan(start)
    text = recipe(service, family).json()["run_file"]
    command = ["train", "recipe", str(service.folder / "data/corpus"), "--from", str(start)]
    assert text == CliRunner().invoke(main, command).stdout

    (planned,) = service.http.post("/api/runs/check", json={"run_file": text}).json()["stages"]
    config = parse_config(text)
    (stage,) = config.stages
    assert (planned["clips"], planned["held_out"], planned["lacks_captions"]) == (3, 0, family == "wan")
    lengths = sorted({stage.frames, *stage.frame_buckets}, reverse=True)
    assert planned["shapes"] == [{"frames": frames, "width": stage.width, "height": stage.height} for frames in lengths]
    with_weights = memory_of(config, stage, starting_point(config, stage, None), 1).total
    assert planned["memory_bytes"] == pytest.approx(with_weights, rel=0.01)
    assert planned["host_bytes"] > planned["memory_bytes"] + 500 * 2**20, "PyTorch alone takes that"
    assert planned["disk_bytes"] > 0


def test_the_choices_reach_the_run_file(service: Service) -> None:
    run = yaml.safe_load(recipe(service, all_weights=True, steps=200, global_batch=2).json()["run_file"])
    (stage,) = run["stages"]
    assert (stage["steps"], stage["global_batch"], "lora" in stage, run["saving"]["every"]) == (200, 2, False, 20)


def form(service: Service, model: str, **fields: object):
    start = str(service.folder / "films/models" / model)
    return service.http.post("/api/runs/recipe", json={"job": "corpus", "start": start} | fields)


def checked_stage(service: Service, text: str) -> dict:
    answer = service.http.post("/api/runs/check", json={"run_file": text})
    assert answer.status_code == 200, answer.text
    return answer.json()["stages"][0]


def test_every_field_of_the_form_reaches_a_run_that_can_be_queued(service: Service) -> None:
    write_wan(service.folder / "films/models/wan", "2.2")
    add_photo(service, "a.jpg", "red", "corpus")
    own = form(service, "wan").json()["values"]
    assert (own["task"], own["tasks"]) == ("text_to_video", ["text_to_video", "image_to_video"])
    fields = {"task": "image_to_video", "width": 64, "height": 32, "frames": 5, "rank": 4, "learning_rate": 1e-5}
    words = {"trigger_word": "ohwx", "prompts": ["a dog: 犬", "ohwx runs"]}
    made = form(service, "wan", photos=True, fp8=True, **fields, **words).json()
    assert made["values"] == own | fields | words | {"fp8": True}
    config = parse_config(made["run_file"])
    assert config.saving.validation_prompts == ("a dog: 犬", "ohwx runs")
    assert (config.stages[0].trigger_word, config.stages[0].lora.alpha, config.compute.fp8_base) == ("ohwx", 4, True)
    planned = checked_stage(service, made["run_file"])
    assert planned["clips"] == 4
    assert planned["shapes"] == [{"frames": frames, "width": 64, "height": 32} for frames in (5, 1)]

    begin(service)
    add_photo(service, "a.jpg", "red")
    only_photos = {"job": "phone", "clips": False, "photos": True}
    assert checked_stage(service, form(service, "wan", **only_photos).json()["run_file"])["clips"] == 1
    refused(form(service, "svd", **only_photos), 422, "does not train on photos")
    assert "<option>phone</option>" in service.http.get("/train").text


def test_fields_that_a_model_has_no_use_for_are_left_out_and_named(service: Service) -> None:
    add_photo(service, "a.jpg", "red", "corpus")
    made = form(service, "svd", photos=True, fp8=True, trigger_word="ohwx", prompts=["a dog"]).json()
    assert (made["values"]["takes_text"], made["values"]["takes_photos"]) == (False, False)
    assert made["run_file"] == recipe(service).json()["run_file"]
    refused(form(service, "svd", task="text_to_video"), 422, "is a model for image-to-video")
    refused(form(service, "svd", width=64), 422, "both or neither")


def test_a_lora_to_start_from_is_offered_and_must_be_allowed(service: Service) -> None:
    start = write_wan(service.folder / "films/models/wan")
    layer = "diffusion_model.blocks.0.self_attn.q"
    weights = {f"{layer}.lora_A.weight": torch.ones(2, 24), f"{layer}.lora_B.weight": torch.ones(24, 2)}
    for file in (start.with_name("style.safetensors"), service.folder / "outside.safetensors"):
        save_file(weights, file)
    (offered,) = starting_loras(service.jobs)
    made = form(service, "wan", lora=offered.path).json()
    assert (made["values"]["rank"], parse_config(made["run_file"]).stages[0].lora.start) == (2, offered.path)
    checked_stage(service, made["run_file"])
    refused(form(service, "wan", lora=offered.path, rank=8), 422, "has the rank 2")
    refused(form(service, "wan", lora=str(service.folder / "outside.safetensors")), 403, "not below any of the inputs")


def test_a_start_that_is_no_allowed_model_is_refused(service: Service) -> None:
    outside = shutil.copytree(service.folder / "films/models/svd", service.folder / "outside")
    (service.folder / "films/models/link").symlink_to(outside)
    (service.folder / "films/models/empty").mkdir()
    assert [each.title for each in starting_models(service.jobs)] == ["films/models/svd"]
    refused(recipe(service, start=str(outside)), 403, "not below any of the inputs")
    refused(recipe(service, "link"), 403, "not below any of the inputs")
    refused(recipe(service, start="Wan-AI/Wan2.1-T2V-1.3B-Diffusers"), 422, "not the absolute path")
    refused(recipe(service, "missing"), 422, "is no folder")
    refused(recipe(service, "empty"), 422, "holds no model")
    refused(recipe(service, export="other"), 422, "has no shards")


def test_a_stopped_run_is_resumed_with_any_length_from_its_saved_step_on(service: Service) -> None:
    order = {"run_file": recipe(service).json()["run_file"], "name": "run"}
    assert service.http.post("/api/runs", json=order).status_code == 201
    service.jobs.cancel("run")
    service.jobs.storage("run").write("01-lora/checkpoints/step-00000070/manifest.json", b"")

    def resume(steps: int):
        return service.http.post("/api/jobs/run/resume", json={"changes": [f"stages.0.steps={steps}"]})

    refused(resume(69), 409, "has saved step 70 already")
    assert resume(70).json()["state"] == "queued"
    assert service.jobs.settings("run")["stages"][0]["steps"] == 70


def test_the_page_lists_a_datasets_runs_with_the_settings_that_differ(service: Service) -> None:
    text = recipe(service, all_weights=True).json()["run_file"]
    for name, rate in (("first", 0.001), ("second", 0.002)):
        order = {"run_file": text, "name": name, "changes": [f"stages.0.learning_rate={rate}"]}
        assert service.http.post("/api/runs", json=order).status_code == 201
    stage = service.folder / "data/first/01-all-weights"
    (stage / "model").mkdir(parents=True)
    add_steps(stage, range(1, 501))
    settings = [service.jobs.settings(name) for name in ("first", "second")]
    assert differing_settings([*settings, {}]) == {"learning_rate": ["0.001", "0.002", "–"]}
    page = service.http.get("/jobs/corpus/train").text
    for part in ("500 of 500", ">1.25<", ">learning_rate<", ">0.002<", "the run first, stage all-weights"):
        assert part in page
    assert 'value="first-copy"' in service.http.get("/train", params={"copy": "first"}).text
    assert "<option>corpus</option>" in service.http.get("/train").text
    refused(service.http.get("/train", params={"copy": "corpus"}), 404, "is no training run")


@pytest.mark.parametrize(
    ("model", "change", "field", "cause"),
    [
        ("wan", "stages.0.width=40", "size", "must be multiples of 16"),
        ("wan", "stages.0.frames=1002", "frames", "one frame and then groups of four"),
        ("wan", "stages.0.lora.start=LORA", "lora", "does not fit this model"),
        ("wan", "stages.0.task=image_to_video", "task", "trains only"),
        ("svd", "stages.0.width=36", "size", "must be multiples of 8"),
        ("svd", "stages.0.lora.start=LORA", "lora", "does not fit this model"),
        ("tiny", "stages.1.width=34", "size", "must be multiples of"),
    ],
)
def test_what_the_run_would_refuse_is_refused_before_the_queue(service: Service, model, change, field, cause) -> None:
    lora, layer = service.folder / "films/other.safetensors", "diffusion_model.blocks.0.self_attn.q"
    save_file({f"{layer}.lora_A.weight": torch.ones(2, 48), f"{layer}.lora_B.weight": torch.ones(48, 2)}, lora)
    if model == "wan":
        write_wan(service.folder / "films/models/wan")
    made = service.http.get("/api/jobs/corpus/recipe?size=tiny") if model == "tiny" else recipe(service, model)
    order = {"run_file": made.json()["run_file"], "changes": [change.replace("LORA", str(lora))]}
    answer = service.http.post("/api/runs", json=order)
    refused(answer, 422, cause)
    assert cause in answer.json()["faults"][field]


@pytest.mark.parametrize("lost", ["transformer_2/diffusion_pytorch_model.safetensors", "tokenizer"])
def test_a_model_whose_download_was_cut_off_is_refused_before_the_queue(service: Service, lost: str) -> None:
    (write_wan(service.folder / "films/models/wan", "A14B") / lost).rename(service.folder / "lost")
    answer = service.http.post("/api/runs", json={"run_file": recipe(service, "wan").json()["run_file"]})
    refused(answer, 422, f"wan/{lost.partition('/')[0]} is incomplete")
