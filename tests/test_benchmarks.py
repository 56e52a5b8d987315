"""Each benchmark still runs, on inputs so small that its figures mean nothing. Also the harness that they share."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import cv2
import numpy as np
import pytest
import torch

import clipmill
from tests.benchmarks.__main__ import programs
from tests.benchmarks.harness import file_hash, of_command
from tests.benchmarks.large_datasets.grown_dataset import grow
from tests.large_models import pull
from tests.media import Join, Shot, film, film_frames, make_film
from tests.media.sounds import SENTENCES, speech, video_with
from tests.references import ROOT

SMOKE_RUNS = {
    # name and arguments: a part of what it prints. Folders in capitals are made by `Inputs`.
    "ablation --clips 120 --seeds 2 --steps 2 --held-out 4 --no-control": "recommended",
    "ablation_footage VIDEOS -o work --autoencoder-steps 2 --image-steps 2 --steps 10 --samples 2 --seeds 2": "curated",
    "additions VIDEOS work --videos 60 --additions 2 --compare": "the same clips and verdicts",
    "audio levels SPEECH": "against ebur128",
    "audio pauses SPEECH --max-s 4": "splits are quiet",
    "audio words LJ": "errors in",
    "broadcasts VIDEOS work": "| all | 1 |",
    "camera VIDEOS": "first label",
    "caption_answers VIDEOS": "flawed answers",
    "caption_fields VIDEOS": "most frequent label",
    "caption_servers --servers 2 --minutes 1": "| 2 | steady |",
    "cartoon_faces VIDEOS": "1 frames of 1 videos",
    "checks VIDEOS": "| sideways |",
    "clean VIDEOS work": "faults of kept clips",
    "clean_footage VIDEOS work": "| jump_cuts |",
    "clean_text VIDEOS": "craft",
    "clips --seconds 1": "smart",
    "cluster commits DATASET --sources 600": "of CPU time each",
    "combing VIDEOS/a.mp4 --copies 1": "1 videos",
    "concepts VIDEOS work --model clip_vit_b32_openai": "words and 20 answers | 1 |",
    "copies VIDEOS work": "copies found",
    "cpu_models VIDEOS --clips 1": "rank correlation",
    "cuts --dataset films --root VIDEOS --detectors cascade,adaptive": "| all | cascade |",
    "delivery VIDEOS work": "PSNR",
    "duplicates work make search check --clips 2000": "of the exact search",
    "edit_sweep SHOT work --part tuning --edits ticker": "| still | 2 | 2 |",
    "encoders VIDEOS/a.mp4": "stored edges",
    "even_motion VIDEOS/a.mp4": "median video",
    "export_sync DATASET EXPORT": "a.mp4, 25.00",
    "false_captions": "became true",
    "features TURNED/a.mp4 work --sizes small --places disk": "| Browse: dropping one clip | page |",
    "features VIDEOS/a.mp4 work --sizes large --places s3 --videos 11 --clips 300 --rows curate join": "| join |",
    "find --clips 2000": "recall",
    "first_use trainer --clips 20000": "after imports",
    "first_use shards --clips 200": "1 % more clips",
    "gpu_memory sample": "GiB (estimated)",
    "gpus paper 1 short --rate 40 --warm-up 1 --seconds 5": "of the driver's CPU time",
    "gpus_simulated --gpus 8 --seconds 60 --videos long": "1 coordinators",
    "grown_dataset SEED grown --clips 300 --uncompared": "300 clips more",
    "growth --sources 100 --clips 2 --clip-bytes 100 --layout append": "ns a pixel",
    "cut_rules VIDEOS work --sets edited,single,rare": "| with all rules |",
    "cut_sweep VIDEOS work --cells fade-12-news --transitions 1": "worst cell",
    "hidden_cuts VIDEOS": "whip",
    "large_decisions GROWN": "report: ",
    "large_tables work --clips 2000 --segments 100 --clusters 64 --shards 20": "the summary of shards",
    "local_captioner VIDEOS cache ours=1 report": "temporal: 1 clips",
    "long_video HD work --seconds 20": "the datasets are the same",
    "many_clips clips --clips 100": "100 clips",
    "many_sources --sources 20000": "parquet, resumed: 2000 of 20000 pending",
    "mask_coverage DATASET --sheet sheet.png": "masks rescue",
    "mask_training VIDEOS -o work --base-steps 2 --steps 2 --seeds 2": "masks help",
    "middlebury_flow MIDDLEBURY": "| dis |",
    "miniature work --videos 12 --seeds 1 --steps 1 --repeats 0 --rows image_start": "from random weights",
    "paper_network work --clips 60 --seeds 1 --steps 1 --repeats 0": "against blending",
    "fast_motion VIDEOS --shots 4": "fast clips within",
    "model_memory": "in one request to a server",
    "motion_resolution --every 100": "full resolution",
    "msra_text MSRA": "craft",
    "text_agreement VIDEOS work --pages 1": "same side",
    "mutations --files 3": "outcomes",
    "overlay_networks VIDEOS NETWORK/a.npz": "logos found | 2 |",
    "overlay_regions VIDEOS VIDEOS": "regions are overlays",
    "ratings aesthetic RATED --head RATED/head.pth": "| all | 8 |",
    "ratings similarity RATED": "| 16 | 8 |",
    "rule_gains SHOT work --every 20": "1 real videos and 3 edited shots",
    "run_page work --steps 20000": "with its cache",
    "search VIDEOS": "R@10 1.00",
    "search_recall MSR --model clip_vit_b32_openai --frames 8 --part tuning": "200 candidates: 1.000",
    "review VIDEOS work": "as the audit draws",
    "shares --seconds 1": "alone again:",
    "single_shots VIDEOS work": "| split | 1 |",
    "subject_motion DAVIS work --part tuning": "rank correlation",
    "speed VIDEOS": "--preset clean",
    "stored_bytes FINE work --clips 1": "| compact |",
    "stock_marks VIDEOS VIDEOS work": "0 of 1 other videos",
    "time_flaws VIDEOS work": "rolling bands",
    "svd_directory work --tiny --size 64x64 --frames 2 --steps 1": "compare:",
    "training loader --repeats 1": "share_of_bare_decode",
    "tiers VIDEOS work DATASET": "2 too small",
    "training_feed loader DATASET/shards/default --clips 1": "| Clipmill |",
    "training_feed images DATASET/shards/default --images 8": "| near_keyframes | 8 |",
    "training_layout host --micro-steps 1": "defer_reduce: true |",
    "training_feed process DATASET/shards/default --clips 1": "in the training process",
    "training_feed bf16 DATASET/shards/default --clips 1": "| bf16 |",
    "unet --frames 2 --height 8 --width 8 --repeats 1 --dtype fp32 --tokens 1": "fp32",
    "wan_conditioning work": "| A14B for images, low noise |",
    "wan_peer work --heads 1 --blocks 1 --frames 5 --side 32 --steps 1": "| Clipmill, defaults |",
}
# The role and implementation of the models that `make models` does not fetch.
EXTRA_MODELS = {
    "audio words LJ": ("transcript", "whisper_base"),
    "caption_fields VIDEOS": ("caption_spatial", "smolvlm2_500m"),
    "local_captioner VIDEOS cache ours=1 report": ("caption_spatial", "smolvlm2_500m"),
}


class Inputs:
    """Makes each folder when a benchmark first needs it."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def path(self, argument: str) -> str:
        name = argument.partition("/")[0]
        if not name.isupper():
            return argument
        folder = self.root / name
        if not folder.exists():
            folder.mkdir()
            getattr(self, name.lower())(folder)
        return str(self.root / argument)

    def videos(self, folder: Path) -> None:
        """Two videos with bars, a cut and audio, and lists of their labels."""
        listed = []
        # `ablation_footage` holds the second repository out.
        for name, repository, pieces in (("a", "one", ("bunny", "bikes.2")), ("b", "first", ("carphone", "bikes.4"))):
            plain, path = self.root / f"{name}.mp4", folder / f"{name}.mp4"
            make_film(plain, [Shot(pieces[0], 125, "pan"), Shot(pieces[1], 75)], [Join("hard", 0)], size=(448, 252))
            title = "pad=448:336:0:42,drawtext=text=CHANNEL:x=12:y=52:fontsize=24:fontcolor=white"
            audio = ["-f", "lavfi", "-i", "anoisesrc=seed=1:duration=8"]
            subprocess.run(["ffmpeg", "-v", "error", "-i", plain, *audio, "-vf", title, path], check=True)
            marks = {"logo": [[2, 14, 30, 23]], "inside_bars": [0, 12.5, 100, 87.5], "camera": "horizontal"}
            video = {"source": f"https://github.com/owner/{repository}/blob/HEAD/{name}.mp4", "sha256": file_hash(path)}
            video |= {"part": "test" if name == "a" else "tuning", "half": "test", "kind": "stock", "speed": True}
            video |= {"clips": [{"span_s": span} | marks for span in ([0, 5], [5, 8])], "transitions_s": [[5, 5]]}
            listed.append(video)
        first = {"sha256": listed[0]["sha256"]}
        shown = [
            {"at_s": [k, k + 0.2, k + 0.4], "yes": ["a rabbit", "@hero"][: 2 * (k < 5)], "doubt": []}
            for k in range(3, 7)
        ]
        lists = {
            "concept_videos": [first | {"part": "test", "clips": shown}],
            "clean_videos": listed,
            "edited_videos": [],
            "varied_videos": [],
            "clean_footage": [listed[0] | {"footage": "jump_cuts"}],
            "broadcasts": [listed[0] | {"broadcast": "a", "clips": [listed[0]["clips"][0] | {"play": True}]}],
            "single_shots": listed,
            "clean_verdicts": [],
            "caption_fields": [first | {"span_s": [1, 3], "labels": {"style": "animation"}}],
            "cartoon_faces": [first | {"faces": [{"time_s": 1, "sure": [[40, 30, 60, 60]]}]}],
            "stock_videos": [first | {"part": "test", "stock_mark": "none"}],
            "clean_text": [first | {"frame": 10, "text": marks["logo"]}],
            "cut_films": [first | {"transitions": [["hard", 125, 125]], "doubtful": []}],
            "cut_films_validation": [],
            "search_films": [first | {"at_s": [1, 2, 3], "caption": "A rabbit."}],
        }
        for name, videos in lists.items():
            (self.root / f"{name}.json").write_text(json.dumps(videos))

    def shot(self, folder: Path) -> None:
        """One more video of `single_shots`, without a flaw."""
        self.path("VIDEOS")
        make_film(folder / "a.mp4", [Shot("bunny", 100)], size=(448, 252))
        listed = self.root / "single_shots.json"
        video = {"sha256": file_hash(folder / "a.mp4"), "part": "tuning", "kind": "moving_camera"}
        listed.write_text(json.dumps([*json.loads(listed.read_text()), video]))

    def network(self, folder: Path) -> None:
        (folder / "a.npz").symlink_to(ROOT / "curation/scorers/overlays/network.npz")

    def dataset(self, folder: Path) -> None:
        clipmill.curate(self.path("VIDEOS"), str(folder))

    def fine(self, folder: Path) -> None:
        """A dataset whose clip is large and sharp enough for `finetune`."""
        clipmill.curate(str(film("bigbuckbunny.mp4")), str(folder))

    def seed(self, folder: Path) -> None:
        of_command("curate", self.path("VIDEOS"), "-o", folder, "--preset", "clean", "--profile", "offline")

    def grown(self, folder: Path) -> None:
        grow(Path(self.path("SEED")), folder, 300)

    def export(self, folder: Path) -> None:
        clips = clipmill.open(self.path("DATASET"), "default")
        clips.export(str(folder), trainer="ltx", caption="none", trigger="any")

    def hd(self, folder: Path) -> None:
        video_with(speech(*SENTENCES), folder / "a.mp4", seconds=21, options="-s 1280x720")

    def speech(self, folder: Path) -> None:
        video_with(speech(*SENTENCES), folder / "a.mp4", seconds=10)

    def lj(self, folder: Path) -> None:
        (folder / "wavs").mkdir()
        subprocess.run(["ffmpeg", "-v", "error", "-i", self.path("SPEECH/a.mp4"), folder / "wavs/a.wav"], check=True)
        (folder / "metadata.csv").write_text(f"a|{' '.join(SENTENCES)}\n")

    def davis(self, folder: Path) -> None:
        frames = film_frames("carphone_pristine.mp4", 30)
        mask = cv2.circle(np.zeros(frames[0].shape[:2], np.uint8), (88, 72), 40, 255, cv2.FILLED)
        for kind, images in (("JPEGImages", frames), ("Annotations", [mask] * len(frames))):
            (folder / kind / "480p/man").mkdir(parents=True)
            for number, image in enumerate(images):
                cv2.imwrite(str(folder / kind / f"480p/man/{number:05}.png"), image)

    def turned(self, folder: Path) -> None:
        """Half a minute in which no footage repeats: a video that has copies cannot be removed alone."""
        turns = [f"[0]{turn},scale=320:180,setsar=1[{turn}]" for turn in ("null", "vflip", "transpose")]
        graph = ";".join([*turns, "[null][vflip][transpose]concat=3"])
        command = ["ffmpeg", "-v", "error", "-i", film("bikes.mp4"), "-filter_complex", graph, folder / "a.mp4"]
        subprocess.run(command, check=True)

    def middlebury(self, folder: Path) -> None:
        """A texture that moves two pixels to the right."""
        images, truth = folder / "other-data/shift", folder / "other-gt-flow/shift"
        images.mkdir(parents=True)
        truth.mkdir(parents=True)
        texture = cv2.resize(np.random.default_rng(0).integers(0, 256, (16, 16, 3), np.uint8), (128, 128))
        cv2.imwrite(str(images / "frame10.png"), texture)
        cv2.imwrite(str(images / "frame11.png"), np.roll(texture, 2, axis=1))
        cv2.writeOpticalFlow(str(truth / "flow10.flo"), np.full((128, 128, 2), (2, 0), np.float32))

    def msr(self, folder: Path) -> None:
        for video in range(4):
            (shot := folder / f"all_concat/video{video}-shot0_0").mkdir(parents=True)
            pair = np.random.default_rng(video).integers(0, 256, (64, 128, 3), np.uint8)
            cv2.imwrite(str(shot / "concat_img0_img9.jpg"), pair)
        (folder / "MSRVTT_JSFUSION_test.csv").write_text("video_id,sentence\nvideo0,a dog\n")

    def rated(self, folder: Path) -> None:
        """Photos with ratings in the forms of OASIS and of Flickr8k, and a random aesthetic head."""
        (folder / "images").mkdir()
        beauty, captions, experts = ["Theme,Category,beauty_mean"], ["image,caption"], []
        for number in range(8):
            name, photo = f"{number}.jpg", np.random.default_rng(number).integers(0, 256, (64, 96, 3), np.uint8)
            cv2.imwrite(str(folder / "images" / name), photo)
            beauty.append(f"{number},Scene,{number}")
            captions += [f"{name},noise", f"{name},a dog"]
            experts += [f"{name} {name}#0 4 4 3", f"{name} {name}#1 1 1 1"]
        tables = {"means_per_image.csv": beauty, "captions.txt": captions, "ExpertAnnotations.txt": experts}
        for name, lines in tables.items():
            (folder / name).write_text("\n".join(lines))
        torch.save(torch.nn.Linear(512, 1).state_dict(), folder / "head.pth")

    def msra(self, folder: Path) -> None:
        sign = cv2.putText(np.full((240, 320, 3), 255, np.uint8), "EXIT", (60, 140), 0, 2.5, (0, 0, 0), 6)
        cv2.imwrite(str(folder / "sign.JPG"), sign)
        (folder / "sign.gt").write_text("0 0 55 80 180 70 0.0\n")


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    return Inputs(tmp_path_factory.mktemp("inputs"))


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("command", SMOKE_RUNS)
def test_a_benchmark_runs(command, inputs, tmp_path):
    if command in EXTRA_MODELS:
        pull(*EXTRA_MODELS[command])
    name, *arguments = shlex.split(command)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    if {"VIDEOS", "DATASET", "SHOT"}.intersection(arguments):
        environment["CLIPMILL_BENCHMARK_LISTS"] = str(inputs.root)
    (module,) = [each.module for each in programs() if each.name == name]
    program = [sys.executable, "-m", module, *map(inputs.path, arguments)]
    done = subprocess.run(program, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert SMOKE_RUNS[command] in done.stdout, done.stdout + done.stderr
    assert done.returncode == 0, done.stderr


def test_every_benchmark_has_a_smoke_run():
    """The manual calls a benchmark by its name alone, so no two folders have the same one."""
    assert sorted(each.name for each in programs()) == sorted({command.split()[0] for command in SMOKE_RUNS})
