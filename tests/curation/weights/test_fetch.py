"""Jobs download their models first, and publishers' files hold the weights that packages carry."""

import hashlib
import http.server
import threading
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch

from curation.cuts.transnetv2 import TransNetV2
from curation.weights import packaged
from curation.weights import published as _published
from curation.weights.compat import module_alone
from curation.weights.fetch import fetch_missing
from curation.weights.registry import Choice, choose
from curation.weights.remote import UrlWeights
from model.evaluation import fvd
from pipelines.spec import parse_spec
from pipelines.spec.former_models import with_former_models

pytestmark = pytest.mark.quick


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("CLIPMILL_WEIGHTS", str(tmp_path / "cache"))
    (tmp_path / "cache").mkdir()
    return tmp_path / "cache"


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[UrlWeights]:
    monkeypatch.setenv("HF_HUB_OFFLINE", "0")
    with zipfile.ZipFile(tmp_path / "model.zip", "w") as archive:
        archive.writestr("model.pth", b"weights")
    (tmp_path / "login.zip").write_text("<html>")
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        url = f"http://127.0.0.1:{server.server_port}/model.zip"
        yield UrlWeights(url, "model.pth", hashlib.sha256(b"weights").hexdigest(), 7, "MIT")
        server.shutdown()


def job(**weights: UrlWeights) -> dict[str, Choice]:
    return {role: replace(choose("paper")[role], weights=(each,)) for role, each in weights.items()}


def test_missing_weights_are_downloaded_once(served: UrlWeights, capsys: pytest.CaptureFixture[str]) -> None:
    assert fetch_missing(job(flow=served, text=served)) == fetch_missing(job(flow=served)) == []
    assert served.path().read_bytes() == b"weights"
    said = capsys.readouterr().err
    assert said.count("downloading") == 1
    assert "━" in said


@pytest.mark.parametrize("name", ["absent", "login"])
def test_a_failure_is_named_before_any_large_download(name: str, served: UrlWeights, cache: Path) -> None:
    broken, large = replace(served, url=served.url.replace("model", name)), replace(served, about_bytes=10**9)
    (problem,) = fetch_missing(job(similarity=large, flow=broken))
    assert problem.endswith(f"file at {cache}/model.pth; or leave it out with --set models.roles.flow=off")
    assert not list(cache.iterdir())


def test_nothing_is_downloaded_offline_or_where_a_package_has_it(
    served: UrlWeights, cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch_missing(job(text=replace(served, package=packaged.PP_OCR_DETECTOR)))
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    fetch_missing(job(text=served))
    assert not list(cache.iterdir())


def test_craft_is_the_file_that_easyocr_publishes() -> None:
    theirs = module_alone("easyocr.config").detection_models["craft"]
    assert (theirs["url"], theirs["filename"]) == (_published.CRAFT.url, _published.CRAFT.file)
    assert hashlib.md5(_published.CRAFT.path().read_bytes()).hexdigest() == theirs["md5sum"]


def write_checkpoint(path: Path, arrays: dict[str, np.ndarray]) -> None:
    with open(path, "wb") as file:
        for name, (offset, _) in _published.layout(path.stem).items():
            file.seek(offset)
            file.write(arrays[name].tobytes())


def test_i3d_is_deepminds_file_byte_for_byte(cache: Path) -> None:
    expected = fvd.load_i3d().state_dict()
    with open(fvd.WEIGHTS.path(), "rb") as file:
        write_checkpoint(cache / "i3d.data", dict(fvd._leaves(fvd._ArraysOnly(file).load())))
    assert _published.I3D.path() == cache / "i3d.data"  # compares the checksum
    torch.testing.assert_close(fvd.load_i3d().state_dict(), expected, rtol=0, atol=0)


def test_transnetv2_loads_from_the_authors_layout(cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = TransNetV2.load().state_dict()
    state = torch.load(packaged.TRANSNETV2.path(), map_location="cpu", weights_only=True)
    arrays = {name: (t.permute(*range(2, t.ndim), 1, 0) if t.ndim > 1 else t).numpy() for name, t in state.items()}
    write_checkpoint(cache / "transnetv2.data", arrays)
    # Their file also holds TensorFlow's object graph, so its checksum cannot be reproduced.
    monkeypatch.setattr(_published, "TRANSNETV2", replace(_published.TRANSNETV2, sha256="", package=None))
    torch.testing.assert_close(TransNetV2.load().state_dict(), expected, rtol=0, atol=0)


@pytest.mark.parametrize(
    ("installed", "stored", "expected"),
    [
        (True, None, "dis"),
        (False, None, "dis"),
        (True, "dis", "dis"),
        (True, "rife_4_0", None),
        (False, "raft_small_400@01064c6d", "raft_small_400"),
        (False, "rife_4_0", None),
        (True, "raft_small_400@01064c6d", "raft_small_400"),
    ],
)
def test_a_dataset_keeps_its_model_whatever_is_installed(
    installed: bool, stored: str | None, expected: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("curation.weights.registry.is_present", lambda _: installed)
    (tmp_path / "clips").mkdir()
    pq.write_table(
        pa.table({"motion_flow_model": pa.array([stored], pa.string())}), tmp_path / "clips/part-00000.parquet"
    )
    spec = parse_spec({"input": {"uris": ["videos"]}, "output": str(tmp_path), "models": {"profile": "small"}}, "test")
    flow = with_former_models(spec).choices().get("flow")
    assert (flow and flow.implementation.name) == expected
