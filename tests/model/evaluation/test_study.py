"""The study of human preference: who meets whom, who is asked what, and the ratings from it."""

import io
import resource
import signal
import socket
import tracemalloc
from collections import Counter
from pathlib import Path

import av
import numpy as np
import pytest

from model.errors import EvaluationError
from model.evaluation.study import Study, Vote, ratings, read_study, read_votes, score
from model.evaluation.study_make import make_study
from model.evaluation.study_server import Desk
from model.evaluation.videos import find_videos, first_frames
from tests.model.evaluation.study_command import run
from tests.model.training.training_shards import encode, moving_square


@pytest.mark.long
def test_a_rating_is_that_of_the_published_formula() -> None:
    one = ratings([(0, 1)], 2)
    assert [each.elo for each in one] == [1000.5, 999.5]
    assert [(each.wins, each.losses) for each in one] == [(1, 0), (0, 1)]
    # 300 wins of 400 settle where the expected share is three quarters: 190.8 points apart, given time.
    votes = [(0, 1)] * 2250 + [(1, 0)] * 750
    tracemalloc.start()
    far = ratings(votes, 3)
    assert tracemalloc.get_traced_memory()[1] < 2e6  # not an array of 1000 x 3000 votes
    tracemalloc.stop()
    assert far[0].elo - far[1].elo == pytest.approx(190.8, abs=4)
    assert far[0].low < far[0].elo < far[0].high
    assert far[2].elo == 1000
    assert [each.elo for each in ratings([], 2)] == [1000, 1000]


def test_every_two_models_meet_on_every_video_that_both_have(study: Study) -> None:
    meetings = Counter(task.models for task in study.tasks.values())
    assert meetings == {("ours", "theirs"): 3, ("ours", "third"): 2, ("theirs", "third"): 2}
    assert study == read_study(study.folder)
    stored = {path.name for path in (study.folder / "videos").iterdir()}
    assert stored == {file for task in [*study.tasks.values(), *study.checks.values()] for file in task.files}
    assert not any(model in name for name in stored for model in study.models)
    assert {task.prompt for task in study.tasks.values()} == {"a red square", "a, <b>bold</b> one", "c"}
    assert len(study.checks) == 1


def test_tasks_go_to_as_many_raters_as_asked_and_to_each_once(study: Study) -> None:
    desk = Desk(study)
    seen: dict[str, list[str]] = {}
    for rater in ("r1", "r2", "r3", "r4"):
        seen[rater] = []
        while (found := desk.next(rater)) is not None:
            task, _ = found
            assert desk.next(rater) == found, "a reload shows the same"
            desk.answer(rater, task.id, dict.fromkeys(study.questions, task.files[0]))
            desk.answer(rater, task.id, dict.fromkeys(study.questions, task.files[1]))  # changes nothing
            seen[rater].append(task.id)
    for rater in ("r1", "r2", "r3"):
        assert sorted(seen[rater]) == sorted([*study.tasks, *study.checks])
        assert seen[rater][1] in study.checks
    assert not set(seen["r4"]) & set(study.tasks)
    votes = read_votes(study)
    assert len(votes) == 3 * 8 * 2 + 2 * len(seen["r4"])
    result = score(study, votes)
    assert (result.tasks_done, result.tasks, result.inattentive) == (7, 7, [])


def test_sides_are_drawn_for_every_rater_and_task(study: Study) -> None:
    desk = Desk(study)
    swapped = [desk.next(f"r{k}")[1] for k in range(200)]  # type: ignore[index]
    assert 60 < sum(swapped) < 140


def test_two_raters_at_once_get_different_tasks(study: Study) -> None:
    desk = Desk(study)
    first = [desk.next(f"r{k}")[0].id for k in range(7)]  # type: ignore[index]
    assert len(set(first)) == 7


def test_who_prefers_a_mosaic_is_not_counted(study: Study) -> None:
    (check,) = study.checks.values()
    votes = [Vote("blind", check.id, "quality", check.files[1])]
    for task in study.tasks.values():
        votes.append(Vote("blind", task.id, "quality", task.files[1]))
        votes.append(Vote("awake", task.id, "quality", task.files[0]))
        votes.append(Vote("awake", task.id, "quality", task.files[1]))  # a rater counts once
    result = score(study, votes)
    assert result.inattentive == ["blind"]
    found = result.ratings["quality"]
    assert (found["ours"].wins, found["ours"].losses) == (5, 0)
    assert (found["third"].wins, found["third"].losses) == (0, 4)
    assert found["ours"].elo > found["theirs"].elo > found["third"].elo
    assert result.wins["quality"] == {("ours", "theirs"): 3, ("ours", "third"): 2, ("theirs", "third"): 2}


def test_a_kill_in_the_middle_of_a_line_costs_that_line(study: Study) -> None:
    task = next(iter(study.tasks.values()))
    Desk(study).answer("r", task.id, dict.fromkeys(study.questions, task.files[0]))
    path = study.folder / "votes.jsonl"
    whole = path.read_text()
    path.write_text(whole[: len(whole) - 7])
    assert len(read_votes(study)) == 1
    desk = Desk(study)
    desk.answer("r", task.id, dict.fromkeys(study.questions, task.files[0]))
    assert path.read_text() == whole
    path.write_text("{}\n" + whole)
    with pytest.raises(EvaluationError, match="line 1 is not a vote"):
        read_votes(study)


@pytest.mark.parametrize("line", [b"[]", b'{"rater": ["a"], "task": "b", "question": "c", "winner": "d"}', b"\xff"])
def test_votes_may_be_edited_by_hand(study: Study, line: bytes) -> None:
    one, other = list(study.tasks.values())[:2]
    Desk(study).answer("r", one.id, dict.fromkeys(study.questions, one.files[0]))
    path = study.folder / "votes.jsonl"
    path.write_bytes(b"\n" + path.read_bytes().rstrip())  # an empty line, and none at the end
    assert len(read_votes(study)) == 2
    Desk(study).answer("r", other.id, dict.fromkeys(study.questions, other.files[0]))
    assert len(read_votes(study)) == 4
    path.write_bytes(line + b"\n" + path.read_bytes())
    with pytest.raises(EvaluationError, match="line 1 is not a vote; remove or fix it"):
        read_votes(study)


def test_tasks_of_raters_who_do_not_count_go_to_others(study: Study) -> None:
    desk = Desk(study)
    for rater in ("blind", "r1", "r2", "r3"):
        if rater == "r2":
            desk = Desk(study)  # who is blind is known also after a stop
        while (found := desk.next(rater)) is not None:
            task = found[0]
            better = task.files[rater == "blind" and task.id in study.checks]
            desk.answer(rater, task.id, dict.fromkeys(study.questions, better))
    result = score(study, read_votes(study))
    assert (result.tasks_done, result.inattentive) == (7, ["blind"])


def test_a_full_disk_leaves_no_part_of_a_line(study: Study) -> None:
    first, second = list(study.tasks.values())[:2]
    desk = Desk(study)
    desk.answer("r", first.id, dict.fromkeys(study.questions, first.files[0]))
    whole = (study.folder / "votes.jsonl").read_text()
    limits, ignored = resource.getrlimit(resource.RLIMIT_FSIZE), signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (len(whole) + 50, limits[1]))  # the next answer does not fit
    try:
        with pytest.raises(OSError, match=r"too large|No space"):
            desk.answer("r", second.id, dict.fromkeys(study.questions, second.files[0]))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, ignored)
    assert (study.folder / "votes.jsonl").read_text() == whole
    desk.answer("r", second.id, dict.fromkeys(study.questions, second.files[0]))
    assert len(read_votes(study)) == 4


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["one"], "each must be NAME=FOLDER"),
        (["one={ours}", "one={theirs}"], "each must be NAME=FOLDER, with different names"),
        (["one={ours}"], "a study compares at least two models"),
        (["one={ours}", "two={nothing}"], "nothing: no such file or folder"),
        (["one={ours}", "two={other}"], "no video has the same name in two of"),
        (["one={ours}", "two={broken}"], "z.mp4: cannot be decoded"),
        (["one={ours}", "two={opencv}"], "z.mp4: browsers play h264, vp8, vp9, av1, not mpeg4; convert it first"),
        (["one={ours}", "two={tar}"], "z.tar: not a whole tar file"),
        (["one={ours}", "two={theirs}", "--prompts", "{cut}"], "cut.csv, line 2: 3 cells for 2 columns"),
        (["one={ours}", "two={theirs}", "--prompts", "{bare}"], "bare.csv: has no prompt for a (1 is missing)"),
        (["one={ours}", "two={gifs}"], "a.gif: browsers play .mp4 and .webm"),
        (["one={ours}", "two={theirs}", "--prompts", "{short}"], "short.csv: has no prompt for b (2 are missing)"),
        (["one={ours}", "two={theirs}", "--prompts", "{ours}/a.mp4"], "a.mp4: not a readable list"),
    ],
)
def test_what_makes_no_study_is_one_line(
    samples: dict[str, str], tmp_path: Path, arguments: list[str], message: str
) -> None:
    good = Path(samples["ours"], "a.mp4").read_bytes()
    opencv = encode(moving_square(0, 8), codec="mpeg4")
    for name, file, data in (
        ("other", "z.mp4", good), ("gifs", "a.gif", good), ("broken", "z.mp4", b"no"), ("opencv", "z.mp4", opencv),
        ("tar", "z.tar", good),
    ):  # fmt: skip
        (tmp_path / name).mkdir()
        (tmp_path / name / file).write_bytes(data)
    places = samples | {name: str(tmp_path / name) for name in ("nothing", "other", "gifs", "broken", "opencv", "tar")}
    for name, rows in (("short", "a,x\n"), ("cut", "a,x, y\nb,x\nc,x\n"), ("bare", "a\nb,x\nc,x\n")):
        (tmp_path / f"{name}.csv").write_text(f"name,prompt\n{rows}")
        places[name] = str(tmp_path / f"{name}.csv")
    found = run("make", *(each.format(**places) for each in arguments), "-o", tmp_path / "study")
    assert found.exit_code != 0
    assert message in " ".join(found.output.split())
    assert "Traceback" not in found.output
    assert not (tmp_path / "study").exists()


@pytest.mark.parametrize("secret", ["", "{anything}", "a/", "a b"])
def test_a_secret_that_keeps_nobody_out_is_refused(study: Study, secret: str) -> None:
    said = run("serve", study.folder, "--secret", secret, "--port", 1).output
    assert f"{secret!r} is not a valid URL secret: give letters, digits, - and _" in said


def test_a_mosaic_is_a_video_of_the_same_length(study: Study) -> None:
    (check,) = study.checks.values()
    seconds, pictures = [], []
    for file in check.files:
        with av.open(str(study.folder / "videos" / file)) as container:
            frames = [frame.to_ndarray(format="gray") for frame in container.decode(video=0)]
            seconds.append(len(frames) / float(container.streams.video[0].average_rate or 1))
            pictures.append(frames[0].astype(float))
    assert seconds[0] == pytest.approx(seconds[1])
    assert np.abs(pictures[0] - pictures[1]).mean() > 2


def test_nothing_but_the_picture_tells_whose_a_video_is(study: Study, samples: dict[str, str], tmp_path: Path) -> None:
    again = make_study(samples, tmp_path / "again")
    stored = [{path.name for path in (each.folder / "videos").iterdir()} for each in (study, again)]
    assert not stored[0] & stored[1], "no seed gives the names"
    assert {path.stat().st_mtime for path in (study.folder / "videos").iterdir()} == {0}


@pytest.mark.parametrize(("form", "codec"), [("mp4", "libx264"), ("webm", "libvpx-vp9")])
def test_titles_go_and_frames_stay(form: str, codec: str, tmp_path: Path) -> None:
    """As `ffmpeg -metadata title=` and many a model's own writer leave them: browsers show a title."""
    film = encode(moving_square(3, 8, 64, 96), form=form, codec=codec)  # once: x264 may round differently
    for model in ("one", "two"):
        (tmp_path / model).mkdir()
        with av.open(str(tmp_path / model / f"a.{form}"), "w") as made, av.open(io.BytesIO(film)) as given:
            made.metadata["title"] = made.metadata["comment"] = f"made by {model}"
            stream = made.add_stream_from_template(given.streams.video[0])
            stream.metadata["title"] = stream.metadata["handler_name"] = f"made by {model}"
            for packet in given.demux(video=0):
                if packet.dts is not None:
                    packet.stream = stream
                    made.mux(packet)
        assert b"made by" in (tmp_path / model / f"a.{form}").read_bytes()
    study = make_study({name: str(tmp_path / name) for name in ("one", "two")}, tmp_path / "study")
    (task,) = study.tasks.values()
    (given_,) = find_videos([str(tmp_path / "one")])
    for file in task.files:
        assert b"made by" not in (study.folder / "videos" / file).read_bytes()
        (stored,) = find_videos([str(study.folder / "videos" / file)])
        assert np.array_equal(first_frames(stored, None).pixels, first_frames(given_, None).pixels)


def test_a_video_whose_mosaic_cannot_be_told_is_no_attention_check(tmp_path: Path) -> None:
    for model in ("one", "two"):
        (tmp_path / model).mkdir()
        for name in "ab":
            flat = np.full((8, 64, 96, 3), 90, np.uint8)
            pixels = flat if name == "a" else moving_square(3, 8, 64, 96)
            (tmp_path / model / f"{name}.mp4").write_bytes(encode(pixels))
    for k in range(4):
        made = make_study({name: str(tmp_path / name) for name in ("one", "two")}, tmp_path / f"study{k}", seed=k)
        (check,) = made.checks.values()
        (video,) = find_videos([str(made.folder / "videos" / check.files[0])])
        assert first_frames(video, 1).pixels.std() > 10, "not the flat one"


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_port_that_is_taken_is_said_before_an_address_is_given(study: Study, host: str) -> None:
    with socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET) as taken:
        found = run("serve", study.folder, "--host", host, "--port", taken.getsockname()[1])
    assert found.exit_code == 1
    assert found.output.endswith(": Address already in use; choose another --port\n")
    assert "for the raters" not in found.output
