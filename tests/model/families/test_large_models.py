"""What only shows at the published size: copies of a transformer that stay in memory, and work that takes hours."""

import gc
import weakref
from dataclasses import replace

import pytest
import torch

import clipmill
from curation.runs.files import PROGRESS, START, SampleOrder, step_folder, step_video
from curation.storage.storage import Storage
from model.commands.sample_pair import write_pair
from model.families.wan import _files
from model.families.wan.sampler import WanSampler
from model.training.launch.stalls import StallWatch
from model.training.run import run
from model.training.tools.validate import validate
from tests.model.families.tiny_wan import wan_run
from tests.model.training.training_shards import write_photos

STAGES = [f"name: {each}, expert: {each}, steps: 2, lora: {{rank: 4}}" for each in ("high_noise", "low_noise")]


@pytest.fixture
def alive(monkeypatch):
    """For each transformer that is read, how many are in memory then. Python collects no cycle by itself meanwhile."""
    read, counts, read_transformer = [], [], _files.read_transformer

    def read_and_count(folder, dtype):
        network = read_transformer(folder, dtype)
        read.append(weakref.ref(network.blocks[0]))
        counts.append(sum(each() is not None for each in read))
        return network

    monkeypatch.setattr(_files, "read_transformer", read_and_count)
    gc.disable()
    yield counts
    gc.enable()


@pytest.mark.long
def test_each_expert_is_read_once_for_a_stage_and_once_for_a_sample(tmp_path, shards, wan_of, alive, monkeypatch):
    marks, mark = [], StallWatch.mark
    monkeypatch.setattr(StallWatch, "mark", lambda self, *args: marks.append(args[0]) or mark(self, *args))
    run(wan_run(tmp_path / "run", shards, wan_of("A14B"), *STAGES, validate=1, saving="validation_prompts: [a, b]"))
    videos = len(list(tmp_path.glob("run/*/samples/*.mp4")))
    assert (videos, alive) == (8, [1, 2, 1, 2])
    assert marks.count("validating") >= 2 * videos, "each step of the sampler is progress, of whichever expert"

    alive.clear()
    folder = Storage(tmp_path / "sample")
    SampleOrder(str(tmp_path / "run"), 1, "high_noise", 2, 5, "a dog", [1, 2]).write(folder)
    assert write_pair(folder.path()) is None
    assert (alive, folder.read(PROGRESS)) == ([1, 2], b"video 3 of 3")
    for step in (1, 2):
        model = tmp_path / "run/01-high_noise" / step_folder(step)
        clipmill.sample(model, "a dog", seed=5, output=tmp_path / "alone.mp4", offload=True)
        assert (tmp_path / "alone.mp4").read_bytes() == folder.read(step_video(step)) != folder.read(START)
    assert max(alive) == 2


def test_exchanged_loras_leave_nothing_behind(tmp_path, shards, wan):
    lora = run(wan_run(tmp_path, shards, wan, "name: a, steps: 2, lora: {rank: 4}"))
    sampler = WanSampler(wan, (), torch.device("cpu"), torch.bfloat16, True, 5, (32, 32), {"steps": 2})
    videos = []
    for loras in ((), [(str(lora), 1.0)], ()):
        sampler.loras = loras
        videos.append(sampler("a dog", None, 0))
    assert not torch.equal(videos[0], videos[1])
    assert torch.equal(videos[0], videos[2])


@pytest.mark.long
def test_a_caption_that_is_cut_is_reported(tmp_path, newer_wan, caplog):
    photos = write_photos(tmp_path / "photos", 2)
    (photos / "photo.0.txt").write_text("word " * 200)
    stage = "name: a, steps: 1, frame_buckets: [1], lora: {rank: 4}"
    config = wan_run(tmp_path / "run", photos, newer_wan, stage)
    of_images = replace(config, stages=(replace(config.stages[0], task="image_to_video"),))
    assert "1 clip has a caption of more than 512 tokens" in "\n".join(validate(of_images))
    run(config)
    assert "1 caption has more than 512 tokens" in caplog.text
    with pytest.warns(UserWarning, match="more than 512 tokens"):
        clipmill.sample(newer_wan, "word " * 200, frames=5, size=(32, 32), steps=1)
