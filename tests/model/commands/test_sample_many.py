"""`clipmill sample` on a list of prompts or images."""

import shutil

import pytest
from click.testing import CliRunner

from model.commands.train import train
from model.tasks import VideoModel
from tests.model.commands.sample_command import QUICK, run, succeed


def test_many_are_those_of_single_runs_and_those_that_are_there_are_kept(work, tmp_path, monkeypatch):
    (tmp_path / "p.csv").write_text('name,prompt,seed\none,a dog,\nTwo words,"a cat, asleep",40\nthree,a dog,\n')
    model, out = work / "text-to-video", tmp_path / "out"
    monkeypatch.setenv("WORLD_SIZE", "2")
    for rank, said in (("0", "2 videos sampled, 0 were there"), ("1", "1 video sampled, 0 were there")):
        monkeypatch.setenv("RANK", rank)
        assert said in succeed("many", tmp_path / "p.csv", "--model", model, *QUICK, "-o", out).output
    monkeypatch.undo()
    assert sorted(path.name for path in out.iterdir()) == ["Two words.mp4", "one.mp4", "three.mp4"]
    for name, prompt, seed in (("one", "a dog", 5), ("Two words", "a cat, asleep", 40), ("three", "a dog", 7)):
        alone = [
            "text-to-video",
            "--model",
            model,
            "--prompt",
            prompt,
            *QUICK,
            "--seed",
            seed,
            "-o",
            tmp_path / "x.mp4",
        ]
        succeed(*alone)
        assert (out / f"{name}.mp4").read_bytes() == (tmp_path / "x.mp4").read_bytes(), name
    before = (out / "one.mp4").stat().st_mtime_ns
    (out / "three.mp4").unlink()
    assert (
        "1 video sampled, 2 were there"
        in succeed("many", tmp_path / "p.csv", "--model", model, *QUICK, "-o", out).output
    )
    assert (out / "one.mp4").stat().st_mtime_ns == before


def test_many_from_images_that_lie_beside_the_list(work, tmp_path):
    (tmp_path / "i.csv").write_text("name,image\none,pictures/a.png\n")
    (tmp_path / "pictures").mkdir()
    shutil.copy(work / "a.png", tmp_path / "pictures/a.png")
    model = work / "image-to-video"
    succeed("many", tmp_path / "i.csv", "--model", model, *QUICK, "-o", tmp_path / "out")
    succeed("image-to-video", "--model", model, "--image", work / "a.png", *QUICK, "-o", tmp_path / "x.mp4")
    assert (tmp_path / "out/one.mp4").read_bytes() == (tmp_path / "x.mp4").read_bytes()


def test_an_image_that_cannot_be_read_costs_its_own_row(work, tmp_path):
    (tmp_path / "i.csv").write_text("name,image\nbroken,broken.png\nwhole,a.png\n")
    (tmp_path / "broken.png").write_text("no picture")
    shutil.copy(work / "a.png", tmp_path / "a.png")
    arguments = ["many", tmp_path / "i.csv", "--model", work / "image-to-video", *QUICK, "-o", tmp_path / "out"]
    for said in ("1 video sampled, 0 were", "0 videos sampled, 1 was"):
        found = run(*arguments)
        assert found.exit_code == 1
        assert f"left out: {tmp_path / 'broken.png'}" in found.output
        assert f"{said} there already\nError: 1 image cannot be read" in found.output
    assert [path.name for path in (tmp_path / "out").iterdir()] == ["whole.mp4"]


@pytest.mark.parametrize(
    ("model", "text", "said"),
    [
        (
            "text-to-video",
            "name,image\na,b\n",
            "columns: name, image; this model wants name,prompt",
        ),
        ("text-to-video", "name,prompt\n", "holds no rows"),
        ("text-to-video", "name,prompt\na,b\na,c\n", "line 3: the name a is there already"),
        ("text-to-video", "name,prompt\n../a,b\n", "line 2: '../a' is not a valid file name"),
        ("text-to-video", "name,prompt\na\n", "line 2: no prompt"),
        ("text-to-video", "name,prompt\na,a cat, asleep\n", "line 2: 3 cells for 2 columns"),
        ("text-to-video", f"name,prompt\n{'漢' * 100},a\n", "is too long for a file"),
        ("text-to-video", "name,prompt,seed\na,b,-1\n", "line 2: the seed '-1' is not an integer"),
        ("text-to-video", 'name,prompt\na,"b\n', "p.csv, line 2: not a row of a table (unexpected end of data)"),
        ("image-to-video", "name,image\na,nothing.png\n", "nothing.png: no such file"),
        ("orbit", "name,image\na,b\n", "orbit models are not sampled from a list"),
    ],
)
def test_a_wrong_list_is_one_line_before_a_model_is_loaded(work, tmp_path, monkeypatch, model, text, said):
    monkeypatch.setattr(VideoModel, "load", lambda *_, **__: pytest.fail("loaded"))
    (tmp_path / "p.csv").write_text(text)
    found = run("many", tmp_path / "p.csv", "--model", work / model, "-o", tmp_path / "out")
    assert found.exit_code == 2, found.output
    assert said in " ".join(found.output.split())
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(("rank", "world_size"), [("x", "2"), ("2", "2"), ("-1", "2"), ("0", "0")])
def test_a_process_that_is_none_of_the_others_is_one_line(work, tmp_path, monkeypatch, rank, world_size):
    monkeypatch.setattr(VideoModel, "load", lambda *_, **__: pytest.fail("loaded"))
    monkeypatch.setenv("RANK", rank)
    monkeypatch.setenv("WORLD_SIZE", world_size)
    (tmp_path / "p.csv").write_text("name,prompt\na,b\n")
    found = run("many", tmp_path / "p.csv", "--model", work / "text-to-video", "-o", tmp_path / "out")
    assert found.exit_code == 2
    assert f"RANK={rank} WORLD_SIZE={world_size}: RANK goes from 0 to WORLD_SIZE - 1" in found.output
    encoding = CliRunner().invoke(train, ["precompute", str(tmp_path / "run.yaml"), "-o", str(tmp_path / "latents")])
    assert encoding.exit_code == 2
    assert f"RANK={rank} WORLD_SIZE={world_size}: RANK goes" in encoding.output
