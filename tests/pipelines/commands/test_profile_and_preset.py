"""`clipmill curate --profile --preset`."""

from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from curation.rules import presets
from pipelines.commands import curate, score, spec, submit
from pipelines.spec import Spec
from pipelines.spec.changes import resolve
from pipelines.spec.sections import Decision


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Spec]:
    specs: list[Spec] = []
    monkeypatch.setattr(curate, "run", lambda spec, *_, **__: specs.append(spec))
    return specs


def test_a_profile_with_every_role_gets_every_rule(started: list[Spec]) -> None:
    result = CliRunner().invoke(curate.command, "videos --profile paper --preset paper")
    assert (result.exit_code, result.output) == (0, "")
    assert started[0].decision.rules == presets.read("paper")["rules"]


def test_rules_without_a_model_are_left_out_and_named(started: list[Spec]) -> None:
    result = CliRunner().invoke(
        curate.command, "videos --profile paper --preset paper --set models.roles.aesthetic=off"
    )
    assert list(started[0].decision.rules) == ["motion.coarse", "similarity", "text_area"]
    assert "skipping the rule on aesthetic" in result.stderr


def test_the_jobs_own_rule_replaces_the_presets(started: list[Spec], tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("input: {uris: [videos]}\ndecision: {rules: {text_area: {max: 0.5}}}")
    CliRunner().invoke(curate.command, [str(tmp_path / "job.yaml"), "--preset", "paper", "--profile", "off"])
    assert started[0].decision.rules == {"motion.coarse": {"drop_lowest": "25%"}, "text_area": {"max": 0.5}}


@pytest.mark.parametrize(
    ("options", "preset"),
    [("", "clean"), ("--partition 1/3", "clean"), ("--preset none", "none"), ("--set decision.preset=off", "none")],
)
def test_a_new_job_is_clean_unless_it_asks_for_no_preset(started: list[Spec], options: str, preset: str) -> None:
    result = CliRunner().invoke(curate.command, f"videos --set decision.rules.height.min=240 {options}")
    assert (result.exit_code, result.output) == (0, "")
    decision, expected = started[0].decision, presets.read(preset)
    assert (decision.preset, decision.crop) == (preset, expected.get("crop"))
    assert decision.rules == {"height": {"min": 240}, **expected["rules"]}


def test_the_template_is_clean(tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text(CliRunner().invoke(spec.command, "template").output)
    rendered = yaml.safe_load(CliRunner().invoke(spec.command, ["render", str(tmp_path / "job.yaml")]).output)
    assert rendered["decision"]["rules"] == presets.read("clean")["rules"]


@pytest.mark.parametrize("preset", ["none", "clean", "offline"])
def test_a_dataset_keeps_its_preset_and_rules_until_others_are_named(
    started: list[Spec], tmp_path: Path, preset: str
) -> None:
    def decision(options: str) -> Decision:
        assert (
            CliRunner().invoke(curate.command, f"videos -o {tmp_path} --set scores.checks=on {options}").exit_code == 0
        )
        return started[-1].decision

    first = decision(f"--preset {preset} --set decision.rules.height.min=240 --set on_error=keep")
    (tmp_path / "job.yaml").write_text(started[0].as_yaml())
    for options in ("", "--add"):
        again = decision(options)
        assert (again, list(again.rules), started[-1].on_error) == (first, list(first.rules), "keep")
    assert decision("--set decision.rules={}") == decision(f"--preset {preset}")
    assert decision(f"--preset {preset}").rules.keys() == first.rules.keys() - {"height"}
    assert decision("--preset none") == Decision(preset="none")
    assert decision("--add --preset none") == Decision(preset="none", rules={"height": {"min": 240}})


def test_an_unknown_preset_lists_the_known_ones() -> None:
    result = CliRunner().invoke(curate.command, "videos --preset papr")
    assert result.exit_code == 2
    assert "paper-text-7" in result.stderr


def test_a_spec_names_a_preset_and_the_option_replaces_it(started: list[Spec], tmp_path: Path) -> None:
    path = tmp_path / "job.yaml"
    path.write_text("input: {uris: [videos]}\ndecision: {preset: clean}")
    for options in ([], ["--preset", "offline"]):
        CliRunner().invoke(curate.command, [str(path), *options])
    clean, offline = (spec.decision for spec in started)
    assert (clean.name, clean.crop, clean.rules) == ("default", "auto", presets.read("clean")["rules"])
    assert (offline.preset, offline.crop, list(offline.rules)) == ("offline", None, ["motion.coarse", "text_area"])
    path.write_text("input: {uris: [videos]}\ndecision: {preset: claen}")
    assert "decision.preset: no preset is called 'claen'" in CliRunner().invoke(curate.command, [str(path)]).stderr


def test_submit_leaves_the_presets_rules_to_the_service_which_sees_the_dataset(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[Spec] = []
    monkeypatch.setattr(submit.Client, "submit", lambda _, spec: sent.append(spec) or "job")
    assert CliRunner().invoke(submit.submit, "videos --preset clean").output == "job\n"
    assert CliRunner().invoke(submit.submit, "videos").output == "job\n"
    assert [spec.decision.model_dump(exclude_unset=True) for spec in sent] == [{"preset": "clean"}, {}]
    assert "skipping the rule on aesthetic" in CliRunner().invoke(submit.submit, "videos --preset paper").stderr
    assert CliRunner().invoke(submit.submit, "job --score --preset clean").exit_code == 2


def test_score_and_submit_take_a_profile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []
    monkeypatch.setattr(score, "run", lambda spec, *_: sent.append(spec.models.profile))
    monkeypatch.setattr(submit.Client, "submit", lambda _, spec: sent.append(spec.models.profile))
    monkeypatch.setattr(submit.Client, "score", lambda _, job, scoring: sent.append(scoring.changes))
    (tmp_path / "job.yaml").write_text("input: {uris: [videos]}")
    CliRunner().invoke(score.command, [str(tmp_path), "--profile", "offline"])
    CliRunner().invoke(submit.submit, "videos --profile small")
    CliRunner().invoke(submit.submit, "job --score --profile paper")
    assert sent == ["offline", "small", ("models.profile=paper",)]
    assert "no --set, --profile" in CliRunner().invoke(submit.submit, "videos --add -o job --profile small").output


def test_a_profile_turns_on_the_roles_that_an_earlier_score_turned_off(tmp_path: Path, monkeypatch) -> None:
    def scored(options: str) -> set[str]:
        monkeypatch.setattr(score, "run", lambda job, *_: (tmp_path / "job.yaml").write_text(job.as_yaml()))
        assert CliRunner().invoke(score.command, f"{tmp_path} {options}").exit_code == 0
        return set(resolve(str(tmp_path), ()).models.choices())

    (tmp_path / "job.yaml").write_text("input: {uris: [videos]}")
    every = scored("--profile small")
    fewer = scored("--set models.roles.caption_spatial=off --set models.profile=small")
    assert every - fewer == {"caption_spatial"}
    assert scored("") == fewer
    assert scored("--profile small") == every
