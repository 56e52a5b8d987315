"""A run file from a user of the service reads only what is allowed, by whichever key and notation."""

import copy
import json
import typing
from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from pathlib import Path

import pytest

from curation.fetch.input_policy import InputPolicy
from model.training.run_file.config import TrainConfig
from model.training.run_file.config_file import ConfigError, parse_config
from model.training.run_file.untrusted import BUILT_IN, KEYS, NotAllowed, confined

DATA_KEYS = ("shards", "images", "validation", "only", "mix.shards", "mix.only")
PATH_KEYS = [f"{section}.{key}" for section in ("data", "stage") for key in DATA_KEYS]
PATH_KEYS += [f"model.{key}" for key in BUILT_IN]
PATH_KEYS += ["lora.start", "saving.validation_images"]


def leaves(hint: object) -> Iterator[object]:
    if typing.get_origin(hint) is typing.Literal:
        return
    if not typing.get_args(hint):
        yield hint
    for each in typing.get_args(hint):
        yield from leaves(each)


def keys_with_free_text(section: type) -> Iterator[str]:
    hints = typing.get_type_hints(section)
    for field in fields(section):
        for leaf in leaves(hints[field.name]):
            if is_dataclass(leaf):
                yield from keys_with_free_text(leaf)
            elif leaf not in (int, float, bool, type(None), ...):
                yield f"{section.__name__}.{field.name}"


def run_with(key: str, value: str, allowed: Path) -> TrainConfig:
    good = {"shards": [str(allowed / "shards")]}
    run = {"output": "run", "data": copy.deepcopy(good), "model": {}, "stages": [{"name": "one"}]}
    section, _, name = key.partition(".")
    if section == "model":
        run["model"][name] = value
        return parse_config(json.dumps(run))
    if section == "lora":
        run["stages"][0]["lora"] = {name: value}
        return parse_config(json.dumps(run))
    if section == "saving":
        run["stages"][0]["task"] = "image_to_video"
        return parse_config(json.dumps(run | {"saving": {name: [value]}}))
    leaf = name.removeprefix("mix.")
    data = good | {leaf: value if leaf == "only" else [*good["shards"], value]}
    (run if section == "data" else run["stages"][0])["data"] = data if leaf == name else {"mix": [good, data]}
    return parse_config(json.dumps(run))


@pytest.fixture
def allowed(tmp_path: Path) -> Path:
    for folder in ("allowed/shards", "secret"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "secret/0.tar").touch()
    (tmp_path / "allowed/link").symlink_to(tmp_path / "secret")
    return tmp_path / "allowed"


def test_every_key_with_free_text_is_classified() -> None:
    assert set(keys_with_free_text(TrainConfig)) == KEYS.keys(), "say in untrusted.KEYS what each such key is"


def test_the_tests_below_try_every_key_that_is_a_path() -> None:
    sections = {"DataConfig": "data", "StageDataConfig": "stage", "ShardSet": "data.mix", "ModelConfig": "model"}
    sections |= {"LoraConfig": "lora", "SavingConfig": "saving"}
    for key, kind in KEYS.items():
        section, _, name = key.partition(".")
        assert kind in ("text", "output", "server") or f"{sections[section]}.{name}" in PATH_KEYS


@pytest.mark.parametrize("key", PATH_KEYS)
def test_a_key_reads_nothing_outside(key: str, allowed: Path) -> None:
    policy = InputPolicy.of([str(allowed), "memory://open", "http://127.0.0.1:1/v1"], web=True)
    config = run_with(key, f"{allowed}/mine", allowed)
    assert confined(config, policy) == config
    secret = allowed.parent / "secret"
    for value in (
        str(secret), "secret", "~/secret", f"{allowed}/../secret", f"{allowed}/link", f"{allowed}-too", f"{allowed}*",
        f"file://{secret}", f"file://{allowed}/%2e%2e/secret", f"{allowed}/a::{secret}", f"simplecache::file://{secret}",
        "memory://closed/a", "memory://open/../closed", "http://127.0.0.1:1/v1/0.tar", "HTTP://127.0.0.1:1/v1/0.tar",
    ):  # fmt: skip
        with pytest.raises(ConfigError, match=key.rpartition(".")[2]):
            confined(run_with(key, value, allowed), policy)


@pytest.mark.parametrize(
    "pattern", ["{shards,link}", "{shards,..}/secret", "{..,{a,b}}/secret", "*/0.tar", "files", "{0..999999999}"]
)
def test_a_pattern_leads_nowhere_else(pattern: str, allowed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("model.training.run_file.untrusted._MOST_NAMES", 10)
    (allowed / "files").mkdir()
    (allowed / "files/0.tar").symlink_to(allowed.parent / "secret/0.tar")
    with pytest.raises(NotAllowed, match=r"data\.shards\.1"):
        confined(run_with("data.shards", f"{allowed}/{pattern}", allowed), InputPolicy.of([str(allowed)]))


@pytest.mark.parametrize("key", BUILT_IN)
def test_weights_are_no_pickle_and_no_link_to_elsewhere(key: str, allowed: Path) -> None:
    policy = InputPolicy.of([str(allowed)])
    (allowed / "svd.ckpt").touch()
    with pytest.raises(NotAllowed, match="may be a pickle"):
        confined(run_with(f"model.{key}", str(allowed / "svd.ckpt"), allowed), policy)
    (allowed / "model/unet").mkdir(parents=True)
    (allowed / "model/unet/model.safetensors").symlink_to(allowed.parent / "secret/0.tar")
    with pytest.raises(NotAllowed, match=r"model\.safetensors: not below"):
        confined(run_with(f"model.{key}", str(allowed / "model"), allowed), policy)


def test_only_the_operator_lets_a_run_log_to_a_server(allowed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WANDB_BASE_URL", server := "http://127.0.0.1:1")
    config = run_with("model.start", "random", allowed)
    config = replace(config, saving=replace(config.saving, wandb="project"))
    with pytest.raises(NotAllowed, match=r"saving\.wandb: .* --input"):
        confined(config, InputPolicy.of([str(allowed)], web=True))
    assert confined(config, InputPolicy.of([str(allowed), server])) == config


@pytest.mark.parametrize("name", ["../up", "/tmp/elsewhere", "a\\b"])
def test_a_stage_stays_in_the_output(name: str) -> None:
    with pytest.raises(ConfigError, match="it names a folder"):
        parse_config(json.dumps({"output": "run", "data": {"shards": ["a"]}, "stages": [{"name": name}]}))


def test_the_built_in_autoencoders_are_the_trainers() -> None:
    from model.families.svd.starting_point import HAAR_LEVELS

    assert BUILT_IN["autoencoder"] == {"from start", *HAAR_LEVELS}
