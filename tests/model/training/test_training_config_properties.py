"""What holds for any run file: it is read as it was written, and every bad value is refused by the path of its key."""

import math
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, parse_config, render, template
from tests.any_data import ANY, paths, put

WRITTEN = render(parse_config(template(["camera-static"], tiny=True)))
"""Every key, those of a LoRA too."""
PATHS = sorted(paths(yaml.safe_load(WRITTEN)))


def read(path: tuple[str, ...], value: Any) -> TrainConfig | None:
    """The configuration with this value; None where it is refused, which must be by its key."""
    try:
        return parse_config(yaml.safe_dump(put(yaml.safe_load(WRITTEN), path, value)), "run.yaml")
    except ConfigError as error:
        assert path[-1] in str(error)  # noqa: PT017  # not all are refused
        return None


@given(st.sampled_from(PATHS), ANY)
def test_a_value_is_taken_or_refused_by_its_key(path: tuple[str, ...], value: Any) -> None:
    config = read(path, value)
    assert config is None or parse_config(render(config)) == config


@pytest.mark.parametrize("path", PATHS, ids=".".join)
def test_no_key_takes_what_nobody_could_mean(path: tuple[str, ...]) -> None:
    """A stage is called by its number or its name."""
    with pytest.raises(ConfigError, match=r"\.".join(r"[\w-]+" if key.isdigit() else key for key in path)):
        parse_config(yaml.safe_dump(put(yaml.safe_load(WRITTEN), path, {"no such key": [math.nan]})), "run.yaml")
