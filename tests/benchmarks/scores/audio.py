"""The cost and accuracy of the audio scores, of splitting in pauses, and of transcripts.

python -m tests.benchmarks.scores.audio levels FOLDER      videos with audio
python -m tests.benchmarks.scores.audio pauses FOLDER      videos with speech
python -m tests.benchmarks.scores.audio words FOLDER       LJ Speech's layout: metadata.csv and wavs/

`pauses` splits each video as one shot to at most 10 s. A pause is 100 ms that are 15 dB below the loudest tenth. The
published `words` are of a whole job on LJ001-0001 to -0032, joined into one shot, with Whisper's text normalizer.
Nothing was tuned on these inputs.
"""

import subprocess
import tempfile
from pathlib import Path

import click
import numpy as np

import clipmill
from curation.clips.plan import plan
from curation.scorers.audio.scorer import Levels
from curation.scorers.speech.silero import RATE
from curation.scorers.speech.source import SourceSpeech
from curation.scoring.finished_clip import FinishedClip
from curation.scoring.plan import Task
from curation.scoring.runner import in_this_process
from curation.scoring.scorer import Context
from curation.video.audio import source_audio
from curation.video.probe import probe
from curation.weights.registry import choose, load
from tests.benchmarks.harness import of_command, timed
from tests.media.sounds import ffmpeg_loudness

FOLDER = click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path))
QUIET_DB = -15  # against the loudest tenth of the video


@click.group(help=__doc__)
def main() -> None:
    pass


@main.command()
@FOLDER
def levels(folder: Path) -> None:
    """The audio scorer runs again on the job's clips: two whole jobs differ by more than it costs."""
    with tempfile.TemporaryDirectory() as out:
        job = of_command("curate", folder, "-o", out, "--preset=none", "--set", "resources.cpus=1")
        clips = [FinishedClip(dict(clip), clip.read_bytes(stored=True), b"") for clip in clipmill.open(out)]
    runner = in_this_process(Task(Levels(), Levels.columns, {}), Context(), {})
    with timed() as cost:
        for clip in clips:
            runner.run([clip])
    own_s = cost.cpu_s
    heard = [clip for clip in clips if clip.row["has_audio"]]
    errors = [abs(clip.row["loudness"] - ffmpeg_loudness(bytes(clip.data))) for clip in heard]
    print(f"{len(heard)} of {len(clips)} clips have audio: {sum(clip.row['duration_s'] for clip in heard):.0f} s")
    print(f"CPU time: {own_s:.2f} s of the job's {job.cpu_s:.1f} s, {own_s / (job.cpu_s - own_s):.1%} more")
    print(f"against ebur128: median {np.median(errors):.2f} LU, at most {max(errors):.2f} LU")


@main.command()
@FOLDER
@click.option("--max-s", default=10.0, show_default=True)
def pauses(folder: Path, max_s: float) -> None:
    """Each video counts as one shot. A split is judged by the level of the 100 ms around it, not by the detector."""
    model = load(choose("off", {"speech": {"implementation": "silero_vad"}})["speech"])
    quiet: dict[str, list[bool]] = {"evenly": [], "in pauses": []}
    for path in sorted(folder.iterdir()):
        info, blocks = probe(path), list(source_audio(probe(path), RATE))
        samples = np.concatenate([each.values[0] for each in blocks])
        power = np.convolve(samples[: len(samples) // 160 * 160].reshape(-1, 160).var(axis=1), np.ones(10), "same")
        for name, speech in zip(quiet, (None, SourceSpeech(model, info)), strict=True):
            for span in plan(info, [], max_s=max_s, speech=speech).spans[1:]:
                at = min(len(power) - 1, round(100 * (span.start_pts * info.time_base - blocks[0].start_s)))
                quiet[name].append(power[at] < np.quantile(power, 0.9) * 10 ** (QUIET_DB / 10))
    for name, found in quiet.items():
        print(f"{name}: {sum(found)} of {len(found)} splits are quiet")


@main.command()
@FOLDER
@click.option("--model", default="whisper_base", show_default=True)
def words(folder: Path, model: str) -> None:
    """The recordings become one long shot, so the rate includes what AAC, splitting and speech detection lose."""
    from transformers import WhisperTokenizer

    rows = [line.split("|") for line in (folder / "metadata.csv").read_text().splitlines()]
    with tempfile.TemporaryDirectory() as work:
        Path(work, "list").write_text("".join(f"file '{folder.resolve()}/wavs/{row[0]}.wav'\n" for row in rows))
        inputs = f"-f lavfi -i color=gray:s=128x72:r=25 -f concat -safe 0 -i {work}/list"
        subprocess.run(f"ffmpeg -v error {inputs} -shortest {work}/a.mp4".split(), check=True)
        changes = (f"models.roles.transcript={model}", "scores.text=off", "scores.motion=off", "resources.cpus=1")
        of_command("curate", f"{work}/a.mp4", "-o", f"{work}/out", *(f"--set={each}" for each in changes))
        found = clipmill.open(f"{work}/out")
        clips, (source,) = list(found.sort("start_s")), found.dataset.sources().to_pylist()
    (weights,) = choose("off", {"transcript": {"implementation": "whisper_base"}})["transcript"].weights
    normalized = WhisperTokenizer.from_pretrained(weights.path()).normalize
    said = normalized(" ".join(row[-1] for row in rows)).split()
    heard = normalized(" ".join(clip.transcript or "" for clip in clips)).split()
    errors = edit_distance(said, heard)
    print(
        f"{len(clips)} clips, {source['kept_s']:.0f} s: {errors} errors in {len(said)} words, {errors / len(said):.1%}"
    )
    print(f"CPU time of speech and transcripts: {source['speech_s'] / source['kept_s']:.2f} s per second")


def edit_distance(said: list[str], heard: list[str]) -> int:
    row = list(range(len(heard) + 1))
    for number, word in enumerate(said, 1):
        above, row = row, [number]
        for place, other in enumerate(heard):
            row.append(min(above[place] + (word != other), above[place + 1] + 1, row[-1] + 1))
    return row[-1]


if __name__ == "__main__":
    main()
