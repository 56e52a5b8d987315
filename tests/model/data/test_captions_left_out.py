"""Captions that a stage leaves out are told, with the line that would use them."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from model.commands.train import train as command
from model.data.selection import advice, unnamed
from model.data.table import SampleTable
from model.training.stage_data.samples import stage_data
from tests.model.training.training_configs import small_run, written
from tests.model.training.training_shards import clip, write_shard

pytestmark = pytest.mark.quick
PAPER = {"spatial": 0.5, "temporal": 0.25, "merged": 0.25}


def shards(folder: Path) -> Path:
    """One clip with the paper's captions and a short and a long one, one with a short one alone."""
    all_, alone = clip(0, caption_short="short", caption_long="long"), clip(1, caption_short="short")
    for kind in ("caption_spatial", "caption_temporal"):
        del alone[2][kind]
    write_shard(folder / "0.tar", [all_, alone])
    return folder


def test_kinds_that_weights_do_not_name_are_counted_where_others_are_drawn(tmp_path: Path) -> None:
    table = SampleTable.open([str(shards(tmp_path))])
    assert unnamed(table, PAPER) == {"short": 1, "long": 1}  # the other clip gives its short one
    assert unnamed(table, PAPER | {"short": 0, "long": 1}) == {}  # a kind of weight 0 is left out on purpose
    assert advice(table, PAPER | {"short": 0, "long": 1}) == ""


def test_validate_proposes_a_line_that_the_run_file_takes(tmp_path: Path) -> None:
    config = small_run(tmp_path / "run", shards(tmp_path), "preset: video-320")
    said = CliRunner().invoke(command, ["validate", written(tmp_path, config)]).output
    line = said.partition("To train on them too: `")[2].partition("`")[0]
    assert line == "caption_weights: {spatial: 0.5, temporal: 0.25, merged: 0.25, short: 0.25, long: 0.25}"
    taken = small_run(tmp_path / "run", tmp_path, f"preset: video-320, {line}", "preset: image-to-video-320")
    for stage in taken.stages:  # the second one has the weights of old, and reads no captions
        assert stage_data(taken.data, stage, seed=0, size_multiple=8).advice == ""
