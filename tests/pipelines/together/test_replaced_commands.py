"""Every command that writes is replaced before each change of a file, and then changes nothing more."""

import shlex
import shutil
import threading
from functools import partial
from itertools import count

import pytest
from click.testing import CliRunner

import clipmill
from curation.storage.storage import Storage
from pipelines.api.whole_job import curate
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.tables.unfinished import JOB, MERGE
from pipelines.catalog.transaction import transaction
from pipelines.commands.main import COMMANDS, main
from pipelines.export.shards import write
from pipelines.export.shards.write import export
from pipelines.job.verify import verify
from pipelines.search import concept
from tests.pipelines.job.in_process import in_process
from tests.pipelines.job.jobs import job, write_short_films
from tests.pipelines.job.kill_points import files_with
from tests.pipelines.together import recurring_logo
from tests.pipelines.together.replacing import is_replaced, take_over

pytestmark = pytest.mark.xdist_group("seaweedfs")

WRITERS = {
    "join": ["join {data} {made}/stars.csv"],
    "export": ["export {data} --shard-clips 1"],
    "export-fewer": ["export {data} --shard-clips 1", "export {data}"],
    "export-keep": ["export {data} --keep first"],
    "export-release": ["export {data} --keep first", "export {data} --release first"],
    "export-for": ["export {data} --for diffusion-pipe -o {out} --size 128x64 --frames 17 --caption none --trigger x"],
    "decide": ["decide {data} --rules {made}/half.yaml"],
    "report": ["report {data}"],
    "edit-drop": ["edit drop {data} {clip}"],
    "edit-crop": ["edit crop {data} {clip} 0,0,0.5,1"],
    "edit-undo": ["edit tag {data} seen {clip}", "edit undo {data}"],
    "find": ["edit caption {data} {clip} bicycle", "find {data} bicycle --captions --save found"],
    "marks": ["with-logos", "marks {data} --learn"],
    "concept": ["concept {data} street --text street", "concept {data} road --text road"],
    "remove": ["remove {data} 000.mp4 --yes"],
    "prune": ["decide {data} --rules {made}/half.yaml", "prune {data} default --yes"],
    "score": ["score {data} --set scores.motion=coarse"],
    "verify": ["lose-media", "verify {data} --repair"],
    "curate": ["curate {made}/more -o {data} --add"],
    "merge": ["merge {data} -o {out} --shards"],
}
"""The last command of each is replaced. It writes to `out` if it names that, and else to the dataset."""
BY_OTHER_TESTS = {"train": "test_replaced_owners.py, as a rank"}
THROUGH_THE_ABOVE = {"dashboard", "demo", "ablate", "serve", "submit", "stop", "resume"}
WITHOUT_A_DATASET_TO_CHANGE = {
    *("browse", "diff", "plan", "cluster", "token", "list", "status", "logs", "sample", "evaluate", "world"),
    *("spec", "models", "doctor", "cuts", "clip"),
}
IN_CI = [("gpfs", "join"), ("gpfs", "export-fewer"), ("gpfs", "decide"), ("nfs4", "export-release"), ("gpfs", "report")]
ON_S3 = ["join", "export-fewer", "export-for", "edit-drop", "prune"]
CASES = [*(("gpfs", name) for name in WRITERS), ("nfs4", "export-release"), *(("s3", name) for name in ON_S3)]


def test_every_command_is_accounted_for():
    replaced = {lines[-1].split()[0] for lines in WRITERS.values()}
    assert replaced | BY_OTHER_TESTS.keys() | THROUGH_THE_ABOVE | WITHOUT_A_DATASET_TO_CHANGE == COMMANDS.keys()


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    folder = tmp_path_factory.mktemp("made")
    videos = write_short_films(folder / "videos", 3)
    (folder / "more").mkdir()
    shutil.move(videos / "002.mp4", folder / "more")
    with in_process(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(concept, "SEARCH_MODEL", "clip_vit_b32_openai")
        dataset = curate(job(videos, folder / "data", scores={"text": "off", "motion": "off"}))
        first, second = dataset.clips(["clip_id"])["clip_id"].to_pylist()
        (folder / "stars.csv").write_text(f"clip_id,stars\n{first},4\n{second},5\n")
        (folder / "half.yaml").write_text("duration_s: {drop_lowest: 50%}\n")
        yield folder


def run(line, **values):
    if line == "lose-media":
        Storage(values["data"]).remove_tree("media")
        return
    if line == "with-logos":
        shutil.rmtree(values["data"])
        recurring_logo.curate(recurring_logo.logo_videos(values["made"] / "logos"), values["data"])
        return
    result = CliRunner().invoke(main, shlex.split(line.format(**values)), catch_exceptions=False)
    if result.exit_code and not ("--repair" in line and "NOT WHOLE" in result.output):  # the job does the rest
        raise OSError(result.output)


def copy(old, new):
    for name in old.files_below(""):
        new.write(name, old.read(name))


@pytest.mark.long
@pytest.mark.timeout(1800)  # a job runs about fifty times
@pytest.mark.parametrize(
    ("place", "name"), [pytest.param(*case, marks=() if case in IN_CI else pytest.mark.long) for case in CASES]
)
def test_a_replaced_command_changes_nothing_and_leaves_a_whole_dataset(contested_root, made, name, tmp_path):
    *preparations, command = WRITERS[name]
    prepared = shutil.copytree(made / "data", tmp_path / "prepared")
    values = {"made": made, "clip": Dataset(prepared).clips(["clip_id"])["clip_id"][0].as_py()}
    for line in preparations:
        run(line, data=prepared, **values)
    for number in count():
        dataset, out = Dataset(f"{contested_root}/{number}/data"), Storage(f"{contested_root}/{number}/out")
        copy(Storage(prepared), dataset.storage)
        work = partial(run, command, data=dataset, out=out.root, **values)
        if not is_replaced(out if "{out}" in command else dataset.storage, work, number, only_changes=True):
            break
        with transaction(dataset, tables=True, resumes=[JOB, MERGE]):
            assert name == "verify" or not verify(dataset).problems, number
    assert number > 0


@pytest.fixture
def out(made, tmp_path):
    return shutil.copytree(made / "data", tmp_path / "out")


def test_a_second_export_is_refused_and_a_job_waits_for_the_first(out):
    waiting = threading.Thread(target=export, args=(str(out), "default"), kwargs={"wait": True})

    def meanwhile(done):
        if done.clips == 1:
            for command in ("export {data}", "export {data} --keep first"):
                with pytest.raises(OSError, match="is being exported by another clipmill"):
                    run(command, data=out)
            waiting.start()
            waiting.join(0.5)
            assert waiting.is_alive()

    assert len(export(str(out), "default", shard_clips=1, show=meanwhile)["shardlist"]) == 2
    waiting.join()
    assert [path.name for path in out.glob("shards/default/*.tar")] == ["000000.tar"]
    assert not list(out.glob(".writing-*"))


@pytest.mark.long
def test_a_takedown_does_not_wait_for_a_frozen_export_which_then_begins_again(out, monkeypatch):
    removed, write_listing = clipmill.open(out).where(source="000.mp4")[0].clip_id, write.write_listing

    def frozen(*arguments):
        monkeypatch.setattr(write, "write_listing", write_listing)
        removal = threading.Thread(target=clipmill.remove, args=(out, "000.mp4"))
        removal.start()
        removal.join()
        write_listing(*arguments)

    monkeypatch.setattr(write, "write_listing", frozen)
    assert export(str(out), "default")["clips"] == 1
    assert files_with(out, [removed.encode()]) == {"removed.jsonl"}
    run("verify {data}", data=out)


@pytest.mark.parametrize("place", ["s3"])
@pytest.mark.parametrize("reader", ["verify {data}", "browse {data}"])
def test_a_reader_finds_the_media_that_a_late_deletion_has_taken(contested_root, made, reader, monkeypatch):
    storage = Storage(contested_root)
    copy(Storage(made / "data"), storage)
    [tar], delete = storage.files_below("media"), storage.fs.rm_file
    data = storage.read(tar)

    def late(path):
        if path == storage.path(tar):
            take_over(storage, lambda storage: storage.write(tar, data))
        delete(path)

    with monkeypatch.context() as patch, transaction(Dataset(contested_root), tables=True):
        patch.setattr(storage.fs, "rm_file", late)
        storage.remove(tar)
    assert not storage.exists(tar)
    run(reader, data=contested_root)
    assert storage.read(tar) == data
