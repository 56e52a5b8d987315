"""MiniMax-H3 gets 17n+5 frames with their audio in step, and each piece its own words and caption."""

import functools
import json
import subprocess
import tempfile
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
import yaml
from click.testing import CliRunner

from pipelines.catalog.dataset import Dataset, DatasetError
from pipelines.commands.main import main
from pipelines.export import lengths
from pipelines.spec.changes import job_models
from pipelines.trainers.formats.all import TRAINERS
from pipelines.trainers.run import Order, export_for, preview
from pipelines.trainers.target import Bucket
from tests.chat_server import MODEL, ChatServer, said, serving
from tests.media.sounds import video_with
from tests.pipelines.decisions import decide
from tests.synthetic import Row, make_dataset

SECONDS = 11
WORDS = [{"word": f"w{second}", "start_s": second + 0.4, "end_s": second + 0.6} for second in range(SECONDS)]


@functools.cache
def flashes(fps: int, audio_s: float) -> bytes:
    """The video turns white and a tone begins at every odd second."""
    video = f"color=black:64x64:r={fps}:d={SECONDS},negate=enable='gte(mod(n,{2 * fps}),{fps})'"
    audio = ["-f", "lavfi", "-i", f"aevalsrc='sin(6000*t)*gte(mod(t,2),1)/2':s=44100:d={audio_s}"] if audio_s else []
    with tempfile.NamedTemporaryFile(suffix=".mp4") as file:
        subprocess.run(["ffmpeg", "-v", "error", "-y", "-f", "lavfi", "-i", video, *audio, file.name], check=True)
        return Path(file.name).read_bytes()


def dataset_of(root: Path, fps: int = 25, audio_s: float = SECONDS, **columns: Any) -> Dataset:
    def change(_: int, row: Row) -> None:
        row |= {"frames": SECONDS * fps, "rate_fps": fps, "duration_s": SECONDS, "width": 64, "height": 64}
        row |= {"has_audio": bool(audio_s), "caption_short": "A player in red.", "transcript_language": "en"}
        row |= {"transcript": " ".join(word["word"] for word in WORDS), "transcript_words": WORDS} | columns

    made = make_dataset(root, clips=1, sources=1, change=change, films=[flashes(fps, audio_s)])
    decide(str(made), {}, "default")
    return Dataset(made)


def order(trainer: str = "musubi-tuner", **changed: Any) -> Order:
    return Order(trainer, **{"model": "minimax-h3", "lengths": (124,), **changed})


def captions(folder: Path) -> list[str]:
    return [path.read_text() for path in sorted(folder.glob("*/*.txt"))]


@pytest.mark.parametrize("fps", [pytest.param(24, marks=pytest.mark.long), 25, 30, 60])
def test_audio_begins_with_its_frames_in_every_piece_and_lasts_as_long(tmp_path: Path, fps: int) -> None:
    export_for(dataset_of(tmp_path / "data", fps, audio_s=10.3), order(), tmp_path / "out")
    paths = sorted((tmp_path / "out").glob("64x64x124/*.mp4"))
    assert len(paths) == 2
    for path in paths:
        with av.open(path) as video:
            assert video.streams.video[0].average_rate == 24
            white = np.array([frame.to_ndarray(format="gray").mean() > 128 for frame in video.decode(video=0)])
        with av.open(path) as video:
            samples = np.concatenate([frame.to_ndarray()[0] for frame in video.decode(audio=0)])
        loud = np.flatnonzero(np.abs(samples) > 0.25)
        tones_s = loud[np.diff(loud, prepend=0) > 4410] / 44100
        flashes_s = (np.flatnonzero(white[1:] & ~white[:-1]) + 1) / 24
        assert len(white) == 124
        assert len(samples) >= 124 / 24 * 44100 - 1
        assert len(tones_s) >= 2
        assert tones_s == pytest.approx(flashes_s, abs=0.005)


def test_each_piece_has_its_own_words_and_an_edit_does_not_spread_to_other_words(tmp_path: Path) -> None:
    dataset, out = dataset_of(tmp_path / "data"), tmp_path / "out"
    export_for(dataset, order(trigger="ohwx"), out)
    start = "integrated_multimodal_description: [Shot 1] ohwx, A player in red. A speaker (S1) says: <d>[English]"
    assert captions(out) == [f"{start} w0 w1 w2 w3 w4</d>", f"{start} w5 w6 w7 w8 w9 w10</d>"]
    edited = min(out.glob("*/*.txt"))
    edited.write_text("mine")
    export_for(dataset, order(lengths=(243,)), out)
    assert edited.read_text() == "mine"
    assert "w9" in next(out.glob("64x64x243/*.txt")).read_text()


def test_a_piece_without_speech_lies_in_the_middle() -> None:
    assert lengths.placed([124], 144)[0].start == 10


def speaking(*sentences: tuple[float, float]) -> dict[str, Any]:
    """Sentences from and to these times, of five words each."""
    words = [
        {"word": f"s{number}w{place}" + "." * (place == 4), "start_s": start_s, "end_s": end_s}
        for number, times in enumerate(sentences)
        for place, (start_s, end_s) in enumerate(pairwise(np.linspace(*times, 6).tolist()))
    ]
    return {"transcript": " ".join(word["word"] for word in words), "transcript_words": words}


@pytest.mark.parametrize(("trainer", "model"), [("musubi-tuner", "minimax-h3"), ("ltx", "ltx-2")])
def test_dialogue_ends_with_a_sentence_and_stays_there(tmp_path: Path, trainer: str, model: str) -> None:
    sentences = (0.2, 3.9), (4.4, 7.3), (7.6, 9.2), (9.6, 11.0)
    spoken = speaking(*sentences)
    spoken["transcript_words"][-1]["word"] = "and"  # the clip itself ends in a sentence
    dataset, asked = dataset_of(tmp_path / "data", **spoken), Order(trainer, model=model)
    plan, _ = export_for(dataset, asked, tmp_path / "out")
    (clip,) = plan.clips
    for piece in clip.pieces(plan.model):
        assert not any(start_s + 0.07 < piece.end_s < end_s - 0.07 for start_s, end_s in sentences)
        assert piece.end_s < 10
    assert plan.used_s > 7
    assert preview(dataset, asked, tmp_path / "out").clips[0].files == clip.files


def test_a_piece_without_a_pause_nearby_keeps_its_length_and_is_pointed_out(tmp_path: Path) -> None:
    plan = preview(dataset_of(tmp_path, **speaking((0, 1), (1.2, 14))), order(lengths=(124, 243)))
    assert [each.frames for each in plan.clips[0].stretches] == [243]
    assert any("1 of 1 file ends in the middle of a sentence" in note for note in plan.notes)


def test_the_pieces_in_the_folder_of_an_earlier_release_stay_in_place(tmp_path: Path) -> None:
    dataset, asked = dataset_of(tmp_path / "data", **speaking((0, 9.4), (9.6, 14))), order(lengths=(226, 260))
    files = {f"64x64x260/{dataset.clips()['clip_id'][0]}-0003": {"dataset": str(dataset)}}
    record = {"trainer": "musubi-tuner", "model": "minimax-h3", "files": files}
    (tmp_path / ".clipmill.json").write_text(json.dumps(record | {"sizing": "1344x768"}))
    assert preview(dataset, asked).clips[0].stretches[0].frames == 226
    assert preview(dataset, asked, tmp_path).clips[0].names == list(files)
    assert preview(dataset, order(lengths=(226,)), tmp_path).clips[0].stretches[0].frames == 226


@pytest.mark.parametrize("clip", [{"audio_s": 0}, {"loudness": -70.0}])
def test_a_clip_without_audio_or_with_silence_gets_no_track(tmp_path: Path, clip: dict[str, Any]) -> None:
    plan, _ = export_for(dataset_of(tmp_path / "data", transcript="", **clip), order(), tmp_path / "out")
    assert any("2 of 2 files have no audio or only silence" in note for note in plan.notes)
    for path in (tmp_path / "out").glob("*/*.mp4"):
        with av.open(path) as video:
            assert not video.streams.audio


def test_every_trainer_of_the_model_is_told_to_read_the_audio(tmp_path: Path) -> None:
    dataset = dataset_of(tmp_path / "data")
    trainers = [name for name, each in TRAINERS.items() if "minimax-h3" in [model.name for model in each.models]]
    assert set(TRAINERS) - set(trainers) == {"finetrainers", "ltx"}
    for trainer in trainers:
        export_for(dataset, order(trainer, lengths=None), tmp_path / trainer)
        (path,) = (tmp_path / trainer).glob("*/*.mp4")
        assert path.parent.name == ("64x64x243" if trainer == "diffsynth" else "64x64x260")
        with av.open(path) as video:
            assert video.streams.audio
    assert yaml.safe_load((tmp_path / "ai-toolkit/datasets.yaml").read_text())["datasets"][0]["do_audio"]
    entry = json.loads((tmp_path / "simpletuner/multidatabackend.json").read_text())[0]
    assert entry["audio"] == {"auto_split": True, "sample_rate": 32000}
    (entry,) = json.loads((tmp_path / "diffsynth/metadata.json").read_text())
    assert entry["input_audio"] == entry["video"]
    assert "examples/minimax_h3/model_training/train.py" in (tmp_path / "diffsynth/train.sh").read_text()


@pytest.mark.parametrize(("model", "rate_hz"), [("minimax-h3", 32000), ("ltx-2", 16000)])
def test_simpletuner_gets_audio_datasets_that_fill_a_batch(tmp_path: Path, model: str, rate_hz: int) -> None:
    audible, mute = (video_with(audio, tmp_path / f"{audio}.mp4", 0.2).read_bytes() for audio in ("sine", None))
    buckets = {
        Bucket(64, 64, 124): [mute],
        Bucket(64, 64, 141): [audible, mute, mute],
        Bucket(64, 64, 158): [audible] * 4,
    }
    for bucket, videos in buckets.items():
        (tmp_path / bucket.name).mkdir()
        for number, video in enumerate(videos):
            (tmp_path / bucket.name / f"{number}.mp4").write_bytes(video)
            (tmp_path / bucket.name / f"{number}.txt").write_text("words")
    trainer = TRAINERS["simpletuner"]
    (text,) = trainer.configure(tmp_path, list(buckets), trainer.model(model)).values()
    assert "allow_zero_audio" not in text
    silent, mixed, audio, full, _ = json.loads(text)
    assert "audio" not in silent
    assert (mixed["repeats"], mixed["s2v_datasets"], audio["repeats"]) == (1, [audio["id"]], 3)
    assert (audio["source_dataset_id"], audio["audio"]["sample_rate"]) == (mixed["id"], rate_hz)
    assert full["audio"]["auto_split"]


def test_settings_outside_the_exported_files_are_pointed_out(tmp_path: Path) -> None:
    def change(i: int, row: Row) -> None:
        row |= {"frames": 144, "rate_fps": 24, "duration_s": 6, "width": 64, "height": 64, "has_audio": i > 0}
        row |= {"caption_short": "A player.", "motion_coarse": float(i), "motion_coarse_error": None}

    made = make_dataset(tmp_path, clips=3, change=change, media=False)
    decide(str(made), {}, "default")
    decide(str(made), {"motion.coarse": {"min": 0.5}}, "audible")

    def notes(trainer: str, decision: str = "default") -> str:
        return " ".join(preview(Dataset(made), order(trainer, decision=decision)).notes)

    assert 'minimax_h3_target_mode to "av"' in notes("simpletuner")
    assert "batch_size: 1" in notes("ai-toolkit")
    assert "batch_size: 1" not in notes("ai-toolkit", "audible") + notes("diffusion-pipe")


@pytest.mark.parametrize("frames", [107, 129, 362])
def test_other_lengths_are_refused(tmp_path: Path, frames: int) -> None:
    with pytest.raises(DatasetError, match=rf"17n\+5 frames, not of {frames}: .* choose from 124, 141, .* 345"):
        preview(dataset_of(tmp_path), order(lengths=(frames,)))


def test_a_missing_transcript_is_pointed_out(tmp_path: Path) -> None:
    dataset = dataset_of(tmp_path, transcript=None)

    def note(asked: Order) -> str:
        return next((each for each in preview(dataset, asked).notes if "no transcript" in each), "")

    assert "lack any spoken words" in note(order())
    assert "so they may end in the middle of a sentence; add it" in note(Order("ltx", model="ltx-2"))
    assert "whisper_base" in note(order())
    assert not note(Order("musubi-tuner", model="wan"))


@pytest.fixture
def server() -> Iterator[ChatServer]:
    with serving(ChatServer()) as found:
        found.answer = lambda _: said("A player in yellow.")
        yield found


def with_captioner(root: Path, server: ChatServer, **columns: Any) -> Dataset:
    dataset = dataset_of(root, **columns)
    models = {"roles": {"caption_short": "chat"}, "chat": {"base_url": server.url, "model": MODEL, "frames": 2}}
    (root / "job.yaml").write_text(yaml.safe_dump({"models": models}))
    return dataset


def test_the_jobs_captioner_describes_each_piece_once(tmp_path: Path, server: ChatServer) -> None:
    dataset, out = with_captioner(tmp_path / "data", server), tmp_path / "out"
    command = [
        "export",
        str(dataset),
        "--for",
        "musubi-tuner",
        "--model",
        "minimax-h3",
        "--frames",
        "124",
        "-o",
        str(out),
    ]
    result = CliRunner().invoke(main, command)
    assert result.exit_code == 0, result.output
    assert all("A player in yellow." in caption for caption in captions(out))
    assert len(server.asked) == 3  # a trial, and the pieces
    assert CliRunner().invoke(main, [*command, "--caption-template", "{caption}"]).exit_code == 0
    assert (captions(out), len(server.asked)) == (["A player in yellow."] * 2, 3)
    assert CliRunner().invoke(main, [*command, "--no-piece-captions"]).exit_code == 0
    assert all("A player in red." in caption for caption in captions(out))


@pytest.mark.parametrize(
    ("asked", "columns", "expected"),
    [
        ({}, {}, "A player in red."),
        ({"piece_captions": True}, {}, "A player in yellow."),
        ({"piece_captions": True}, {"caption_source": "My own."}, "My own."),
    ],
)
def test_released_models_and_captions_of_ones_own_stay_as_they_were(
    tmp_path: Path, server: ChatServer, asked: dict[str, Any], columns: dict[str, Any], expected: str
) -> None:
    dataset = with_captioner(tmp_path / "data", server, camera="static", camera_confidence=1.0, **columns)
    export_for(dataset, Order("musubi-tuner", job_models=job_models, **asked), tmp_path / "out")
    assert set(captions(tmp_path / "out")) == {expected}


def test_a_captioner_that_fails_loses_nothing(tmp_path: Path, server: ChatServer) -> None:
    dataset, out = with_captioner(tmp_path / "data", server), tmp_path / "out"
    asked = order(job_models=job_models, caption_template="{caption}")
    server.key = "unknown"
    with pytest.raises(DatasetError, match=r"pieces cannot be captioned .* --no-piece-captions"):
        export_for(dataset, asked, out)
    assert not out.exists()
    server.key, server.answer = None, lambda _: said("A trial." if len(server.asked) == 1 else "")
    assert export_for(dataset, asked, out)[1].uncaptioned == 2
    assert captions(out) == ["A player in red."] * 2
    server.answer = lambda _: said("A player in yellow.")
    export_for(dataset, asked, out)
    assert captions(out) == ["A player in yellow."] * 2
