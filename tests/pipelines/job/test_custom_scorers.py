"""Users' scorers in jobs: inputs, failures, gates, versions, the second pass, and whose code is imported."""

import ctypes
import os
import sys
from typing import TYPE_CHECKING

import numpy as np
import pytest
from click.testing import CliRunner

import clipmill
from clipmill import CannotScore, Column, Frames, Refused, Scorer, scorer
from curation.fetch.input_policy import InputPolicy
from pipelines.catalog.dataset import Dataset
from pipelines.commands.main import main
from pipelines.job.plan import Node, make_plan
from pipelines.job.rates import measured
from pipelines.service.jobs.manager import Jobs
from pipelines.service.jobs.store import JobError
from pipelines.spec import read_spec
from pipelines.spec.changes import Scoring
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import write_short_films

if TYPE_CHECKING:
    from numpy.typing import NDArray

SMALL = {"clips": {"min": "1 s", "max": "4 s"}, "scores": {"text": "off"}, "shards": {"write": False}}
WITH_SETTINGS = """
from dataclasses import dataclass
import clipmill

@dataclass
class Settings:
    gain: float = 2.0
    more: Later | None = None

class Later:
    pass

SETTINGS = Settings()

@clipmill.scorer
def gain(duration_s):
    return SETTINGS.gain
"""


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    """One clip each, of 30 to 37 frames."""
    return write_short_films(tmp_path_factory.mktemp("scorers") / "videos", 8)


@pytest.fixture
def curate(videos, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    with in_process():
        yield lambda *scorers, **spec: clipmill.curate(
            videos, tmp_path / "out", scorers=scorers, preset="none", **SMALL | spec
        )


def column(clips, name):
    return clips.to_arrow().sort_by("frames")[name].to_pylist()


def quick(function, name, **options):
    """Without a process of its own."""
    return scorer(name=name, timeout_s=None, **options)(function)


def length(offset=0):
    return quick(lambda duration_s: round(25 * duration_s) + offset, "length", version=offset)


@pytest.mark.long
def test_scorers_get_what_they_declare(curate):
    clips = curate(
        quick(lambda keys, motion_coarse: f"{keys} {motion_coarse > 0}", "both", kind="text"),
        quick(lambda frames: str(frames.shape), "keys", kind="label"),
        quick(lambda frames: frames.shape, "small", kind="vector", frames=Frames(2, 36)),
        quick(lambda times: times, "when", kind="per_frame", frames=Frames(2, 128)),
        quick(lambda data, media_size=0: len(data), "size"),
    )
    assert column(clips, "both")[0] == "(3, 72, 128, 3) True"
    assert column(clips, "small")[0] == [3, 36, 64, 3]
    assert column(clips, "when")[0] == pytest.approx([0, 0.5, 1], abs=0.03)
    assert column(clips, "size") == column(clips, "media_size")


@pytest.mark.long
def test_a_scorers_words_reach_the_report_and_the_command_line(curate, tmp_path):
    frames = quick(lambda duration_s: round(25 * duration_s), "n", words=clipmill.Words("frame count", low="too few"))
    clips = curate(frames, decision={"rules": {"n": {"min": 33}, "duration_s": {"max": 1.4}}})
    assert '<th scope="col">Too few</th>' in (tmp_path / "out/report.html").read_text()
    shortest = column(clips, "clip_id")[0]
    for command in (["browse", clips.path], ["edit", "crop", clips.path, shortest, "none"]):
        assert "too few" in CliRunner().invoke(main, list(map(str, command))).output


@pytest.mark.long
def test_other_rates_and_sizes_are_decoded_from_the_clip(curate):
    count = lambda frames: len(frames)  # noqa: E731
    clips = curate(quick(count, "every", frames=Frames(25)), quick(count, "large", frames=Frames(short_side=720)))
    assert column(clips, "every") == list(range(30, 38))
    assert column(clips, "large") == [3] * 8


class Fragile(Scorer):
    columns = (Column("fragile"),)
    timeout_s = 3
    expensive = True  # so that the clips of all videos are one batch

    def score(self, clips):
        ways = [
            lambda: 1 / 0,
            lambda: ctypes.PyDLL(None).sleep(600),  # in native code, holding the interpreter's lock
            lambda: os._exit(9),
            lambda: "0.5",
            lambda: np.ones(3),
            lambda: np.nan,
            lambda: CannotScore("no_face", "there is none"),
            lambda: 0.5,
        ]
        return [ways[clip.row["frames"] - 30]() for clip in clips]


@pytest.mark.long
def test_a_failure_costs_one_clip_of_a_batch_its_score(curate):
    with pytest.warns(UserWarning, match="fragile failed on 6 of 8 clips"):
        clips = clipmill.score(curate().path, scorers=[Fragile])
    assert column(clips, "fragile") == [None] * 7 + [0.5]
    raised, *others = column(clips, "fragile_error")
    assert raised.startswith("scorer_error: ZeroDivisionError: division by zero (in <lambda>, line ")
    assert others == [
        "timeout: no result after 3 s",
        "crashed: the scorer's process ended with exit code 9",
        "wrong_type: expected a number, got str",
        "wrong_type: expected a number, got ndarray of shape (3,)",
        "non_finite",
        "no_face",
        None,
    ]


@pytest.mark.long
def test_a_new_version_scores_its_own_columns_again_and_moves_its_gate(curate):
    later = quick(lambda: np.random.default_rng().random(), "later")
    gates = {"length": {"min": 34}, "black": {"max": 0.5}, "height": {"min": 10}}
    first = curate(length(), later, gates=gates)
    before = column(first, "later")
    assert column(first, "gate") == ["length"] * 4 + [None] * 4
    assert [each is None for each in before] == [True] * 4 + [False] * 4
    second = curate(length(2), later, gates=gates)
    assert column(second, "length") == list(range(32, 40))
    assert column(second, "gate") == ["length"] * 2 + [None] * 6
    assert column(second, "later")[4:] == before[4:]
    assert column(second, "later").count(None) == 2


@pytest.mark.long
def test_a_score_is_cleared_when_its_input_is_scored_again_without_it(curate):
    double = quick(lambda length: [2 * length], "double", kind="vector")
    last = quick(lambda double: double[0] + 1, "last")
    path = curate(length(), double, last, quick(lambda height: height, "other")).path
    clips = clipmill.score(path, scorers=[length(2)])
    for name in ("double", "double_model", "last"):
        assert column(clips, name) == [None] * 8
    assert column(clips, "other") == [72] * 8
    assert column(clipmill.score(path, scorers=[length(2), double, last]), "last") == list(range(65, 81, 2))


@pytest.mark.long
def test_a_join_clears_the_scores_of_the_clips_whose_input_it_changes(curate, tmp_path):
    clips, double = curate(), quick(lambda stars: 2 * stars, "double")
    ids = column(clips, "clip_id")
    clips.join({"clip_id": ids[:3], "stars": [1, 2, 3]})
    assert column(clipmill.score(clips.path, scorers=[double]), "double")[:4] == [2, 4, 6, None]
    (tmp_path / "stars.csv").write_text(f"clip_id,stars\n{ids[1]},2\n{ids[2]},30\n{ids[3]},40\n")
    result = CliRunner().invoke(main, ["join", clips.path, str(tmp_path / "stars.csv")])
    assert "double is cleared in 2 clips" in result.stderr
    assert column(clips, "double")[:4] == [2, 4, None, None]
    assert column(clipmill.score(clips.path, scorers=[double]), "double")[:4] == [2, 4, 60, 80]


@pytest.mark.long
def test_expensive_scorers_see_only_what_the_cheap_rules_keep(curate):
    slow = quick(lambda length: -length, "slow", expensive=True)
    rules = {"slow": {"drop_lowest": "50%"}, "length": {"drop_lowest": "50%"}}
    scores = {"text": "off", "expensive": "kept"}
    clips = curate(slow, length(), scores=scores, decision={"rules": rules})
    assert column(clips, "slow") == [None] * 4 + [-34, -35, -36, -37]
    assert column(clips.decision(), "frames") == [34, 35]
    assert None not in column(curate(slow, length(), scores=scores), "slow")


@pytest.mark.parametrize(
    ("given", "spec", "said"),
    [
        (len, {}, "is not a scorer"),
        ("nowhere:x", {}, "no module nowhere on the machine "),
        ("unknown", {}, "no installed package offers it"),
        (quick(lambda: 1, "height"), {}, "the name height is taken"),
        (quick(lambda: 1, "My Score"), {}, "cannot be a name"),
        (quick(lambda: 1, "a", better="higher"), {}, "better is 'higher'"),
        (quick(lambda frame: 1, "a"), {}, "needs frame, which is not"),
        (quick(lambda aspect_ratio: 1, "a"), {}, "aspect_ratio is not stored; compute it from width, height"),
        (quick(lambda embedding: 1, "a"), {}, "models has no similarity"),
        (type("A", (Fragile,), {"weights": ["missing.pt"]}), {}, "weights: .*missing.pt"),
        (length(), {"gates": {"lenght": {"min": 1}}}, "did you mean length"),
        (length(), {"resources": {"scorers": {"b": {}}}}, "resources.scorers.b: no such scorer"),
    ],
)
def test_a_wrong_declaration_is_refused_before_work(curate, tmp_path, given, spec, said):
    with pytest.raises(Refused, match=said):
        curate(given, **spec)
    assert not (tmp_path / "out").exists()


@pytest.fixture
def project(tmp_path, monkeypatch):
    """The current folder, with a module of scorers that uses a module beside it."""
    (tmp_path / "beside.py").write_text("def value(frames): return frames.mean()")
    (tmp_path / "mine.py").write_text(
        "import clipmill, beside\n"
        "@clipmill.scorer\ndef light(frames): return beside.value(frames)\n"
        "@clipmill.scorer(timeout_s=None)\ndef broken(): return None\n"
    )
    monkeypatch.chdir(tmp_path)
    yield tmp_path
    for name in ("mine", "beside"):
        sys.modules.pop(name, None)


def test_a_dataset_never_has_its_scorers_imported(curate, project):
    values = column(curate("mine:light", decision={"rules": {"light": {"min": 1}}}), "light")
    plan = make_plan(read_spec("out/job.yaml"), measured(read_spec("out/job.yaml"), Dataset("out")), 10, Node())
    assert {group.name for group in plan.groups} == {"sources", "light"}
    del sys.modules["mine"]
    result = CliRunner().invoke(main, ["score", "out"])
    assert result.exit_code == 0, result.output
    assert "add --scorer mine:light" in result.output
    assert column(clipmill.open("out").filter({"light": {"min": 1}}), "light") == values
    assert "mine" not in sys.modules


@pytest.mark.long
def test_a_score_that_fails_on_every_clip_fails_the_job(curate, project):
    result = CliRunner().invoke(main, ["score", curate().path, "--scorer", "mine:broken"])
    assert result.exit_code == 1
    assert "8 of 8" in result.stdout
    assert "broken failed on every clip (wrong_type: expected a number, got NoneType)" in result.stderr


@pytest.mark.long
def test_the_service_takes_only_what_its_operator_offers(curate, videos, project, monkeypatch):
    (info := project / "mine-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: mine\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[clipmill.scorers]\nlamp = mine:light\n")
    monkeypatch.syspath_prepend(project)
    ray, policy = FakeRay(), InputPolicy.of([str(videos)])
    jobs, spec = (
        Jobs(str(project / "data"), ray, policy, scorers=["mine:light"]),
        SMALL | {"input": {"uris": [str(videos)]}, "decision": {"preset": "none"}},
    )
    with pytest.raises(JobError, match="mine:broken is not offered"):
        jobs.submit(spec | {"output": "a", "scorers": ["mine:broken"]}, "local")
    jobs.submit(spec | {"output": "b", "scorers": ["mine:light"], "gates": {"light": {"min": 1}}}, "local")
    jobs.submit(spec | {"output": "c", "scorers": ["lamp"]}, "local")
    restarted = Jobs(str(project / "data"), ray, policy)
    restarted.tick()
    assert [each.scorers for each in ray.specs] == [["lamp"]]
    with pytest.raises(JobError, match="not offered"):
        restarted.score("b", Scoring(("scorers=[mine:broken]",)))
    assert "mine" not in sys.modules
    assert all(column(curate("lamp"), "light"))


@pytest.mark.long
@pytest.mark.xdist_group("ray")
@pytest.mark.usefixtures("ray_cluster")
def test_a_scorer_reaches_workers_that_do_not_have_its_files(videos, project):
    from curation.scoring.custom import imported

    light = imported("mine:light")
    for path in project.glob("*.py"):
        path.unlink()
    clips = clipmill.curate(videos, project / "out", scorers=[light], preset="none", **SMALL)
    assert all(30 < value < 220 for value in column(clips, "light"))


@pytest.mark.long
def test_a_scorer_may_be_annotated_with_names_that_only_a_type_checker_knows(curate):
    @scorer
    def seen(frames: NDArray) -> int:
        return len(frames)

    assert all(column(curate(seen), "seen"))


@pytest.mark.long
def test_a_scorer_may_use_a_dataclass_that_names_a_later_class(curate, tmp_path, monkeypatch):
    (tmp_path / "with_settings.py").write_text(WITH_SETTINGS)
    monkeypatch.chdir(tmp_path)
    assert set(column(curate("with_settings:gain"), "gain")) == {2.0}
