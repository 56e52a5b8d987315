"""A study of subsets: trains on equally many clips, recommends what is beyond the noise only, goes on after a stop."""

import hashlib
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from click.testing import CliRunner, Result
from playwright.sync_api import Browser

import clipmill
from pipelines.ablation.draws import DrawError, draw
from pipelines.ablation.study import judge
from pipelines.ablation.trials import Load, Progress, TrialError, run_trials
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from tests.benchmarks.studies.ablation import planted
from tests.model.smallest_network import smallest_network
from tests.pipelines.decisions import decide

pytestmark = pytest.mark.timeout(1500)

RECIPE = """
output: unused
data: {{shards: [unused], workers: 0}}
model: {{size: tiny, autoencoder: haar, image_encoder: untrained}}
compute: {{precision: fp32, checkpointing: none, micro_batch: 2, threads: 1}}
saving: {{every: 100, validation_steps: 2}}
stages:
  - {{preset: image-to-video-320, tiny: true, height: 32, width: 32, frames: 4, steps: 2, global_batch: {batch},
     drop_context: 0, drop_concat: 0, crop: center, trainable: conv_out.*}}
"""


class Ended:
    """A process that has come to its end."""

    def __init__(self, code: int = 0) -> None:
        self.code = code

    def poll(self) -> int:
        return self.code

    def wait(self) -> int:
        return self.code

    def terminate(self) -> None:
        pass


def in_this_process(action: str, folder: Path, place: int) -> Ended:
    """What `start_here` does, without importing torch for every trial."""
    from model.evaluation.trial import run_trial, survey

    try:
        (survey if action == "survey" else run_trial)(folder)
    except Exception as error:
        (folder / "log.txt").write_text(f"Error: {error}\n")
        return Ended(1)
    return Ended()


def ablate(*arguments: object) -> Result:
    return CliRunner().invoke(main, ["ablate", *map(str, arguments)])


@pytest.fixture(scope="module")
def here() -> Any:
    with smallest_network(), pytest.MonkeyPatch.context() as patch:
        patch.setattr("pipelines.commands.ablate.start_here", in_this_process)
        patch.setattr("model.evaluation.trial._SIDE_PX", 32)  # as the clips are
        patch.setattr("pipelines.ablation.trials._LOOK_EVERY_S", 0.0)
        patch.setattr("pipelines.ablation.study._run", lambda *asked: CliRunner().invoke(
            main, ["evaluate", "study", *asked], catch_exceptions=False
        ).output)  # fmt: skip
        yield


@pytest.fixture(scope="module")
def dataset(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Half of the clips are noise, and scored so."""
    made = planted(tmp_path_factory.mktemp("ablation") / "films & more", "noise", 0.5, 64)
    decide(str(made), {}, "every")
    decide(str(made), {"aesthetic": {"min": 4}}, "good")
    return made


@pytest.fixture(scope="module")
def study(dataset: Path, here: None) -> tuple[Path, list[object], Result]:
    """The folder of a study of two decisions, how it was asked, and what the command said."""
    recipe, folder = dataset.parent / "run.yaml", dataset.parent / "study"
    recipe.write_text(RECIPE.format(batch=2))
    asked = [dataset, "--decisions", "every,good", "--train", recipe, "--held-out", 4, "-o", folder, "--seeds"]
    assert "4 models of" in ablate(*asked, 2, "--plan").output
    assert not list(folder.rglob("result.json"))
    return folder, asked, ablate(*asked, 2, "--raters")


def test_a_study_trains_every_subset_and_writes_a_page(study: Any) -> None:
    folder, _, said = study
    assert said.exit_code == 0, said.output
    (found,) = json.loads((folder / "results.json").read_text())
    assert [len(seeds) for seeds in found["scores"]["psnr_db"].values()] == [2, 2]
    assert found["scores"].keys() == {"psnr_db", "frame_distance", "motion_distance", "static", "cuts", "bars"}
    assert found["held_out"]["cuts"] == found["held_out"]["static"] == 0
    assert re.search(r"static videos.*?every +\d+ % \[\d+ to \d+\]", said.output, re.DOTALL)
    assert str(folder / "report.html") in said.output


def test_subsets_are_equally_large_and_no_model_sees_a_clip_that_it_is_tried_on(study: Any) -> None:
    held_out = set((study[0] / "decisions/held-out.txt").read_text().split())
    clips = {path.parent.name: set(path.read_text().split()) for path in study[0].glob("decisions/*/clips.txt")}
    assert clips.keys() == {"every-0", "every-1", "good-0", "good-1"}
    assert len(held_out) == 4
    assert len({len(each) for each in clips.values()}) == 1
    assert not any(held_out & each for each in clips.values())
    assert not clips["every-0"] & clips["every-1"]  # else a subset that is better by chance is so for every seed


def test_a_takedown_clears_the_study_that_has_its_clip(study: Any, dataset: Path, tmp_path: Path) -> None:
    clip_id, *others = (study[0] / "decisions/held-out.txt").read_text().split()
    root = dataset.parent
    shutil.copytree(root, tmp_path / "before", symlinks=True)  # the other tests need it as it is, and where it is
    try:
        assert list(study[0].rglob(f"{clip_id}*.mp4"))
        clipmill.remove(dataset, clip_id)
        assert not [*study[0].rglob(f"{clip_id}*"), *study[0].glob("report.html"), *study[0].glob("*/raters/videos/*")]
        assert any((study[0] / f"decisions/videos/held-out/{other}.mp4").exists() for other in others)
        assert ablate(*study[1], 2).exit_code == 0
        assert "data:video" in (study[0] / "report.html").read_text()
        assert not list(study[0].rglob(f"{clip_id}*"))
    finally:
        shutil.rmtree(root)
        shutil.copytree(tmp_path / "before", root, symlinks=True)


def test_the_same_command_goes_on_and_another_question_is_refused(study: Any) -> None:
    folder, asked, _ = study
    before = {path: path.stat().st_mtime_ns for path in folder.rglob("result.json")}
    (folder / "decisions/good-1/result.json").unlink()
    assert ablate(*asked, 2).exit_code == 0
    now = {path: path.stat().st_mtime_ns for path in folder.rglob("result.json")}
    assert [path.parent.name for path in before if before[path] != now[path]] == ["good-1"]
    refused = ablate(*asked, 3)
    assert refused.exit_code == 2
    assert "seeds: 2 then, 3 now" in refused.output


def test_raters_get_each_clip_once_for_every_two_subsets(study: Any) -> None:
    made = json.loads((study[0] / "decisions/raters/study.json").read_text())
    assert len(made["tasks"]) == 4
    assert f"clipmill evaluate study serve {study[0]}/decisions/raters" in study[2].output


def told(dataset: Path, gains: dict[str, float], batch: int = 2) -> Callable[[str, Path, int], Ended]:
    """Trials that train nothing: subsets are as much better as is said here."""
    usable = Dataset(dataset).clips(["clip_id"])["clip_id"].to_pylist()
    survey = {"usable": usable, "unusable": "", "batch": batch, "steps": 2, "samples": 4}
    survey |= {"train_s": 2.0, "video_s": 0.1, "at_once": 2}

    def start(action: str, folder: Path, place: int) -> Ended:
        if action == "survey":
            (folder / "survey.json").write_text(json.dumps(survey))
            return Ended()
        subset, seed = folder.name.rsplit("-", 1)
        score = 15 + gains.get(subset, 0) + 0.05 * int(seed) + 0.01 * (len(subset) * int(seed) % 3)
        (folder / "result.json").write_text(json.dumps({"motion_distance": 20 - score}))
        return Ended()

    return start


@pytest.mark.long
def test_the_threshold_that_helps_is_saved_as_a_decision_and_no_other(
    dataset: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, here: None
) -> None:
    asked = [dataset, "--axis", "aesthetic,similarity", "--tiny", "--held-out", 4, "--seeds", 2, "--save"]
    monkeypatch.setattr("pipelines.commands.ablate.start_here", told(dataset, {}))
    nothing = ablate(*asked, "mine", "-o", tmp_path / "nothing").output
    assert nothing.count("Within the noise: no choice by") == 2
    assert "decision mine is not saved" in nothing
    assert not (dataset / "decisions/mine.yaml").exists()
    monkeypatch.setattr("pipelines.commands.ablate.start_here", told(dataset, {"25": 2.0, "50": 2.0}))
    found = ablate(*asked, "mine", "-o", tmp_path / "found").output
    assert "Drop the worst 25 % by aesthetic" in found
    rules = yaml.safe_load((dataset / "decisions/mine.yaml").read_text())["rules"]
    assert {name: rule["rule"]["drop_lowest"] for name, rule in rules.items()} == {
        "aesthetic": "25%", "similarity": "25%"
    }  # fmt: skip
    assert "clipmill decide" in (tmp_path / "found/report.html").read_text()


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [390, 1280])
def test_the_page_stands_alone_fits_and_plays(study: Any, browser: Browser, width: int, scheme: Any) -> None:
    complaints: list[str] = []
    page = browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme).new_page()
    page.on("console", lambda message: complaints.append(message.text))
    page.goto((study[0] / "report.html").as_uri())
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    page.wait_for_function("[...document.querySelectorAll('video')].every(video => video.videoWidth === 32)")
    assert page.locator("video").count() == 4 * 3
    assert page.locator(".points .row .mean").count() == 2
    colour = page.evaluate("getComputedStyle(document.body).backgroundColor")
    assert (sum(map(int, re.findall(r"\d+", colour)[:3])) < 180) == (scheme == "dark")
    assert complaints == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--tiny"], "say what to compare"),
        (["--axis", "text", "--seeds", 4], "nothing is trained without"),
        (["--decisions", "every", "--tiny"], "name at least two"),
        (["--decisions", "every,b", "--tiny"], "no decision called 'b'"),
        (["--axis", "nsfw", "--tiny"], "no clip of"),
        (["--axis", "text", "--tiny"], "too few clips to train on"),
    ],
)
def test_what_cannot_be_compared_is_said_before_anything_is_trained(
    dataset: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[Any], message: str
) -> None:
    monkeypatch.setattr("pipelines.commands.ablate.start_here", told(dataset, {}, batch=64))
    done = ablate(dataset, *arguments, "-o", tmp_path / "study")
    assert done.exit_code == 2, done.output
    assert message in done.output
    assert not list(tmp_path.rglob("trial.json"))


def test_a_model_that_does_not_fit_is_refused(
    dataset: Path, here: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("model.training.tools.validate.available_memory", lambda *_: 1 << 20)
    done = ablate(dataset, "--axis", "text", "--tiny", "-o", tmp_path / "study")
    assert done.exit_code == 2
    assert "image-to-video-320 cannot fit" in done.output


# ---- drawing and judging, without a model ----------------------------------------------------------------------------


IDS = [hashlib.sha256(bytes([i % 256, i // 256])).hexdigest()[:8] for i in range(4000)]


def test_too_few_clips_are_refused_with_the_way_out() -> None:
    every = set(IDS[:40])
    film = {clip: clip for clip in every}
    with pytest.raises(DrawError, match=r"only 8 usable clips are in every subset \(all, half\)"):
        draw({"all": every, "half": set(IDS[:8])}, film, seeds=2, held_out=4, most=None, batch=1)
    with pytest.raises(DrawError, match="fewer --seeds"):
        draw({"all": every, "half": set(IDS[:20])}, film, seeds=4, held_out=4, most=None, batch=8)


def test_holding_out_leaves_the_share_of_bad_clips_as_it_is() -> None:
    good = set(IDS[2000:])
    found = draw({"all": set(IDS), "50": good}, {clip: clip for clip in IDS}, seeds=2, held_out=400, most=None, batch=1)
    share = np.mean([clip in good for seed in found.clips["all"] for clip in seed])
    assert share == pytest.approx(0.5, abs=0.03)


@pytest.mark.parametrize(("films", "apart"), [(400, True), (10, False)])
def test_no_film_is_trained_on_and_held_out_where_there_are_enough(films: int, apart: bool) -> None:
    film = {clip: f"film {i % films}" for i, clip in enumerate(IDS)}
    found = draw({"all": set(IDS), "50": set(IDS[::2])}, film, seeds=3, held_out=64, most=None, batch=1)
    used = [{film[clip] for clip in clips} for clips in [found.held_out, *found.clips["all"]]]
    assert found.films_apart == apart
    assert (len(set().union(*used)) == sum(map(len, used))) == apart
    assert len(found.held_out) == 64


def test_random_subsets_are_seldom_recommended() -> None:
    random = np.random.default_rng(0)
    found = [judge(random.normal(size=(4, 3)), higher_is_better=True, nested=True).best for _ in range(200)]
    assert np.mean([each is not None for each in found]) <= 0.06


def test_the_mildest_threshold_that_is_as_good_as_the_best_is_taken() -> None:
    noise = np.array([[0.1, -0.1, 0.0], [0.0, 0.1, -0.1], [-0.1, 0.0, 0.1], [0.1, 0.0, -0.1]])
    scores = np.array([[10.0], [11.0], [14.0], [14.02]]) + noise
    assert judge(scores, higher_is_better=True, nested=True).best == 2
    assert judge(-scores, higher_is_better=False, nested=True).best == 2
    assert judge(scores[::-1], higher_is_better=True, nested=True).best is None
    assert judge(scores[2:], higher_is_better=True, nested=False).best is None


# ---- processes -------------------------------------------------------------------------------------------------------


def shell(script: str) -> Callable[[str, Path, int], subprocess.Popen[bytes]]:
    return lambda action, folder, place: subprocess.Popen([sys.executable, "-c", script, str(folder)])


def test_trials_that_are_stopped_are_asked_to_save(tmp_path: Path) -> None:
    folders = [tmp_path / str(k) for k in range(3)]
    for folder in folders:
        folder.mkdir()
    wait = (
        "import pathlib, signal, sys, time\n"
        "at = pathlib.Path(sys.argv[1])\n"
        "signal.signal(signal.SIGTERM, lambda *_: ((at / 'saved').touch(), sys.exit(143)))\n"
        "(at / 'ready').touch()\n"
        "time.sleep(60)\n"
    )

    def stop(progress: Progress) -> None:
        if len(list(tmp_path.glob("*/ready"))) == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run_trials(folders, Load(1, 1.0, 1, 1.0), shell(wait), 2, stop)
    assert sorted(path.parent.name for path in tmp_path.glob("*/saved")) == ["0", "1"]


def test_a_trial_that_fails_ends_the_study_with_its_last_word(tmp_path: Path) -> None:
    (tmp_path / "log.txt").write_text("12:00:00 step 1\nError: the disk is full\n\n")
    with pytest.raises(TrialError, match=r"^the disk is full \(.*log.txt\)$"):
        run_trials([tmp_path], Load(1, 1.0, 1, 1.0), shell("raise SystemExit(1)"), 1, lambda progress: None)
