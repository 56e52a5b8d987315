"""Checkpoints that are damaged, that cannot be read or written for a while, and mounts that can do less than a disk."""

import errno
import io
import json
import os
import shutil
import threading
import time
import zlib
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from curation.storage.storage import Storage
from model.data.faults import is_passing
from model.tasks import VideoModel
from model.training.checkpoints._tensor_files import sound_tensor
from model.training.checkpoints.checkpoint import Checkpointer
from model.training.checkpoints.manifest import CheckpointProblem, path_of, steps_in
from model.training.launch.ranks import process_group
from model.training.run import run
from model.training.tools.trained_models import export_checkpoint
from tests.model.training.training_configs import FEW, small_run
from tests.model.training.training_runs import finish, result, same_bits, start, write_config


@pytest.fixture
def group():
    with process_group(threads=0, cpu=True):
        yield


@pytest.fixture
def folder(tmp_path, group):
    """Checkpoints of steps 1 and 2, whose tensor is full of the step."""
    checkpointer = opened(tmp_path / "checkpoints")
    for step in (1, 2):
        save(checkpointer, step)
    return checkpointer.folder


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr("model.data.faults.pauses", lambda: iter([0.0, 0.0]))


def opened(folder, **options):
    return Checkpointer(folder, **{"keep": 2, "asynchronous": False} | options)


def save(checkpointer, step):
    checkpointer.save(step, {"weight": torch.full((4096,), float(step))}, {"seed": 1}, step)


def resumed(checkpointer):
    """The values of the tensor after resuming."""
    state = {"weight": torch.zeros(4096)}
    checkpointer.resume(lambda manifest: checkpointer.load(manifest.step, state))
    return set(state["weight"].tolist())


def flip_a_bit(path, at=0.5):
    data = bytearray(path.read_bytes())
    data[int(len(data) * at)] ^= 1
    path.write_bytes(data)


def rewrite_manifest(folder, step, changes):
    path = path_of(folder, step) / "manifest.json"
    fields = json.loads(path.read_text()) | changes
    del fields["crc32"]
    path.write_text(json.dumps(fields | {"crc32": zlib.crc32(json.dumps(fields, sort_keys=True).encode())}))


def test_a_checkpoint_with_an_unknown_key_is_resumed(folder):
    rewrite_manifest(folder, 2, {"added_later": 1})
    assert resumed(opened(folder)) == {2.0}


@pytest.mark.parametrize("changes", [{"format": 2}, {"files": ["in another form"]}])
def test_a_checkpoint_of_a_newer_version_is_refused_and_stays(folder, changes):
    rewrite_manifest(folder, 2, changes)
    before = sorted(folder.rglob("*"))
    with pytest.raises(CheckpointProblem, match="newer Clipmill"):
        resumed(opened(folder))
    assert sorted(folder.rglob("*")) == before


def test_a_manifest_has_a_checksum_of_its_other_keys(folder):
    fields = json.loads((path_of(folder, 2) / "manifest.json").read_text())
    assert fields.pop("crc32") == zlib.crc32(json.dumps(fields, sort_keys=True).encode())


@pytest.mark.parametrize("has_checksum", [True, False])
@pytest.mark.parametrize(
    "function",
    [
        "cos\nmkdir\n",
        "ctorch.distributed.checkpoint.metadata\nos.mkdir\n",
        "cbuiltins\ngetattr\n(cpathlib\nPosixPath\nVmkdir\ntR",
        "ctorch\nload\n",
    ],
)
def test_metadata_that_would_run_code_is_refused(folder, function, has_checksum):
    marker = folder / "was-run"
    pickled = f"\x80\x04{function}(V{marker}\ntR.".encode("latin-1")
    (path_of(folder, 2) / ".metadata").write_bytes(pickled)
    checksum = zlib.crc32(pickled) if has_checksum else None
    rewrite_manifest(folder, 2, {"files": {".metadata": len(pickled)}, "metadata_crc32": checksum})
    with pytest.raises(CheckpointProblem, match="could run code"):
        resumed(opened(folder, reading=True))
    assert not marker.exists()


DAMAGE = {
    "a bit of a tensor": ("*.distcp", flip_a_bit),
    "only zeros": ("*.distcp", lambda path: path.write_bytes(bytes(path.stat().st_size))),
    "truncated": ("*.distcp", lambda path: os.truncate(path, 1000)),
    "deleted": ("*.distcp", Path.unlink),
    "a bit of the metadata": (".metadata", flip_a_bit),
    "half a manifest": ("manifest.json", lambda path: os.truncate(path, 20)),
    "no manifest": ("manifest.json", lambda path: path.write_text("[]")),
    "a digit": ("manifest.json", lambda path: path.write_text(path.read_text().replace('s": 2', 's": 3'))),
}


@pytest.mark.parametrize("kind", DAMAGE)
def test_a_damaged_checkpoint_is_named_and_set_aside_and_the_one_before_is_loaded(folder, kind, caplog):
    pattern, damage = DAMAGE[kind]
    (path,) = path_of(folder, 2).glob(pattern)
    damage(path)
    checkpointer = opened(folder)
    assert resumed(checkpointer) == {1}
    assert str(path) in caplog.text
    assert steps_in(folder) == [1]
    save(checkpointer, 3)
    assert str(path) in (path_of(folder, 2) / "damaged.txt").read_text(), "it stays while its neighbours do"
    save(checkpointer, 4)
    assert sorted(folder.iterdir()) == [path_of(folder, 3), path_of(folder, 4)]


def test_no_changed_byte_of_an_archive_gives_another_tensor():
    tensor, archive = torch.arange(6.0), io.BytesIO()
    torch.save(tensor, archive)
    refused = 0
    for place in range(archive.tell()):
        data = bytearray(archive.getvalue())
        data[place] ^= 0x10
        loaded = sound_tensor(bytes(data))
        refused += loaded is None
        assert loaded is None or torch.equal(loaded, tensor), place
    assert refused > archive.tell() // 3, "the rest is padding, dates and the like"


def test_if_all_checkpoints_are_damaged_none_is_touched(folder):
    for path in folder.glob("*/*.distcp"):
        flip_a_bit(path)
    with pytest.raises(CheckpointProblem, match=r"step-00000002.*step-00000001.*No intact checkpoint is left"):
        resumed(opened(folder))
    assert steps_in(folder) == [1, 2]


@pytest.mark.parametrize("fault", ["error", "garbled", "short"])
def test_a_read_that_fails_once_is_no_damage(folder, fault, monkeypatch, impatient):
    read_range, failed = Storage.read_range, set()

    def flaky(storage, name, offset, size):
        if name in failed:
            return read_range(storage, name, offset, size)
        failed.add(name)
        if fault == "error":
            raise OSError(errno.EIO, "Input/output error")
        return bytes(size if fault == "garbled" else 1)

    monkeypatch.setattr(Storage, "read_range", flaky)
    assert resumed(opened(folder)) == {2}
    assert len(failed) == 2


def test_a_read_that_keeps_failing_stays_a_passing_error(folder, monkeypatch, impatient):
    read_range = Storage.read_range

    def failing(storage, name, offset, size):
        if name.endswith(".distcp"):
            raise OSError(errno.EIO, "Input/output error")
        return read_range(storage, name, offset, size)

    monkeypatch.setattr(Storage, "read_range", failing)
    with pytest.raises(CheckpointProblem, match="Input/output error") as raised:
        resumed(opened(folder))
    assert is_passing(raised.value)
    assert steps_in(folder) == [1, 2]


def test_a_poll_does_not_wait_and_reports_a_failed_save_once(folder, monkeypatch, impatient):
    checkpointer, may_fail = opened(folder, asynchronous=True), threading.Event()

    def failing(*_):
        may_fail.wait()
        raise OSError(errno.EIO, "Input/output error")

    def poll_to_the_end():
        while not checkpointer.poll():
            time.sleep(0.01)

    with monkeypatch.context() as patched:
        patched.setattr(Storage, "streaming", failing)
        save(checkpointer, 3)
        was_done = checkpointer.poll()
        may_fail.set()
        with pytest.raises(CheckpointProblem, match=r"step 3 could not be written.*Input/output") as raised:
            poll_to_the_end()
    assert not was_done
    assert is_passing(raised.value)
    assert not checkpointer.poll()
    save(checkpointer, 3)
    poll_to_the_end()
    assert (checkpointer.saved_step, steps_in(folder)) == (3, [2, 3])


def test_a_step_is_written_whatever_a_listing_says_and_later_steps_do_not_displace_it(folder):
    shutil.copytree(path_of(folder, 2), path_of(folder, 9))
    flip_a_bit(next(path_of(folder, 2).glob("*.distcp")))
    save(opened(folder, keep=1), 2)
    shutil.rmtree(path_of(folder, 9))
    assert resumed(opened(folder)) == {2}


def test_a_mounted_bucket_keeps_checkpoints_and_results_and_damage_is_not_exported(tmp_path, shards, monkeypatch):
    """Mountpoint for S3 can neither rename nor link nor sync a folder."""
    mount = tmp_path / "mount"

    def refuse_on_mount(name, is_refused=lambda path: True):
        original = getattr(os, name)

        def refusing(file, *others, **options):
            path = os.readlink(f"/proc/self/fd/{file}") if isinstance(file, int) else str((file, *others)[-1])
            if path.startswith(str(mount)) and is_refused(path):
                raise OSError(errno.ENOSYS, "Function not implemented")
            return original(file, *others, **options)

        monkeypatch.setattr(os, name, refusing)

    for name in ("rename", "replace", "link"):
        refuse_on_mount(name)
    refuse_on_mount("fsync", os.path.isdir)
    config = small_run(mount, shards, f"preset: image-to-video-320, name: a, steps: 3, {FEW}", every=1)
    config = replace(config, saving=replace(config.saving, keep=2))
    assert VideoModel.load(run(config))
    checkpoints = mount / "01-a/checkpoints"
    assert sorted(checkpoints.iterdir()) == [path_of(checkpoints, 2), path_of(checkpoints, 3)]

    tensors = next(path_of(checkpoints, 3).glob("*.distcp"))
    tensors.write_bytes(bytes(tensors.stat().st_size))
    with pytest.raises(CheckpointProblem, match=r"step-00000003.* is damaged.*--step; others: 2"):
        export_checkpoint(config, None, None, mount / "exported")
    assert not (mount / "exported").exists()
    assert steps_in(checkpoints) == [2, 3], "a reader changes nothing"


@pytest.mark.long
def test_all_ranks_agree_on_damage_that_one_of_them_reads(tmp_path, shards):
    output, log = tmp_path / "run", tmp_path / "log"
    config = write_config(tmp_path / "run.yaml", output, shards, steps=2)
    assert finish(start(config, 2, log)) == [0, 0]
    undisturbed = {name: tensor.clone() for name, tensor in result(output).items()}
    shutil.rmtree(output / "01-stage/model")
    (part,) = output.glob("01-stage/checkpoints/step-00000002/__1_*")
    with open(part, "r+b") as file:
        file.seek(part.stat().st_size // 2)
        file.write(bytes(4096))
    assert finish(start(config, 3, log)) == [0, 0, 0]
    assert f"{part} is damaged" in log.with_suffix(".0.log").read_text()
    assert "resumes from step 1" in log.with_suffix(".0.log").read_text()
    assert not same_bits(result(output), undisturbed)
