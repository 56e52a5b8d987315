"""Pages show the clip that will be exported."""

import base64
import io
import re
from pathlib import Path
from urllib.parse import urlencode

import av
import cv2
import numpy as np
import pytest
from playwright.sync_api import Page, expect

import clipmill
from curation.rules.rules import parse_rules
from curation.video.color import to_rgb
from pipelines.dashboard.common.view import write_rules
from pipelines.report.page import write_report
from tests.pipelines.dashboard.pages import fetch
from tests.pipelines.export.cropping import flawed_dataset

CROP = {"crop": "auto"}


def shape_of(image: bytes) -> float:
    height, width, _ = cv2.imdecode(np.frombuffer(image, np.uint8), cv2.IMREAD_COLOR).shape
    return width / height


@pytest.mark.long
def test_browse_shows_and_plays_the_delivered_clip(page: Page, server: str, others: Path) -> None:
    clip = clipmill.open(others / "flawed").filter(CROP)[0]
    rules = urlencode({"rules": write_rules(parse_rules(CROP))})
    page.goto(f"{server}/d/flawed/browse?{rules}&clip={clip.clip_id}")
    expect(page.locator("#clip-format")).to_have_text(re.compile("s · 256×144, cropped to 224×108, 30 → 25 fps$"))
    image = page.locator(f'.tile[data-clip="{clip.clip_id}"] img').evaluate("image => image.src")
    assert shape_of(fetch(image)[2]) == pytest.approx(224 / 108, rel=0.05)
    played = fetch(page.locator("#player").evaluate("video => video.src"))[2]
    with av.open(io.BytesIO(played)) as video:
        frames = np.stack([to_rgb(frame) for frame in video.decode(video=0)])
    assert np.abs(frames.astype(int) - clip.frames()).mean() < 3
    page.goto(f"{server}/d/flawed/clip/{clip.clip_id}?{rules}")
    assert fetch(page.get_by_label("As exported").evaluate("video => video.src"))[2] == played
    assert fetch(page.get_by_label("The clip").evaluate("video => video.src"))[2] == clip.read_bytes(stored=True)


def test_browse_lists_the_repaired_clips(page: Page, server: str, others: Path) -> None:
    clips = clipmill.open(others / "flawed").filter(CROP)
    repaired = [clip.clip_id for clip in clips if clip.read_bytes() != clip.read_bytes(stored=True)]
    assert 0 < len(repaired) < len(clipmill.open(others / "flawed"))
    page.goto(f"{server}/d/flawed/browse?{urlencode({'rules': write_rules(parse_rules(CROP))})}")
    page.get_by_label("Verdict").select_option(label=f"Repaired ({len(repaired)})")
    expect(page.locator(".tile")).to_have_count(len(repaired))
    assert page.locator(".tile").evaluate_all("tiles => tiles.map(tile => tile.dataset.clip)") == repaired


def test_the_report_shows_kept_clips_cropped(tmp_path: Path) -> None:
    clip = clipmill.open(flawed_dataset(tmp_path / "flawed")).filter(CROP).save("repaired")[0]
    report = Path(write_report(str(tmp_path / "flawed"), "repaired")).read_text()
    kept, on_card, outlined, _ = re.findall(f'base64,([^"]*)" alt="Middle frame of clip {clip.clip_id}"', report)
    assert shape_of(base64.b64decode(kept)) == pytest.approx(224 / 108, rel=0.05)
    for stored in (on_card, outlined):
        assert shape_of(base64.b64decode(stored)) == pytest.approx(256 / 144, rel=0.05)
