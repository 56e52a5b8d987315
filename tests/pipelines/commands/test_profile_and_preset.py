"""`clipmill curate --profile --preset`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from curation.rules import presets
from pipelines.commands import curate, score, submit
from pipelines.spec import Spec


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


def test_submit_sends_the_presets_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[Spec] = []
    monkeypatch.setattr(submit.Client, "submit", lambda _, spec: sent.append(spec) or "job")
    assert CliRunner().invoke(submit.submit, "videos --preset clean").output == "job\n"
    assert (sent[0].decision.preset, sent[0].decision.rules) == ("clean", presets.read("clean")["rules"])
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
