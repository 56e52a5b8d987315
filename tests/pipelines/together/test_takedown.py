"""A takedown as a whole: a magenta video with a telling caption goes through every feature, and is then removed."""

import base64
import io
import json
import re
import shutil
import tarfile
import warnings
from dataclasses import replace
from pathlib import Path

import av
import numpy as np
import pyarrow.parquet as pq
import pytest
import safetensors.torch
from PIL import Image

import clipmill
from curation.dataset.made_from import DIGESTS
from curation.runs.files import TRAINED, SampleOrder, caption_files_of
from curation.storage.storage import Storage
from model.data.shards import find_shards, member_of, open_shard
from model.training.run import run
from model.training.stage import StageTrainer
from model.training.tools.precompute import precompute
from model.training.tools.preview import preview
from pipelines.catalog.dataset import Dataset
from pipelines.report.page import write_report
from pipelines.trainers._destination import Destination
from tests.model.families.tiny_wan import wan_run, write_wan
from tests.pipelines.fake_ray import FakeRay
from tests.pipelines.job.kill_points import killed
from tests.pipelines.service.stepped_service import Service
from tests.pipelines.service.test_service_https import clipmill as command
from tests.pipelines.service.test_uploads import begin, curate_uploads, put
from tests.synthetic import mp4

WORD = "zanzibar"
MAGENTA = (230, 20, 230)
LORA = "name: a, steps: 2, lora: {rank: 2}"
UPLOADS = {
    "secret.mp4": mp4(MAGENTA, frames=24, size=(128, 96)),
    "green.mp4": mp4((30, 200, 30), frames=25, size=(128, 96)),
    "gray.mp4": mp4((90, 90, 90), frames=26, size=(128, 96)),
    "secret.txt": f"a wall in {WORD}".encode(),
    "metadata.csv": f"file_name,caption,town\nsecret.mp4,,{WORD}\ngreen.mp4,a lawn,x\ngray.mp4,a road,y\n".encode(),
}


def is_magenta(pixels: np.ndarray) -> bool:
    return (np.abs(pixels.astype(int) - MAGENTA).max(axis=-1) < 30).mean() > 0.2


def shows_it(name: str, data: bytes) -> bool:
    """Return whether a file has the video's frames or words, in whatever container or encoding."""
    if WORD.encode() in data:
        return True
    if name.endswith(".tar"):
        with tarfile.open(fileobj=io.BytesIO(data)) as tar:
            return any(shows_it(member.name, tar.extractfile(member).read()) for member in tar)
    if name.endswith(".mp4"):
        with av.open(io.BytesIO(data)) as video:
            return any(is_magenta(frame.to_ndarray(format="rgb24")) for frame in video.decode(video=0))
    if name.endswith((".jpg", ".png")):
        return is_magenta(np.asarray(Image.open(io.BytesIO(data)).convert("RGB")))
    if name.endswith(".latents"):
        return is_magenta(safetensors.torch.load(data)["ends"].numpy())
    if name.endswith(".parquet"):
        table = pq.ParquetFile(io.BytesIO(data)).read()
        return WORD in repr((table.to_pydict(), table.schema.metadata))
    images = re.findall(rb"data:image/(?:jpeg|png);base64,([\w+/=]+)", data)
    return any(shows_it(".png", base64.b64decode(image)) for image in images)


def contents(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def showing(root: Path) -> set[str]:
    return {name for name, data in contents(root).items() if shows_it(name, data)}


def samples(folder: Path) -> dict[str, list[bytes]]:
    """Read shards as the trainer does, which checks each member against the index."""
    found = {}
    for url in find_shards([str(folder)]):
        for row in open_shard(url).table.to_pylist():
            found[row["key"]] = [member_of(url, row, kind) for kind in ("media", "txt")]
    return found


def secret_clips(dataset: Path) -> list[str]:
    return [clip.clip_id for clip in clipmill.open(dataset) if "secret" in clip.source_uri]


def lora_run(root: Path, name: str, shards: str, stage: str = LORA):
    config = wan_run(root / name, root / shards, root.parent / "wan", stage, validate=2)
    return replace(config, saving=replace(config.saving, validation_clips=4))


def use_every_feature(root: Path) -> None:
    dataset = root / "phone"
    clips = clipmill.open(dataset)
    first, _ = clips.split_clip(secret_clips(dataset)[0], 1.0)
    clips.set_captions({first.clip_id: f"a door in {WORD}"})
    clips.set_transcripts({first.clip_id: f"welcome to {WORD}"})
    clips.replace_captions(f"in {WORD}", f"of {WORD}")
    clips.where(source="secret.mp4").tag(WORD)
    clips.crop_clip(first.clip_id, (0.1, 0.1, 0.9, 0.9))
    clips.decide({})
    assert command("export", dataset, "--keep", "first").exit_code == 0
    clips.set_captions({first.clip_id: f"a gate of {WORD}"})
    assert command("export", dataset).exit_code == 0
    write_report(Dataset(dataset), "default")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        clips.export(dataset / "exports/default/folder-as-cut")
        clips.export(dataset / "exports/default/diffsynth-wan", "diffsynth", lengths=[9])
        clips.export(root / "taken-away")
    clipmill.merge([dataset], root / "merged", copy=True, shards=True)
    config = lora_run(root, "run", "phone/shards/default")
    precompute(config, None, str(root / "latents"))
    preview(config, root / "preview.html", samples=4)
    run(config)
    run(lora_run(root, "run-on-latents", "latents"))
    shutil.copy(dataset / "service.json", root / "run")  # as if the service had run it
    SampleOrder(str(root / "run"), 1, "a", 2, 0, "a prompt").write(Storage(root / "sample-1"))
    (root / "sample-1" / TRAINED).write_bytes(UPLOADS["secret.mp4"])  # as if the run had learned it by heart


@pytest.fixture(scope="module")
def used(tmp_path_factory):
    """Return a service's root, beside which `before` is a copy. Its files name absolute paths."""
    service = Service(tmp_path_factory.mktemp("takedown"), FakeRay())
    write_wan(service.folder / "wan")
    begin(service)
    for name, data in UPLOADS.items():
        assert put(service, name, data).status_code == 204
    with pytest.MonkeyPatch.context() as patch:
        curate_uploads(service, patch)
    use_every_feature(service.folder / "data")
    shutil.copytree(service.folder / "data", service.folder / "before")
    return service.folder / "data"


@pytest.fixture
def root(used):
    shutil.rmtree(used, ignore_errors=True)
    return Path(shutil.copytree(used.with_name("before"), used))


def remove(dataset: Path) -> str:
    done = command("remove", dataset, "secret.mp4", "--yes")
    assert done.exit_code == 0, done.output
    return done.output


def places(names) -> set[str]:
    return {"/".join(name.split("/")[: 2 if name.startswith("phone/") else 1]) for name in names}


def test_nothing_of_the_video_is_left_but_what_the_command_names(root):
    ids, before = secret_clips(root / "phone"), contents(root)
    in_dataset = {"uploads", "media", "clips", "edits", "shards", "versions", "exports", "report.html"}
    elsewhere = {"merged", "latents", "preview.html", "run", "run-on-latents", "taken-away", "sample-1"}
    assert places(showing(root)) >= {f"phone/{name}" for name in in_dataset} | elsewhere
    runs = [Storage(root / name) for name in ("run", "run-on-latents")]
    encoded = [f"{Path(each.root).name}/{name}" for each in runs for name in caption_files_of(each, ids)]
    assert places(encoded) == {"run", "run-on-latents"}
    other_samples = {name: samples(root / name) for name in ("latents", "phone/shards/default")}
    other_rows = [row for row in clipmill.open(root / "phone").to_arrow().to_pylist() if row["clip_id"] not in ids]

    plan = clipmill.remove(root / "phone", "secret.mp4", dry_run=True)
    assert contents(root) == before
    said = remove(root / "phone")
    assert all(f"{trace.place}: {trace.what}" in said for trace in (*plan.deleted, *plan.remaining))
    assert not showing(root)
    assert not any(caption_files_of(each, ids) for each in runs)
    remaining = said.partition("What remains:")[2]
    assert all(f"{root}/{name}: trained weights" in remaining for name in ("run", "run-on-latents"))
    assert f"{root}/sample-1: the prompt or image" in remaining

    for name, then in other_samples.items():
        assert samples(root / name) == {key: sample for key, sample in then.items() if key not in ids}
    now = contents(root)
    for name, data in before.items():
        is_of_others = not any(each[-24:] in name for each in ids) and "secret" not in name and name not in encoded
        is_media = name.endswith((".mp4", ".txt")) and Path(name).name not in (DIGESTS, TRAINED)
        if is_of_others and (name.startswith("run") or is_media):
            assert now.get(name) == data, name
    rows = clipmill.open(root / "phone").to_arrow().to_pylist()
    for row in (*rows, *other_rows):  # clips that shared a tar with it have moved
        del row["media_file"], row["media_offset"], row["thumbnail_offset"], row["evidence_offset"]
    assert rows == other_rows
    assert now["phone/uploads/metadata.csv"] == b"file_name,caption,town\ngreen.mp4,a lawn,x\ngray.mp4,a road,y\n"
    assert "Already removed" in remove(root / "phone")


def test_a_cleared_export_is_as_a_new_one_and_cleared_latents_need_no_encoding(root):
    remove(root / "phone")
    folder = root / "phone/exports/default/diffsynth-wan"
    cleared = contents(folder)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        clipmill.open(root / "phone").export(folder, "diffsynth", lengths=[9])
    renewed = contents(folder)
    then, now = (json.loads(each.pop(".clipmill.json")) for each in (cleared, renewed))
    assert renewed == cleared
    # A takedown plans nothing, so it cannot say that a new export would choose the same sizes and lengths.
    assert then.pop("made_from") != now.pop("made_from")
    assert then == now
    said = precompute(lora_run(root, "run", "phone/shards/default"), None, str(root / "latents"))
    assert said.startswith("0 clips encoded")
    assert "0 deleted" in said


def test_a_run_on_latents_continues_and_writes_no_more_of_the_video(root, monkeypatch, caplog):
    update, ids = StageTrainer.update, secret_clips(root / "phone")

    def removing(trainer, loader):
        result = update(trainer, loader)
        if trainer.step == 2 and secret_clips(root / "phone"):  # just before its validation
            remove(root / "phone")
        return result

    monkeypatch.setattr(StageTrainer, "update", removing)
    run(lora_run(root, "running", "latents", LORA.replace("steps: 2", "steps: 4")))
    assert "reopening it" in caplog.text
    assert not caption_files_of(Storage(root / "running"), ids)
    assert list(root.glob("running/*/samples/*00004*.mp4"))
    assert not showing(root)


def test_a_run_that_ended_after_encoding_its_captions_is_found(root, monkeypatch):
    def fail(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr("model.training.run.rehearse", fail)
    with pytest.raises(KeyboardInterrupt):
        run(lora_run(root, "ended", "latents"))
    ids = secret_clips(root / "phone")
    assert caption_files_of(Storage(root / "ended"), ids)
    remove(root / "phone")
    assert not caption_files_of(Storage(root / "ended"), ids)


def test_a_moved_service_loses_its_uploads_exports_latents_and_validation_videos(root):
    moved = root.rename(root.with_name("moved"))
    remove(moved / "phone")
    assert not showing(moved)
    shutil.rmtree(moved)


def test_a_takedown_from_a_copy_of_the_dataset_changes_nothing_of_the_original(root, tmp_path):
    before = contents(root)
    remove(shutil.copytree(root / "phone", tmp_path / "copy"))
    now = contents(root)
    assert {name for name, data in before.items() if now.get(name) != data} <= {"preview.html"}


def test_what_a_locked_folder_keeps_is_reported_and_goes_the_next_time(root, monkeypatch):
    monkeypatch.setattr("pipelines.trainers.takedown._WAIT_S", 0.0)
    folder = Destination(root / "phone/exports/default/folder-as-cut")
    with folder.locked(), pytest.raises(clipmill.DatasetError, match=r"run this again:\n.*folder-as-cut"):
        clipmill.remove(root / "phone", "secret.mp4")
    assert places(showing(root)) == {"phone/exports"}
    remove(root / "phone")
    assert not showing(root)


@pytest.mark.long
@pytest.mark.parametrize("changes", range(2, 200, 13))
def test_a_killed_takedown_is_finished_by_the_next(root, changes):
    killed(lambda: clipmill.remove(root / "phone", "secret.mp4"), root, changes)
    remove(root / "phone")
    assert not showing(root)
    assert len(samples(root / "latents")) == 2
