"""A takedown clears the folders for other trainers, wherever they are, or it fails."""

import hashlib
import json
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

import clipmill
from curation.dataset.copies import LOCATIONS
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.unfinished import REMOVAL
from pipelines.trainers._destination import Destination
from pipelines.trainers.run import Order, export_for, preview
from tests.pipelines.changes.test_remove import run
from tests.pipelines.decisions import decide
from tests.pipelines.job.kill_points import files, killed
from tests.synthetic import make_dataset

AS_CUT = Order("folder", caption="none", trigger="x")


@pytest.fixture
def root(tmp_path):
    made = make_dataset(tmp_path / "project/data", clips=6, sources=5)
    decide(str(made), {}, "default")
    return made


@pytest.fixture
def video(root):
    return next(iter(clipmill.open(root))).source_id


@pytest.fixture
def ids(root, video):
    return {clip.clip_id for clip in clipmill.open(root) if clip.source_id == video}


def pieces(trainer, **choices):
    return Order(trainer, caption="none", trigger="x", lengths=(9,), **choices)


def naming(folder, ids):
    """Return the files that have one of these clips in their name or content."""
    storage = Storage(folder)
    paths = storage.files_below("")
    return {path for path in paths if any(each in path or each.encode() in storage.read(path) for each in ids)}


def exported(folder):
    return {Path(path).stem for path in Storage(folder).files_below("clips") if path.endswith(".mp4")}


def write_files(folder, names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("made by somebody else")


@pytest.mark.parametrize("has_kind", [True, False])
def test_an_export_is_cleared_whatever_a_person_has_saved_in_it(root, video, ids, has_kind):
    folders = [root.with_name("wan-set"), root / "exports/mine"]
    for folder in folders:
        export_for(Dataset(root), AS_CUT, folder)
        write_files(folder, ["config.yaml", "data.json", "clips/mine.mp4", "01-output/lora.safetensors"])
    for note in () if has_kind else list((root / LOCATIONS).iterdir()):
        note.rename(note.with_name(note.name.removeprefix("export-")))
    before = [{name: data for name, data in files(each).items() if name not in naming(each, ids)} for each in folders]
    done = run("remove", root, video, "--yes")
    assert (done.exit_code, "weights" in done.output, "warning" in done.output) == (0, False, False), done.output
    for folder, others in zip(folders, before, strict=True):
        assert not naming(folder, ids)
        assert files(folder).items() >= others.items()
        assert len((folder / "metadata.csv").read_text().splitlines()) == 1 + len(clipmill.open(root))


def test_a_persons_own_copy_stays_and_fails_the_takedown_until_it_is_gone(root, video, ids):
    folder, clip = root.with_name("set"), min(ids)
    export_for(Dataset(root), AS_CUT, folder)
    own = {f".backup/{clip}.mp4", f"clips/{clip}-flipped.mp4", f"clips/Copy of {clip}.mp4"}
    write_files(folder, own)
    for _ in range(2):
        done = run("remove", root, video, "--yes")
        assert done.exit_code == 1
        assert all(name in done.stderr for name in own)
    with pytest.raises(clipmill.DatasetError, match="backup"):
        clipmill.remove(root, video)
    assert naming(folder, ids) == own
    export_for(Dataset(root), AS_CUT, folder)
    for name in own:
        (folder / name).unlink()
    assert run("remove", root, video, "--yes").exit_code == 0


def test_an_export_with_a_damaged_record_loses_its_clips(root, video, ids):
    folder = root.with_name("set")
    export_for(Dataset(root), AS_CUT, folder)
    (folder / ".clipmill.json").write_text("{")
    said = run("remove", root, video, "--yes").output
    assert naming(folder, ids) == {"metadata.csv"}
    assert "metadata.csv: a list" in said


def cached(trainer, name):
    """Return where a trainer caches a file of an export."""
    bucket, stem = name.split("/")
    hashed = hashlib.sha256(stem.encode()).hexdigest()
    return {
        "musubi-tuner": [f"cache/{bucket}/{stem}_00000-009_0064x0048_wan.safetensors"],
        "ltx": [f".precomputed/latents/{name}.pt", f".precomputed/conditions/{name}.pt"],
        "ai-toolkit": [f"{bucket}/_latent_cache/{stem}_a-b.safetensors", f"{bucket}/_t_e_cache/{stem}_c.safetensors"],
        "simpletuner": [f"cache/{bucket}/{hashed}.pt", f"cache/audio/{bucket}_audio/{hashed}.pt"],
        "diffusion-pipe": [],
    }[trainer]


def shared_caches(trainer, bucket):
    return {
        "simpletuner": ["cache/text/0cc175b9c0f1b6a8-wan.pt", f"{bucket}/aspect_ratio_bucket_indices_x.json"],
        "diffusion-pipe": [f"{bucket}/cache/wan/cache_64x48x9/latents/shard_0.bin"],
    }.get(trainer, [])


@pytest.mark.parametrize("how", ["takedown", "drop"])
@pytest.mark.parametrize("trainer", ["musubi-tuner", "ltx", "ai-toolkit", "simpletuner", "diffusion-pipe"])
def test_what_a_trainer_has_cached_goes_with_its_clip(root, video, ids, tmp_path, trainer, how):
    folder = tmp_path / "set"
    plan, _ = export_for(Dataset(root), pieces(trainer), folder)
    (tmp_path / "scratch").mkdir()
    (folder / "cache").symlink_to(tmp_path / "scratch")
    going, staying = [], ["cache/notes.md"]
    for clip in plan.clips:
        for name in clip.names:
            is_going = clip.row["clip_id"] in ids
            (going if is_going else staying).extend(cached(trainer, name))
            going += shared_caches(trainer, name.partition("/")[0]) if is_going else []
    assert going
    write_files(folder, going + staying)
    if how == "takedown":
        clipmill.remove(root, video)
    else:
        decide(str(root), {"by_hand": {"drop": sorted(ids)}}, "default")
        export_for(Dataset(root), pieces(trainer), folder)
    assert {name for name in going + staying if (folder / name).exists()} == set(staying)


@pytest.mark.parametrize(
    ("trainer", "latents", "text"),
    [
        ("musubi-tuner", "cache/{bucket}/{stem}_00000-009_0064x0048_wan", "cache/{bucket}/{stem}_wan_te"),
        ("musubi-tuner", "{bucket}/{stem}_00000-009_0064x0048_wan", "{bucket}/{stem}_wan_te"),
        ("ltx", ".precomputed/audio_latents/{bucket}/{stem}", ".precomputed/conditions/{bucket}/{stem}"),
        ("ai-toolkit", "{bucket}/_latent_cache/{stem}_a", "{bucket}/_t_e_cache/{stem}_c"),
    ],
)
def test_another_trigger_word_deletes_cached_captions_and_no_latents(root, tmp_path, trainer, latents, text):
    folder = tmp_path / "set"
    plan, _ = export_for(Dataset(root), pieces(trainer), folder)
    bucket, stem = plan.clips[0].names[0].split("/")
    latents, text = (f"{each.format(bucket=bucket, stem=stem)}.safetensors" for each in (latents, text))
    write_files(folder, [latents, text])
    _, written = export_for(Dataset(root), replace(pieces(trainer), trigger="y"), folder)
    assert (files(folder).keys() & {latents, text}, written.caches_deleted) == ({latents}, 1)
    export_for(Dataset(root), replace(pieces(trainer), renew=True), folder)
    assert not (folder / latents).exists()


@pytest.mark.parametrize("is_first", [True, False])
def test_the_captions_of_stopped_exports_are_not_a_persons_edits(root, tmp_path, monkeypatch, is_first):
    folder, put = tmp_path / "set", Destination.put
    if not is_first:
        export_for(Dataset(root), AS_CUT, folder)
    for trigger, allowed in (("mistyped", 3), ("wrong", 1)):
        captions = iter(range(allowed))

        def interrupted(out, name, data, captions=captions):
            if name.endswith(".txt") and next(captions, None) is None:
                raise KeyboardInterrupt
            put(out, name, data)

        monkeypatch.setattr(Destination, "put", interrupted)
        with pytest.raises(KeyboardInterrupt):
            export_for(Dataset(root), replace(AS_CUT, trigger=trigger), folder)
    monkeypatch.undo()
    edited = next(path for path in folder.glob("clips/*.txt") if path.read_text() == "mistyped")
    edited.write_text("mine")
    _, written = export_for(Dataset(root), AS_CUT, folder)
    assert sorted(path.read_text() for path in folder.glob("clips/*.txt")) == ["mine", *["x"] * 5]
    assert written.captions_kept == 1


def test_simpletuner_lists_a_bucket_again_only_if_its_clips_have_changed(root, ids, tmp_path):
    decide(str(root), {"by_hand": {"drop": sorted(ids)}}, "default")
    plan, _ = export_for(Dataset(root), pieces("simpletuner"), tmp_path / "set")
    captions, listing = shared_caches("simpletuner", plan.clips[0].names[0].partition("/")[0])
    write_files(tmp_path / "set", [captions, listing])
    export_for(Dataset(root), pieces("simpletuner"), tmp_path / "set")
    assert {captions, listing} <= files(tmp_path / "set").keys()
    decide(str(root), {"by_hand": {}}, "default")
    export_for(Dataset(root), pieces("simpletuner"), tmp_path / "set")
    assert files(tmp_path / "set").keys() & {captions, listing} == {captions}


def test_a_packed_cache_goes_whose_video_has_left_the_folder_before(root, video, ids, tmp_path):
    decide(str(root), {"by_hand": {"drop": sorted(ids)}}, "default")
    plan, _ = export_for(Dataset(root), pieces("diffusion-pipe"), tmp_path / "set")
    bucket = tmp_path / "set" / plan.clips[0].names[0].partition("/")[0]
    write_files(bucket, ["cache/wan/latents/shard_0.bin", "cache/wan/metadata/data.arrow"])
    (bucket / "cache/wan/metadata/data.arrow").write_text(f"{bucket}/{min(ids)}-0000.mp4")
    clipmill.remove(root, video)
    assert not files(bucket / "cache")


def test_the_configuration_is_written_again_for_the_batch_size_of_the_export(root, video, tmp_path):
    order, folder = pieces("simpletuner", batch_size=64), tmp_path / "set"
    export_for(Dataset(root), order, folder)
    clipmill.remove(root, video)
    cleared = json.loads((folder / "multidatabackend.json").read_text())
    export_for(Dataset(root), order, folder)
    assert json.loads((folder / "multidatabackend.json").read_text()) == cleared


@pytest.mark.parametrize("store", ["disk", "s3"])
def test_a_takedown_stops_a_running_export_which_then_writes_the_other_clips(root, video, ids, store, request):
    place, folder = str(root), str(root.with_name("set"))
    if store == "s3":
        request.getfixturevalue("s3").put(place, "films/stopped/data", recursive=True)
        place, folder = "s3://films/stopped/data", "s3://films/stopped/set"
    others = {clip.clip_id for clip in clipmill.open(root)} - ids
    is_writing = threading.Event()

    def wait_for_the_takedown(done, _):
        if done and not is_writing.is_set():
            is_writing.set()
            while not Storage(place).exists("removed.jsonl"):
                time.sleep(0.02)

    with ThreadPoolExecutor() as pool:
        export = pool.submit(export_for, Dataset(place), AS_CUT, folder, wait_for_the_takedown)
        assert is_writing.wait(60)
        clipmill.remove(place, video)
        assert not exported(folder) & ids
        assert not export.result()[1].left_out
    assert exported(folder) == others
    assert not naming(folder, ids)


def test_a_plan_from_before_a_takedown_is_not_written(root, video, ids, tmp_path):
    planned = preview(Dataset(root), AS_CUT, tmp_path / "set")
    clipmill.remove(root, video)
    export_for(Dataset(root), AS_CUT, tmp_path / "set", planned=planned)
    assert exported(tmp_path / "set") == {clip.clip_id for clip in clipmill.open(root)}


@pytest.mark.long
@pytest.mark.parametrize("asked", ["part", "merged"])
def test_an_export_of_a_related_dataset_fails_the_takedown_until_it_is_cleared(root, video, ids, asked, monkeypatch):
    monkeypatch.setattr("pipelines.trainers.takedown._WAIT_S", 0.0)
    merged, folder = root.with_name("merged"), root.with_name("set")
    (root / "job.yaml").write_text(f"input: {{uris: [/films]}}\noutput: {root}\n")
    clipmill.merge([root], merged, copy=True)
    named, other = (root, merged) if asked == "part" else (merged, root)
    export_for(Dataset(other), AS_CUT, folder)
    with Destination(folder).locked():
        assert [run("remove", named, video, "--yes").exit_code for _ in range(2)] == [1, 1]
    assert run("remove", named, video, "--yes").exit_code == 0
    assert not naming(folder, ids)


def test_a_copy_of_the_dataset_names_the_originals_export_and_leaves_it(root, video, ids, tmp_path):
    export_for(Dataset(root), AS_CUT, tmp_path / "set")
    said = run("remove", shutil.copytree(root, tmp_path / "copy"), video, "--yes").output
    assert "another copy of this dataset has exported" in said
    assert exported(tmp_path / "set") >= ids


@pytest.mark.long
@pytest.mark.parametrize("changes", range(1, 60, 3))
def test_a_killed_takedown_is_finished_by_the_next_export(root, video, ids, changes):
    folder, order = root.with_name("set"), pieces("diffusion-pipe")
    plan, _ = export_for(Dataset(root), order, folder)
    cache = [
        f"{name.partition('/')[0]}/cache/wan/0.bin" for each in plan.clips for name in each.names if min(ids) in name
    ]
    write_files(folder, cache)
    killed(lambda: clipmill.remove(root, video), root.parent, changes)
    if not (root / REMOVAL).exists():
        clipmill.remove(root, video)
    export_for(Dataset(root), AS_CUT, root.with_name("other"))
    assert not naming(folder, ids)
    assert not any((folder / name).exists() for name in cache)
