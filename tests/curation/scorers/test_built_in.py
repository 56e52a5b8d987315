"""The built-in scorers are ordinary scorers: users can copy them."""

import importlib
import pkgutil
import traceback

import pytest

import curation.scorers
from curation.scorers.built_in import SCORERS, built_in_scorers
from curation.scorers.damage.scorer import Damage
from curation.scorers.duplicates.scorer import Signature
from curation.scorers.flaws.playback import Playback
from curation.scorers.motion.scorer import Motion
from curation.scorers.overlays.scorer import Bars
from curation.scorers.quality.scorer import Quality
from curation.scoring.custom import Packed
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task, columns_of, inputs_of
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import STAGES, ClipInput, Context, Scorer
from curation.source import SourceSettings
from tests.curation.inspected import InspectingStage
from tests.media import Shot, make_film

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("paper_motion", [False, True])
def test_either_motion_records_the_crop_that_it_saw(paper_motion):
    assert columns_of(built_in_scorers(paper_motion=paper_motion)) == columns_of(SCORERS)
    assert columns_of(SCORERS)["motion_coarse"] != columns_of([Motion()])["motion_coarse"]


def test_the_list_has_every_scorer_by_stage_and_after_its_inputs():
    listed = pkgutil.iter_modules(curation.scorers.__path__, "curation.scorers.")
    modules = [importlib.import_module(f"{each.name}.scorer" if each.ispkg else each.name) for each in listed]
    classes = {kind for module in modules for kind in vars(module).values() if isinstance(kind, type)}
    assert {kind for kind in classes if issubclass(kind, Scorer) and kind.columns} == set(map(type, SCORERS))
    stages = [STAGES.index(scorer.stage) for scorer in SCORERS]
    assert stages == sorted(stages)
    for place, scorer in enumerate(SCORERS):
        needed = {name for column in scorer.columns for name in inputs_of(scorer, column)}
        assert not needed & columns_of(SCORERS[place + 1 :]).keys(), scorer.name


@pytest.mark.parametrize("interface", [Scorer, ClipInput, Context])
def test_the_interface_has_no_private_hook(interface):
    assert not [name for name in vars(interface) if name.startswith("_") and not name.endswith("__")]


@pytest.fixture(scope="module")
def film(tmp_path_factory):
    path = tmp_path_factory.mktemp("built_in") / "a.mp4"
    make_film(path, [Shot("bunny", 40)])
    return path


@pytest.fixture(scope="module")
def scored(film):
    segment, _ = InspectingStage(SourceSettings(min_s=1.0)).run(film)
    (clip,) = segment.clips
    return clip


def test_a_users_copy_of_a_scorer_that_reads_luma_gives_the_same(scored):
    copy = Packed(Bars())
    clip = FinishedClip({name: scored.row[name] for name in ("width", "height")}, scored.data, b"")
    in_this_process(Task(copy, tuple(copy.columns), {}), Context(), {}).run([clip])
    assert clip.row["picture_area"] == scored.row["picture_area"] == 1.0


@pytest.mark.parametrize("scorer", [Damage(), Signature(), Quality(), Playback(), Motion()], ids=lambda each: each.name)
def test_a_scorer_of_luma_works_without_the_source(scorer, scored):
    clip = FinishedClip(dict(scored.row), scored.data, b"")
    for column in scorer.columns:
        del clip.row[column.column]
    in_this_process(Task(scorer, tuple(scorer.columns), {}), Context(), {}).run([clip])
    for column in scorer.columns:
        assert clip.row.get(column.column) is not None, clip.row.get(f"{column.column}_error")


def test_a_scorer_gets_the_shared_frames_through_two_wrappers(monkeypatch, film):
    seen = []
    monkeypatch.setattr(Playback, "score", lambda self, clips: seen.append((*clips, traceback.extract_stack())))
    list(InspectingStage(SourceSettings(min_s=1.0)).run(film))
    ((clip, stack),) = seen
    assert clip.source.picture == [0, 0, 512, 288]
    assert clip.luma is clip.decoded
    assert [call.name for call in stack if "/curation/scoring/" in call.filename] == ["inspect", "run", "map"]
