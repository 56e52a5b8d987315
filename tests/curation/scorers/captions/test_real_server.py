"""Captions by a real model behind a real server: SmolVLM with 256 million parameters, by `transformers serve`, on the
CPU."""

import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from curation.scorers.captions.caption_flaws import LABELS
from pipelines.catalog.dataset import Dataset
from tests.media import Join, Shot, make_film

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]  # wall seconds on a busy machine

MODEL = "HuggingFaceTB/SmolVLM-256M-Instruct"


@pytest.fixture(scope="module")
def weights() -> None:
    """In the hub's cache, where they are or come from the hub: half a gigabyte, for which this process alone goes
    online."""
    online = os.environ | {"HF_HUB_OFFLINE": "0", "HF_HUB_ETAG_TIMEOUT": "300"}
    program = f"import huggingface_hub as hub; hub.snapshot_download({MODEL!r}, ignore_patterns='onnx/*')"
    got = subprocess.run([sys.executable, "-c", program], env=online, capture_output=True, text=True)
    if got.returncode:
        why = got.stderr.strip().splitlines()[-1]
        pytest.skip(f"{MODEL} is not in the hub's cache, and cannot be had from the hub: {why}")


@pytest.fixture(scope="module")
def url(weights: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    log = tmp_path_factory.mktemp("server") / "log"
    quick = ["--dtype", "float32", "--chat-template-kwargs", '{"do_image_splitting": false}']  # on a CPU
    command = [sys.executable, "-m", "transformers.cli.transformers", "serve", MODEL, *quick]
    with log.open("w") as out:
        server = subprocess.Popen([*command, "--host", "127.0.0.1", "--port", str(port)], stdout=out, stderr=out)
    try:
        while True:
            try:
                httpx.get(f"http://127.0.0.1:{port}/health").raise_for_status()
                break
            except httpx.HTTPError:
                assert server.poll() is None, log.read_text()
                time.sleep(0.5)
        yield f"http://127.0.0.1:{port}/v1"
    finally:
        server.terminate()
        server.wait()


def test_a_job_has_its_clips_captioned_by_a_real_model(url: str, tmp_path: Path) -> None:
    make_film(tmp_path / "film.mp4", [Shot("bunny", 60), Shot("bikes.1", 60)], [Join("hard", 0)])
    chat = {"base_url": url, "model": MODEL, "frames": 2, "tokens": 60, "timeout": "10min"}
    sets = [f"--set=models.chat.{key}={value}" for key, value in chat.items()]
    command = [
        sys.executable,
        "-m",
        "pipelines.commands.main",
        "curate",
        "film.mp4",
        "-o",
        "out",
        "--preset=none",
        *sets,
    ]
    subprocess.run([*command, "--set=models.roles.caption_short=chat"], cwd=tmp_path, check=True)
    clips = sorted(Dataset(tmp_path / "out").clips().to_pylist(), key=lambda clip: clip["start_s"])
    assert len(clips) == 2
    for clip in clips:
        assert (clip["caption_short_error"], bool(clip["caption_short"])) == (None, True)
        assert clip["caption_short_model"].startswith(f"{MODEL}@")
        assert clip["caption_flaw"] in LABELS
    cartoon = clips[0]["caption_short"]  # "... an animated scene with a rabbit and a bear"
    assert any(word in cartoon.lower() for word in ("animat", "cartoon", "rabbit", "bunny")), cartoon
