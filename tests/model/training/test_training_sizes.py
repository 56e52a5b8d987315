"""A run that nothing could train is refused before it takes time or memory."""

import json

import pytest
from click.testing import CliRunner

from model.commands.train import train
from model.families.svd import starting_point
from model.training.run_file.config_file import ConfigError, parse_config


def run_file(stage: dict, **sections: object) -> str:
    return json.dumps({"output": "run", "data": {"shards": ["a"]}, "stages": [{"name": "one"} | stage]} | sections)


@pytest.mark.parametrize(
    ("stage", "sections", "key"),
    [
        ({"height": 57600}, {}, "one.height x width"),
        ({"frames": 14000}, {}, "one.frames x height x width"),
        ({"global_batch": 10**9}, {}, "one.global_batch"),
        ({"lora": {"rank": 10**6}}, {}, "one.lora.rank"),
        ({"data": {"workers": 10**5}}, {}, "data.workers"),
        ({}, {"model": {"channels": [320, 320_000]}}, "model.channels"),
    ],
)
def test_an_impossible_size_is_named_and_nothing_is_written(stage, sections, key, tmp_path):
    path = tmp_path / "run.yaml"
    path.write_text(run_file(stage, output=str(tmp_path / "run"), **sections))
    refused = CliRunner().invoke(train, [str(path)])
    assert refused.exit_code == 1
    assert f"{key}: " in refused.output
    assert "cannot fit any machine" in refused.output
    assert list(tmp_path.iterdir()) == [path]


def test_five_seconds_of_4k_are_left_to_the_estimate():
    assert parse_config(run_file({"frames": 121, "height": 2176, "width": 3840})).stages[0].frames == 121


def test_a_network_beyond_the_main_memory_is_not_built(monkeypatch):
    monkeypatch.setattr(starting_point, "available_memory", lambda *_: 1 << 28)
    model = {"size": "tiny", "channels": [32, 1344], "autoencoder": "haar", "image_encoder": "untrained"}
    config = parse_config(run_file({}, model=model))
    with pytest.raises(ConfigError, match=r"model\.channels: the network cannot fit"):
        starting_point.starting_point(config, config.stages[0], None)
