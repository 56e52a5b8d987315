"""Every migration, on every dataset that a release stored: in memory, on a disk and a store, and with kills."""

import errno
import json
import shutil
from itertools import count
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

import clipmill
from curation.storage.storage import Storage
from pipelines.catalog.dataset import Dataset
from pipelines.catalog.migrations.run import FORMAT_FILE, migrate, read_migrated, stored_format
from pipelines.catalog.migrations.steps import STEPS
from pipelines.catalog.transaction import transaction
from pipelines.commands.main import main
from pipelines.spec import read_spec
from pipelines.spec.changes import stored_job
from pipelines.spec.presets import version_in
from tests.stored.stored import HERE

ARCHIVES = sorted(HERE.rglob("*.tar.xz"))
FILES = sorted({step.file for step in STEPS.values()})
OLDEST_PARTITION = HERE / "preset/1df1ced.tar.xz"


def datasets_in(archive: Path, folder: Path) -> list[Path]:
    shutil.unpack_archive(archive, folder)
    return sorted(path.parent for path in folder.rglob("sources") if path.with_name("job.yaml").exists())


def files_of(storage: Storage) -> dict[str, bytes]:
    return {name: storage.read(name) for name in storage.files_below("")}


def as_read(storage: Storage) -> dict[str, bytes]:
    """The files that have steps, as a reader gets them."""
    found = {}
    for name in FILES:
        try:
            found[name] = read_migrated(storage, name)
        except FileNotFoundError:
            continue
    return found


def write_nothing(storage: Storage, *, tables: bool = False) -> None:
    with transaction(Dataset(storage.root), tables=tables):
        pass


@pytest.fixture
def old(tmp_path: Path) -> Storage:
    """A dataset on which several steps have work to do."""
    return Storage(datasets_in(OLDEST_PARTITION, tmp_path / "stored")[-1])


def test_the_steps_are_numbered_without_a_gap():
    assert list(STEPS) == list(range(2, len(STEPS) + 2))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: str(path.relative_to(HERE)).removesuffix(".tar.xz"))
def test_the_first_write_stores_what_readers_got_and_a_second_migration_changes_nothing(archive, tmp_path):
    for storage in map(Storage, datasets_in(archive, tmp_path)):
        before = files_of(storage)
        in_memory = as_read(storage)
        assert files_of(storage) == before
        migrate(storage)
        assert stored_format(storage) == max(STEPS)
        expected = before | in_memory | {FORMAT_FILE: storage.read(FORMAT_FILE)}
        assert files_of(storage) == expected
        storage.remove(FORMAT_FILE)  # as after a kill before it was written
        if FORMAT_FILE in before:
            storage.write(FORMAT_FILE, before[FORMAT_FILE])
        migrate(storage)
        assert files_of(storage) == expected


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: str(path.relative_to(HERE)).removesuffix(".tar.xz"))
def test_every_stored_job_is_a_valid_spec(archive, tmp_path):
    for dataset in datasets_in(archive, tmp_path):
        assert read_spec(dataset / "job.yaml").version == 2


@pytest.mark.parametrize("name", ["fast_v1", "fast_v2", "fast_v3"])
def test_a_stored_job_loses_the_keys_and_names_that_are_gone(old, name):
    job = yaml.safe_load(old.read("job.yaml"))
    assert "round" in job["resources"]
    job["scores"] |= {"text": {"implementation": name}, "versions": {"sharpness": 1, "block_damage": 2}}
    old.write("job.yaml", yaml.safe_dump(job).encode())
    scores = read_spec(old.url("job.yaml")).scores
    assert (scores.text.implementation, scores.versions.sharpness, scores.versions.block_damage) == ("fast", "auto", 2)


@pytest.mark.parametrize("archive", sorted(HERE.glob("preset/*.tar.xz")), ids=lambda path: path.name[:7])
def test_a_dataset_gets_the_preset_of_its_release_and_a_job_that_no_release_runs(archive, tmp_path):
    out = str(datasets_in(archive, tmp_path)[0])
    job, preset = stored_job(out), version_in(out, "clean")["rules"]
    own = {score for score, rule in job["decision"]["rules"].items() if rule != preset.get(score)}
    assert own == {"slideshow", "split_screen"}
    assert job["version"] == 2


@pytest.mark.parametrize("tables", [False, True])
@pytest.mark.parametrize("on_store", [False, True])
def test_a_kill_before_any_write_loses_nothing(old, on_store, tables, tmp_path, request, monkeypatch):
    stored, expected, write = files_of(old), as_read(old), Storage.write
    root = request.getfixturevalue("s3_bucket") if on_store else tmp_path
    for allowed in count():
        storage, writes = Storage(f"{root}/killed-{allowed}"), count()
        for name, data in stored.items():
            storage.write(name, data)

        def until_killed(self, name, data, allowed=allowed, writes=writes):
            if name in (*FILES, FORMAT_FILE) and next(writes) == allowed:
                raise KeyboardInterrupt
            write(self, name, data)

        with monkeypatch.context() as patched:
            patched.setattr(Storage, "write", until_killed)
            try:
                write_nothing(storage, tables=tables)
                break
            except KeyboardInterrupt:
                assert stored_format(storage) == 1
        assert as_read(storage) == expected
        write_nothing(storage, tables=tables)
        assert {name: storage.read(name) for name in expected} == expected
    assert allowed > 2


def test_reading_a_dataset_does_not_migrate_it(old):
    before = files_of(old)
    assert len(clipmill.open(old.root, "default")) > 0
    assert files_of(old) == before


def test_a_full_disk_or_a_damaged_record_puts_the_migration_off(old, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(Storage, "write", full)
        write_nothing(old, tables=True)
    backup = old.read("partition.json")
    old.write("partition.json", b"[")
    write_nothing(old)
    assert (stored_format(old), old.exists(".preset.json")) == (2, True), "the other steps have run"
    old.write("partition.json", backup)
    write_nothing(old)
    assert json.loads(old.read("partition.json"))["hashes_secrets"]


@pytest.mark.parametrize(
    "command", [("curate", "{}/job.yaml", "-o", "{}"), ("decide", "{}", "--preset", "clean"), ("export", "{}")]
)
def test_a_newer_format_is_refused_and_stays_as_it_is(old, command):
    old.write(FORMAT_FILE, json.dumps({"format": max(STEPS) + 1}).encode())
    before = files_of(old)
    done = CliRunner().invoke(main, [each.format(old.root) for each in command], catch_exceptions=False)
    assert done.exit_code != 0
    assert "written by a newer Clipmill" in " ".join(done.output.split())
    assert files_of(old) == before
