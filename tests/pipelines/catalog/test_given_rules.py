"""Rules that extend a preset or a decision."""

import pytest
from click.testing import CliRunner

import clipmill
from pipelines.commands.main import main
from tests.synthetic import make_dataset

pytestmark = pytest.mark.quick
BASE = {"crop": "auto", "crop_loss": {"max": 0.3}, "width": {"min": 1}, "height": {"min": 1}}


@pytest.fixture
def clips(tmp_path):
    box = {"clean_left": 0, "clean_top": 0, "clean_right": 1, "clean_bottom": 0.75, "crop_area": 0.75, "black": 0.0}
    root = make_dataset(tmp_path / "out", clips=4, media=False, change=lambda _, row: row.update(box, picture_area=1))
    opened = clipmill.open(root)
    opened.decide(BASE)
    return opened


def bounds(record):
    return {name: rule["resolved"] for name, rule in record["rules"].items()} | {"crop": record.get("crop")}


@pytest.mark.parametrize(
    ("own", "changed", "removed"),
    [
        ({}, {}, []),
        ({"rules": {"frames": {"min": 2}, "width": {"max": 99}}}, {"frames": {"min": 2}, "width": {"max": 99}}, []),
        ({"height": None, "crop": "auto"}, {}, ["height"]),
        ({"rules": {}, "crop": False}, {"crop": None}, ["crop_loss"]),
        ({"crop_loss": {"max": 0.5}}, {"crop_loss": {"max": 0.5}}, []),
    ],
)
def test_rules_replace_remove_and_add_to_those_that_they_extend(clips, own, changed, removed):
    wanted = {name: value for name, value in (BASE | changed).items() if name not in removed}
    assert bounds(clips.decide({"extends": "default"} | own, "more")) == wanted


def test_manual_choices_add_up(clips):
    first, second, third, _ = (clip.clip_id for clip in clips)
    clips[:2].drop()
    record = clips.decide({"extends": "default", "by_hand": {"keep": [third], "reset": [first]}}, "more")
    assert record["rules"]["by_hand"]["resolved"] == {"keep": [third], "drop": [second]}


@pytest.mark.parametrize("name", ["nice", 3, ["clean"], "../default"])
def test_what_can_be_extended_is_named(clips, name):
    with pytest.raises(clipmill.RulesError, match=r"no decision or preset is called .*; there are: default, clean"):
        clips.filter({"extends": name})


def test_the_command_extends_a_preset_and_warns_when_rules_are_lost(clips, tmp_path):
    def decide(text, *options):
        (tmp_path / "rules.yaml").write_text(text)
        return CliRunner().invoke(main, ["decide", clips.path, "--rules", str(tmp_path / "rules.yaml"), *options])

    wanted = BASE | {"black": {"max": 0.1}, "frames": {"min": 2}}
    wanted |= {"text_area": {"max": 0.2}, "motion.coarse": {"min": 0.01}}
    assert decide("{extends: clean, frames: {min: 2}}", "--name", "a").stderr == ""
    assert decide("frames: {min: 2}", "--preset", "clean").stderr == ""
    assert bounds(clips.decision("a").record) == bounds(clips.decision("clean").record) == wanted
    assert "leave the preset out" in decide("extends: default", "--preset", "clean").stderr
    assert decide("{extends: default, height: null}").stderr == ""
    assert "replaces decision default, without its rules for crop, width. To add" in decide("frames: {min: 2}").stderr
    repeated = [decide("frames: {min: 2}", "--validation", "50%") for _ in range(2)]
    assert [(each.exit_code, each.stderr) for each in repeated] == [(0, "")] * 2
