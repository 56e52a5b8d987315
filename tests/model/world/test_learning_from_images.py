"""A tiny Wan learns to move the shape of a first frame, in the direction that its prompt names.

Its prompts name nothing else, so color and shape can only come from the image. `pytest -s` prints the figures.
"""

import numpy as np
import pytest
import torch

from model.families.wan.model import WanModel
from model.families.wan.published import ClipShape
from model.training.run import run
from model.training.run_file.config_file import parse_config
from model.training.tools.precompute import precompute
from model.video_io import from_bytes, to_bytes
from model.world.corpus import DIRECTIONS, SEEN, SUBJECTS, Shot
from model.world.judge import Sample, right_fractions, track
from tests.benchmarks.studies.rendered_clips import resized, shard_of
from tests.model.world.small_wan import SIDE_PX, write_small_wan
from tests.model.world.test_learning_colors import CPU, HEAD, WAN

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600), pytest.mark.xdist_group("learning")]
CLIPS, STEPS = 1200, 2000  # a shape is learned later from an image than from a word
FITTING_STEPS = 2100  # after a third of these, the autoencoder itself turns one triangle in four into a square
GUIDANCE, TEST_SEED = 1.5, 10_000


def trained(folder, start):
    def shot(number):
        subject = SEEN[number % len(SEEN)]
        return Shot.random(np.random.default_rng(number), subject).frames(), {}, f"moves {subject.direction}"

    def config(shards):
        head = HEAD.format(output=folder / "run", shards=shards, micro_batch=16)
        stages = WAN.replace("text_to_video", "image_to_video").replace("steps: 1000", f"steps: {STEPS}")
        return parse_config(head + stages.replace("START", str(start)))

    shard_of(folder / "0.tar", shot, CLIPS)
    precompute(config(folder / "0.tar"), None, str(folder / "latents"))
    return run(config(folder / "latents"))


def samples_of(folder) -> list[Sample]:
    """Each first frame is new, and is that of a shot in a random direction: only the prompt says where to go."""
    model, shape, samples = WanModel.load(folder), ClipShape.load(folder), []
    for seed, subject in enumerate(SUBJECTS * 2, start=TEST_SEED):
        random = np.random.default_rng(seed)
        other = subject._replace(direction=str(random.choice(list(DIRECTIONS))))
        image = from_bytes(resized(Shot.random(random, other).frames()[:1], SIDE_PX))
        options = {"device": CPU, "text_dtype": torch.float32, "seed": seed, "steps": 12, "guidance": GUIDANCE}
        video = to_bytes(model.sample(f"moves {subject.direction}", shape, image=image, **options))
        samples.append(Sample(subject, video, track(video)))
    return samples


def test_a_video_keeps_the_color_and_shape_of_its_image_and_moves_as_its_prompt_says(tmp_path):
    samples = samples_of(
        trained(
            tmp_path,
            write_small_wan(tmp_path / "start", ["moves", *DIRECTIONS], reads_image=True, fitting_steps=FITTING_STEPS),
        )
    )
    kept = np.mean([not {"color", "shape"} & set(sample.wrong) for sample in samples])
    right = right_fractions(samples)
    print(f"right in {len(samples)} videos: {right}; color and shape: {kept:.2f}")
    assert min(kept, right["direction"]) >= 0.9
