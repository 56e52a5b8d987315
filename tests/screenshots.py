"""Takes screenshots of the dashboard for the guide, and writes them to docs/images.

    python -m tests.screenshots VIDEOS WORK
    python -m tests.screenshots --run OUTPUT

VIDEOS holds footage that may be shown with credit: the first 30 s of Big Buck Bunny, the trailer of Sintel, and
NASA's nasa_13013.mp4. The datasets stay in WORK for the next run.
OUTPUT is that of a run on the rendered world, like the README's. The one shown has a validation split, and
shorter first and last stages.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

from PIL import Image, ImageDraw, ImageFont
from playwright.sync_api import FloatRect

import clipmill
from pipelines.commands.demo import write_films
from tests.benchmarks.harness import new_parser
from tests.browser import chromium
from tests.pipelines.dashboard.pages import serving
from tests.references import ROOT

WIDTH_PX, HEIGHT_PX = 1366, 900
RUN_HEIGHT_PX = 770
JPEG_QUALITY = 80  # keeps each file under 200 kB
DRAWING_MS = 4000
TILE_PX, GAP_PX, LABEL_PX = (320, 180), 12, 34


def views(work: Path) -> dict[str, tuple[str, FloatRect]]:
    """For each image's name, the page and the part of the window to show."""
    (subtitled,) = (clip for clip in clipmill.open(work / "flawed") if clip.source_uri.endswith("subtitles.mp4"))
    rules = quote('{"motion.coarse": {"min": 0.1}, "exposure": {"min": 0.2}}')
    return {
        "balance": ("out/balance?decision=balanced", FloatRect(x=0, y=0, width=WIDTH_PX, height=656)),
        "clean-clips": ("out/browse", FloatRect(x=0, y=0, width=WIDTH_PX, height=615)),
        "concept": ("out/browse?concept=dragon", FloatRect(x=0, y=0, width=WIDTH_PX, height=497)),
        "copies": ("flawed/browse?size=300", FloatRect(x=14, y=124, width=1006, height=228)),
        "crop": (f"flawed/clip/{subtitled.clip_id}?decision=default", FloatRect(x=30, y=58, width=746, height=290)),
        "decide": ("out", FloatRect(x=0, y=0, width=WIDTH_PX, height=768)),
        "filters": (f"out?rules={rules}", FloatRect(x=530, y=338, width=826, height=524)),
        "statistics": ("out/statistics", FloatRect(x=0, y=0, width=WIDTH_PX, height=875)),
        "timeline": ("out/browse?source=sintel", FloatRect(x=0, y=124, width=WIDTH_PX, height=488)),
    }


def run(*arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pipelines.commands.main", *arguments], check=True)


def curate_videos(videos: Path, out: Path) -> None:
    settings = ["--set", "clips.min=1s", "--set", "models.roles.similarity=clip_vit_b32_openai"]
    run("curate", videos, "-o", out, *settings)
    run("concept", out, "dragon", "--text", "a dragon")
    run("decide", out, "--name", "balanced", "--budget", "6", "--balance-content")


def curate_flawed(out: Path) -> None:
    """The demo's video with bars and a subtitle, and its original with two worse copies."""
    demo, videos = write_films(out.with_name("demo")), out.with_name("flawed-videos")
    videos.mkdir(exist_ok=True)
    shutil.copy(demo / "subtitles.mp4", videos)
    original = shutil.copy(demo / "bigbuckbunny.mp4", videos / "bunny-720p.mp4")
    for name, change in {"bunny-small": "scale=480:270", "bunny-with-bars": "scale=640:360,pad=640:480:0:60"}.items():
        ffmpeg = ["ffmpeg", "-v", "error", "-y", "-i", original]
        subprocess.run([*ffmpeg, "-vf", change, videos / f"{name}.mp4"], check=True)
    run("curate", videos, "-o", out)


def draw_before_and_after(out: Path, flawed: Path) -> None:
    """The README's image: the middle frames of four stored clips, above what the job delivers of them."""
    shown = [(out, "sintel", 33), (flawed, "subtitles", 0), (out, "sintel", 48), (out, "nasa", 6)]
    width, height = TILE_PX
    sheet = Image.new("RGB", (len(shown) * (width + GAP_PX) + GAP_PX, 2 * (height + LABEL_PX) + GAP_PX), "white")
    draw = ImageDraw.Draw(sheet)
    draw.font = ImageFont.truetype("DejaVuSans.ttf", 20)
    after_y = height + 2 * LABEL_PX
    draw.text((GAP_PX, LABEL_PX - 8), "Before", "black", anchor="ls")
    draw.text((GAP_PX, after_y - 8), "After --preset clean", "black", anchor="ls")
    for column, (dataset, video, start_s) in enumerate(shown):
        x = GAP_PX + column * (width + GAP_PX)
        conditions = (f"source_uri~{video}", f"start_s>={start_s - 0.5}", f"start_s<{start_s + 1}")
        (stored,) = clipmill.open(dataset).where(*conditions)
        scale = width / stored.width
        sheet.paste(middle_frame(stored, scale), (x, LABEL_PX))
        kept = clipmill.open(dataset, "default").where(f"clip_id={stored.clip_id}")
        if len(kept):
            left, top, _, _ = kept[0].delivery.box
            sheet.paste(middle_frame(kept[0], scale), (x + round(left * scale), after_y + round(top * scale)))
        else:
            draw.text((x + width / 2, after_y + height / 2), "dropped", "grey", anchor="mm")
    sheet.save(ROOT / "docs/images/before-after.jpg", quality=JPEG_QUALITY)


def middle_frame(clip: clipmill.Clip, scale: float) -> Image.Image:
    frames = clip.frames(fps=2)
    image = Image.fromarray(frames[len(frames) // 2])
    return image.resize((round(image.width * scale), round(image.height * scale)))


def draw_run(output: Path) -> None:
    """The README's image: the video stage, after a click on a step."""
    with chromium() as browser, serving(output, probe="") as address:
        page = browser.new_page(viewport={"width": WIDTH_PX, "height": HEIGHT_PX})
        page.goto(f"{address}?stage=2")
        page.locator("#loss canvas").click()
        page.locator("#tiles video").first.wait_for()
        page.mouse.move(0, 0)
        page.wait_for_timeout(DRAWING_MS)
        area = FloatRect(x=0, y=0, width=WIDTH_PX, height=RUN_HEIGHT_PX)
        page.screenshot(path=ROOT / "docs/images/run.jpg", clip=area, quality=JPEG_QUALITY)


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("videos", type=Path, nargs="?")
    parser.add_argument("work", type=Path, nargs="?")
    parser.add_argument("--run", type=Path)
    options = parser.parse_args()
    if options.run:
        draw_run(options.run)
        return
    if not options.work:
        parser.error("give VIDEOS and WORK, or --run")
    out, flawed = options.work / "out", options.work / "flawed"
    if not out.exists():
        curate_videos(options.videos, out)
    if not flawed.exists():
        curate_flawed(flawed)
    draw_before_and_after(out, flawed)
    with chromium() as browser, serving(out, flawed) as address:
        page = browser.new_page(viewport={"width": WIDTH_PX, "height": HEIGHT_PX})
        for name, (path, area) in views(options.work).items():
            page.goto(f"{address}/d/{path}")
            page.wait_for_timeout(DRAWING_MS)
            page.screenshot(path=ROOT / f"docs/images/{name}.jpg", clip=area, quality=JPEG_QUALITY)


if __name__ == "__main__":
    main()
