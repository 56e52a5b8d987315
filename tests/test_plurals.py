"""No message says "1 clips". A number goes before its noun through `plural`, or through the pages' `counted`."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from curation.plural import plural

pytestmark = pytest.mark.quick
ROOT = Path(__file__).parents[1]
PACKAGES = ("curation", "workers", "pipelines", "clipmill")
NOUNS = (
    "actor|attempt|byte|caption|cell|change|clip|cluster|column|core|CPU|cut|day|decision|error|example|file|filter|"
    "folder|frame|GPU|hour|image|job|line|mark|member|minute|model|node|page|part|partition|piece|row|sample|score|"
    "seed|segment|shard|shot|source|span|stage|step|time|video|word|worker"
)
ADJECTIVES = "kept|more|other|new|dropped|failed|stored|scored|corrected|short|labelled"
BEFORE_PLURAL = re.compile(rf"\{{(?P<number>[^{{}}]+)\}}\}}? (?P<noun>(?:(?:{ADJECTIVES}) )?(?:{NOUNS}))s\b")
IS_NO_ONE = re.compile(r"\b_?[A-Z]{2,}[A-Z_]*\b|\.[12]f$|^plural")  # a constant, decimals, or a noun already
NEVER_ONE = {
    "curation/fetch/archives.py": {"member.size"},
    "pipelines/catalog/statistics/mixed_versions.py": {"total:,"},
    "curation/scorers/duplicates/clusters.py": {"count"},
    "curation/video/info.py": {"len(frames)"},
    "pipelines/catalog/words/reasons.py": {"len(missing)"},
    "pipelines/changes/removal/plan.py": {"len(ids)", "len(found)"},
    "pipelines/choices/review/marks.py": {"len(mark.overlaid)", "len(mark.clips)"},
    "pipelines/dashboard/common/body_limit.py": {"limit.size"},
    "pipelines/dashboard/live/live_page.py": {"formatting.value(length / took)"},
    "curation/cluster/health.py": {"slowness:.0f"},
    "pipelines/service/jobs/scheduler.py": {"deaths"},
    "pipelines/trainers/run.py": {"model.extra_frames"},
}


def unguarded(text: str) -> Iterator[str]:
    """Yield each expression that stands before a plural, unless its line treats the number one itself."""
    for line in text.splitlines():
        if not re.search(r"[=!]= 1 else", line):
            yield from (found["number"] for found in BEFORE_PLURAL.finditer(line) if not IS_NO_ONE.search(found[1]))


def test_no_number_that_can_be_one_stands_before_a_plural() -> None:
    found = {}
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*")):
        if path.suffix in (".py", ".j2", ".js"):
            name = str(path.relative_to(ROOT))
            if numbers := set(unguarded(path.read_text())):
                found[name] = numbers
    assert found == NEVER_ONE


def test_the_search_finds_them_in_python_templates_and_scripts() -> None:
    text = 'f"{len(a)} clips, {LIMIT} files"\n{{ b|count }} kept videos\n`${c} frames`'
    assert list(unguarded(text)) == ["len(a)", " b|count ", "c"]


def test_plural() -> None:
    said = [plural(1, "clip"), plural(0, "clip"), plural(1.0, "GPU"), plural(0.5, "GPU"), plural(2, "a is", "as are")]
    assert said == ["1 clip", "0 clips", "1 GPU", "0.5 GPUs", "2 as are"]
