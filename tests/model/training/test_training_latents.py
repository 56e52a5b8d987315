"""Clips encoded once, before the run: shards of latents."""

import json
import tarfile
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from click.testing import CliRunner

from curation.dataset.copies import clips_in_latents, noted_copies
from curation.storage.storage import Storage
from model.commands.train import train as command
from model.data.latents import autoencoder_hash, pack_latents, posterior
from model.data.sample import signed
from model.data.shards import DataError
from model.data.table import SampleTable
from model.tasks.random_model import _kl_autoencoder
from model.training.run import run
from model.training.run_file.config_file import ConfigError, render
from model.training.stage_data.latents_check import AUTOENCODER, check_autoencoder
from model.training.tools import precompute as precompute_module
from model.training.tools.precompute import precompute
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_shards import clip, write_shard


def test_precomputed_latents_train_like_clips(tmp_path: Path, shards: Path) -> None:
    config = small_run(
        tmp_path / "run", shards, f"preset: image-to-video-320, crop: center, fps: [12, 12], frames: 14, {FEW}"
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
    # The same clips, crops and noise: what differs is the rounding of the latents to bfloat16.
    assert np.allclose(losses[0], losses[1], rtol=0.005)
    short = replace(latents, output=str(tmp_path / "c"), stages=(replace(config.stages[0], frames=15),))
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
    assert "1 clip encoded" in precompute(config, None, str(tmp_path / "latents"))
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
    assert "1 clip encoded" in precompute(config, None, str(latents))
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


def _members(folder: Path) -> dict[str, bytes]:
    found = {}
    for path in folder.rglob("*.tar"):
        with tarfile.open(path) as tar:
            found |= {f"{path.parent.name == 'validation'} {each.name}": tar.extractfile(each).read() for each in tar}
    return found


def test_repeating_precompute_encodes_only_what_changed_and_ends_as_a_new_folder_would(tmp_path: Path) -> None:
    export, latents = tmp_path / "dataset/shards/default", tmp_path / "latents"
    for folder in (export / "train", export / "validation", tmp_path / "dataset/decisions"):
        folder.mkdir(parents=True)
    gone, moved, captioned, cropped, held_out = (clip(number, size=(32, 48)) for number in range(5))
    write_shard(export / "train/0.tar", [gone])
    write_shard(export / "train/1.tar", [moved, captioned, cropped])
    write_shard(export / "validation/0.tar", [held_out])
    config = small_run(tmp_path / "run", export, "preset: image-to-video-320")
    assert precompute(config, None, str(latents)).startswith("5 clips encoded")
    assert noted_copies(Storage(tmp_path / "dataset")) == [(str(latents), "latents")]
    assert clips_in_latents(Storage(latents)) >= {"clip0000", "clip0004"}
    write_shard(export / "train/0.tar", [moved])
    write_shard(export / "train/1.tar", [(*captioned[:3], "corrected"), clip(3, size=(32, 40))])
    said = precompute(config, None, str(latents))
    assert said.startswith("1 clip encoded")
    assert "3 were there already (1 with another caption or json), 1 deleted" in said
    assert "clip0000" not in clips_in_latents(Storage(latents))
    precompute(config, None, str(tmp_path / "new"))
    assert _members(latents) == _members(tmp_path / "new")
    assert _members(latents)["False clip0002.txt"] == b"corrected"
    with pytest.raises(ConfigError, match=r"holds shards, but no latents\.json"):
        precompute(config, None, str(export / "train"))


@pytest.mark.parametrize(
    "has_hash", [pytest.param(True, marks=pytest.mark.long), False], ids=["with a hash", "of an earlier release"]
)
def test_latents_of_an_autoencoder_of_the_same_kind_and_shape_are_refused(tmp_path: Path, has_hash: bool) -> None:
    ours, other = _kl_autoencoder(), _kl_autoencoder()
    ends = torch.randint(255, (2, 16, 16, 3), dtype=torch.uint8)
    latents = pack_latents(*posterior(ours, signed(ends)), ends, 7.0)
    meta = {"frames": 2, "width": 16, "height": 16} | ({AUTOENCODER: autoencoder_hash(ours)} if has_hash else {})
    table = SampleTable.open([str(write_shard(tmp_path / "0.tar", [("a", latents, meta, "")], "latents"))])
    check_autoencoder(table, ours)
    with pytest.raises(DataError, match="latents of another autoencoder"):
        check_autoencoder(table, other)
