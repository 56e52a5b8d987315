"""Clips encoded once, before the run: shards of latents."""

from __future__ import annotations

import json
import tarfile
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from click.testing import CliRunner

from model.commands.train import train as command
from model.data.shards import DataError
from model.data.table import SampleTable
from model.training import precompute as precompute_module
from model.training.config_file import ConfigError, render
from model.training.precompute import precompute
from model.training.run import run
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard


def test_precomputed_latents_train_like_clips(tmp_path: Path, shards: Path) -> None:
    config = small_run(
        tmp_path / "run", shards, f"preset: image-to-video-320, crop: center, fps: [12, 12], frames: 12, {FEW}"
    )
    path = tmp_path / "run.yaml"
    path.write_text(render(config))
    cli = CliRunner()
    found = cli.invoke(command, ["precompute", str(path), "-o", str(tmp_path / "latents")])
    assert "4 clips encoded" in found.output, found.output
    (tmp_path / "latents" / "000007.tar.tmp").write_bytes(b"what a killed run leaves")
    assert "0 clips encoded" in cli.invoke(command, ["precompute", str(path), "-o", str(tmp_path / "latents")]).output
    latents = replace(
        config, output=str(tmp_path / "b"), data=replace(config.data, shards=(str(tmp_path / "latents"),))
    )
    run(config)
    run(latents)
    losses = [
        [json.loads(line)["loss"] for line in next(folder.rglob("metrics.jsonl")).read_text().splitlines()]
        for folder in (tmp_path / "run", tmp_path / "b")
    ]
    # The same clips, crops and noise: what differs is the rounding of the latents to bfloat16, and the first frame.
    assert np.allclose(losses[0], losses[1], rtol=0.02)
    short = replace(latents, output=str(tmp_path / "c"), stages=(replace(config.stages[0], frames=13),))
    with pytest.raises(DataError, match="fewer precomputed frames"):
        run(short)


def test_latents_of_mixed_sizes_are_made_once_and_not_mixed_with_others(tmp_path: Path) -> None:
    """Portrait and landscape clips, each encoded at the size of its aspect-ratio bucket."""
    clips = [clip(0, size=(32, 64)), clip(1, size=(64, 32)), clip(2, size=(48, 48))]
    (tmp_path / "clips").mkdir()
    write_shard(tmp_path / "clips" / "0.tar", clips)
    config = small_run(tmp_path / "run", tmp_path / "clips", f"preset: image-to-video-320, aspect_buckets: true, {FEW}")
    latents = tmp_path / "latents"
    assert "3 clips encoded" in precompute(config, None, str(latents))
    table = SampleTable.open([str(latents)])
    sizes = set(zip(table.table["height"].to_pylist(), table.table["width"].to_pylist(), strict=True))
    assert sizes == {(24.0, 48.0), (40.0, 24.0), (32.0, 32.0)}
    run(replace(config, data=replace(config.data, shards=(str(latents),))))
    with pytest.raises(ConfigError, match=r"latents of other settings \(frames 4 then, 5 now\)"):
        precompute(replace(config, stages=(replace(config.stages[0], frames=5),)), None, str(latents))


def test_clips_with_long_keys_give_latents_and_latents_none(tmp_path: Path) -> None:
    key = "folder.of/" + "k" * 150
    write_shard(tmp_path / "0.tar", [(key, *clip(0, size=(32, 48))[1:])], form=tarfile.PAX_FORMAT)
    config = small_run(tmp_path / "run", tmp_path / "0.tar", f"preset: image-to-video-320, steps: 1, {FEW}")
    assert "1 clips encoded" in precompute(config, None, str(tmp_path / "latents"))
    found = SampleTable.open([str(tmp_path / "latents")])
    assert found.table["key"].to_pylist() == [key]
    made = replace(config, data=replace(config.data, shards=(str(tmp_path / "latents"),)))
    run(made)
    with pytest.raises(DataError, match=r"000000\.tar: holds latents already; set data\.shards to the shards of clips"):
        precompute(made, None, str(tmp_path / "again"))
    assert not (tmp_path / "again").exists()


def test_a_shard_without_a_readable_clip_gives_no_shard_of_latents(tmp_path: Path) -> None:
    (tmp_path / "clips").mkdir()
    key, _, facts, caption = clip(0, size=(32, 48))
    write_shard(tmp_path / "clips" / "0.tar", [(key, b"no video", facts, caption)])
    write_shard(tmp_path / "clips" / "1.tar", [clip(1, size=(32, 48))])
    config = small_run(tmp_path / "run", tmp_path / "clips", f"preset: image-to-video-320, steps: 1, {FEW}")
    latents = tmp_path / "latents"
    assert "1 clips encoded" in precompute(config, None, str(latents))
    assert [path.name for path in latents.glob("*.tar*")] == ["000001.tar"]
    run(replace(config, data=replace(config.data, shards=(str(latents),))))


def test_two_processes_that_encode_the_same_shard_do_not_write_into_one_file(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As `srun` starts them: without RANK. The second begins, and ends, while the first is at its second clip."""
    config = small_run(tmp_path / "run", shards, f"preset: image-to-video-320, {FEW}")
    precompute(config, None, str(tmp_path / "alone"))
    add, others = precompute_module._add, []

    def add_while_another_works(*args: Any) -> None:
        if not others:
            others.append(None)
            precompute(config, None, str(tmp_path / "both"))
        add(*args)

    monkeypatch.setattr(precompute_module, "_add", add_while_another_works)
    precompute(config, None, str(tmp_path / "both"))
    names = sorted(path.name for path in (tmp_path / "alone").iterdir())
    assert sorted(path.name for path in (tmp_path / "both").iterdir()) == names
    tar = "000000.tar"
    assert (tmp_path / "both" / tar).read_bytes() == (tmp_path / "alone" / tar).read_bytes()


def test_a_shard_of_latents_never_stands_there_without_its_index(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(precompute_module, "write_index", killed)
    with pytest.raises(KeyboardInterrupt):
        precompute(
            small_run(tmp_path / "run", shards, f"preset: image-to-video-320, {FEW}"), None, str(tmp_path / "latents")
        )
    assert [path.name for path in (tmp_path / "latents").iterdir()] == ["latents.json"]
