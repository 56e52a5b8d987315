"""Draws the bar charts at the top of docs/results.md from that page's own tables."""

import re
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[1] / "docs/results.md"
IMAGE = PAGE.parent / "images/results.svg"
WIDTH_PX, LABELS_PX, LONGEST_BAR_PX, ROW_PX = 760, 270, 370, 24
OURS, OTHERS = "#2563eb", "#9ca3af"


class Chart(NamedTuple):
    """`column` is how a table's heading begins. `rows` maps each bar's label to how its row begins."""

    title: str
    column: str
    rows: dict[str, str]


CHARTS = [
    Chart(
        "Kept clips without a flaw, from 76 web videos (higher is better)",
        "Kept clips that are clean",
        {"Clipmill, preset clean": "`--preset clean`", "Data-Juicer": "Data-Juicer", "no filters": "no filters"},
    ),
    Chart(
        "CPU time for an hour of HD clips (lower is better)",
        "CPU time for an hour delivered",
        {
            "Clipmill, exact clips": "`clipmill curate --preset none`",
            "Clipmill, exact clips, preset clean": "`clipmill curate`, which",
            "video2dataset, exact clips": "video2dataset 1.3.0: cuts, exact",
            "Clipmill, keyframe clips, only flow": "Clipmill, with only that",
            "video2dataset, keyframe clips": "video2dataset 1.3.0: cuts, keyframe",
        },
    ),
    Chart(
        "Shot detection, F1 on 94 videos (higher is better)",
        "F1",
        {"Clipmill": "`cascade`", "PySceneDetect": "PySceneDetect"},
    ),
]


def draw() -> str:
    """All charts as one SVG image."""
    shapes, y = [], 0
    for chart in CHARTS:
        y += ROW_PX + ROW_PX // 2
        shapes.append(f'<text x="16" y="{y}" font-weight="bold">{chart.title}</text>')
        cells = {label: cell(row, chart.column) for label, row in chart.rows.items()}
        largest = max(map(number, cells.values()))
        for label, text in cells.items():
            y += ROW_PX
            width = round(LONGEST_BAR_PX * number(text) / largest)
            color = OURS if label.startswith("Clipmill") else OTHERS
            shapes.append(f'<text x="{LABELS_PX - 8}" y="{y}" text-anchor="end">{label}</text>')
            shapes.append(f'<rect x="{LABELS_PX}" y="{y - 14}" width="{width}" height="18" fill="{color}"/>')
            shapes.append(f'<text x="{LABELS_PX + width + 8}" y="{y}">{text}</text>')
    size = f'width="{WIDTH_PX}" height="{y + ROW_PX}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="14">'
    return "\n".join([start, f'<rect {size} fill="white"/>', *shapes, "</svg>\n"])


def cell(row: str, column: str) -> str:
    """The text at this row and column, in the first table that has both."""
    for table in re.findall(r"(?:^\|.*\n)+", PAGE.read_text(), re.M):
        header, *lines = table.splitlines()
        for line in lines:
            for heading, text in zip(header.split("|"), line.split("|"), strict=False):
                if line.startswith(f"| {row}") and heading.strip().startswith(column):
                    return text.replace("*", "").strip()
    raise LookupError(f"{PAGE.name} has no row {row!r} with a column {column!r}; update CHARTS in {__file__}")


def number(text: str) -> float:
    return float(text.split()[0].replace(",", ""))
